//! Server-initiated close, and the state that depends on pending output.

use alloc::boxed::Box;

use super::super::close::CloseReason;
use super::super::codec::Requests;
use super::super::exchange::{Notice, WireRole};
use super::super::role::Role;
use super::Connection;
use super::phase::{FinalFrame, Open, Phase};
use crate::limits::{FLUSH_TIMEOUT, LINGER_TIMEOUT};
use crate::time::Instant;
use crate::tls::TlsError;
use crate::wire::Reason;

/// The number of pending releases at which reading pauses (`AD-5`). Their replies do not yet count as pending
/// output.
const MAX_PENDING_RELEASES: u32 = 1024;
/// The same for a gateway, whose one connection carries the renewals of many callers through each slow commit.
const MAX_PENDING_RELEASES_OF_GATEWAY: u32 = 1 << 14;

impl Connection {
    /// Closes the connection because the node is not active. Pending requests get their replies, followed by
    /// a redirect or error (`RD-1`). An unauthenticated connection closes silently (`TR-8`), and a closing
    /// one continues to close.
    pub(in crate::server) fn close_as_inactive(&mut self, now: Instant, wire_role: WireRole<'_>) {
        let now = self.advance_clock(now);
        let cause = match wire_role {
            WireRole::Active => return,
            WireRole::NotActive => CloseReason::NotActive,
            WireRole::Moved(_) => CloseReason::Moved,
            WireRole::NoLeader => CloseReason::NoLeader,
        };
        if self.is_open() {
            self.close_with_role(now, cause, wire_role);
        } else {
            self.close_silently(cause);
        }
        self.refresh(now);
    }

    /// Stops reading requests. Pending replies are sent, followed by a final frame with the node's role.
    pub(super) fn close_with_role(&mut self, now: Instant, cause: CloseReason, wire_role: WireRole<'_>) {
        self.flush(now, cause, true);
        if let Phase::Flushing { final_frame, .. } = &mut self.phase {
            *final_frame = Some(FinalFrame::Role(Box::new(wire_role.into())));
        }
    }

    /// Closes the connection without a final frame, because a pending request may still be executed
    /// (`CL-10`).
    pub(super) fn close_unanswered(&mut self, now: Instant) {
        let is_redirected =
            matches!(self.phase, Phase::Flushing { final_frame: Some(FinalFrame::Role(_)), .. });
        if self.is_open() || is_redirected {
            // Overwrite the first cause, which would imply that nothing was executed.
            self.close_reason = Some(CloseReason::Unanswered);
            self.flush(now, CloseReason::Unanswered, false);
        } else {
            self.close_silently(CloseReason::Unanswered);
        }
    }

    /// Closes a connection that is not open. It stops waiting for pending replies unless a final frame must
    /// follow them.
    pub(super) fn close_silently(&mut self, cause: CloseReason) {
        match &mut self.phase {
            Phase::Handshake(_) => self.end(cause),
            Phase::Flushing { answering, final_frame: None, .. } => *answering = false,
            Phase::Open(_) | Phase::Flushing { .. } | Phase::Lingering { .. } | Phase::Closed => {}
        }
    }

    /// Starts a shutdown (`TR-8`). Unlike with [`close_as_inactive`](Self::close_as_inactive), an open
    /// connection still executes the requests already received, and closes on its next timeout, which is due
    /// immediately. The 5 s flush timeout counts from `since`.
    pub(in crate::server) fn shut_down(&mut self, since: Instant) {
        let now = self.advance_clock(since);
        if let Phase::Open(open) = &mut self.phase {
            open.shut_down_at.get_or_insert(since);
        } else {
            self.close_as_inactive(now, WireRole::NotActive);
        }
    }

    /// Closes the connection on an error. The `E` frame follows the replies to all executed requests (`FR-9`,
    /// `RD-1`).
    pub(super) fn fail(&mut self, now: Instant, cause: CloseReason) {
        self.flush(now, cause, true);
        if let Phase::Flushing { final_frame, .. } = &mut self.phase {
            *final_frame = cause.error().map(FinalFrame::Error);
        }
    }

    /// Sends a rejection for each removed waiter. The caller must still call
    /// [`waiters_left`](Self::waiters_left).
    pub(in crate::server) fn refuse_waiters(&mut self, now: Instant, ids: &[u64], wire_role: WireRole<'_>) {
        let now = self.advance_clock(now);
        let protocol = self.protocol;
        if !self.is_open() {
            return;
        }
        for &id in ids {
            self.delivery.push_frame(|out| protocol.refuse_waiter(id, wire_role, out));
        }
        self.refresh(now);
    }

    /// Returns the error that the client is sent when the connection closes for `cause`.
    pub(in crate::server) fn sent_error(&self, cause: CloseReason) -> Option<Reason> {
        cause.error().filter(|&reason| self.ends_with(Notice::Error(reason)))
    }

    /// A follower must not add frames to a forwarded stream: it does not know what the leader executed
    /// (`XP-3`).
    const fn ends_with(&self, notice: Notice<'_>) -> bool {
        self.protocol.ends_with(notice) && !self.is_forwarded()
    }

    /// Queues `notice` as the final frame, if the protocol sends it.
    pub(super) fn send_final_frame(&mut self, notice: Notice<'_>) {
        let protocol = self.protocol;
        if self.ends_with(notice) {
            self.delivery.push_frame(|out| protocol.notify(notice, out));
        }
    }

    /// Handles a TLS failure. Only output that is already encrypted is sent, followed by the alert.
    pub(super) fn fail_tls(&mut self, now: Instant, error: TlsError) {
        if matches!(self.phase, Phase::Handshake(_) | Phase::Open(_)) {
            self.delivery.withdraw_unfinished();
            self.flush(now, CloseReason::Tls(error), false);
        }
    }

    /// Stops reading requests and starts flushing pending output.
    pub(super) fn flush(&mut self, now: Instant, cause: CloseReason, answering: bool) {
        self.close_reason.get_or_insert(cause);
        self.has_left = self.is_authenticated;
        let deadline = self.bounded(now + FLUSH_TIMEOUT);
        self.phase = Phase::Flushing { deadline, answering, final_frame: None };
    }

    /// Caps `deadline` at the handshake deadline if the client is unauthenticated (`TR-7`).
    pub(super) fn bounded(&self, deadline: Instant) -> Instant {
        if self.is_authenticated { deadline } else { deadline.min(self.handshake_deadline) }
    }

    /// Closes the connection without further output.
    pub(super) fn end(&mut self, cause: CloseReason) {
        self.close_reason.get_or_insert(cause);
        self.has_left |= self.is_open();
        self.withdraw_unfinished();
        self.write_shutdown = false;
        self.phase = Phase::Closed;
    }

    /// Withdraws frames that are not fully transmitted, except those in an outstanding write.
    pub(super) fn withdraw_unfinished(&mut self) {
        if self.channel.abandon_unpolled() {
            self.delivery.hold(0);
        }
        self.delivery.withdraw_unfinished();
    }

    /// Updates back-pressure, timers and the phase after pending output has changed.
    pub(super) fn refresh(&mut self, now: Instant) {
        if let Phase::Flushing { answering, final_frame, .. } = &mut self.phase
            && !self.delivery.has_unanswered()
            && let Some(frame) = final_frame.take()
        {
            *answering = false;
            self.send_final_frame(match &frame {
                FinalFrame::Error(reason) => Notice::Error(*reason),
                FinalFrame::Role(role) => match &**role {
                    Role::Moved { leader } => Notice::moved(leader),
                    Role::NoLeader => Notice::Error(Reason::NoLeader),
                    Role::Active | Role::NotActive => Notice::Error(Reason::NotActive),
                },
            });
        }
        let mut owed = self.owed();
        let is_flushed = owed == 0
            && matches!(self.phase, Phase::Flushing { answering, .. }
                if !(answering && self.delivery.has_unanswered()));
        if is_flushed {
            self.channel.close();
            owed = self.owed();
        }
        let releases = self.delivery.pending_releases();
        let max_releases = match &self.phase {
            Phase::Open(Open { requests: Requests::Extended(session), .. }) if session.is_local => {
                MAX_PENDING_RELEASES_OF_GATEWAY
            }
            _ => MAX_PENDING_RELEASES,
        };
        let max_owed = self.delivery.max_owed();
        if owed >= max_owed || releases >= max_releases {
            self.is_paused = true;
        } else if owed < max_owed / 2 && releases < max_releases / 2 {
            self.is_paused = false;
        }
        self.watch_waiters(now);
        if owed == 0 || !self.has_output() {
            self.stalled_since = None;
        } else if self.stalled_since.is_none() {
            self.stalled_since = Some(now);
        }
        match &mut self.phase {
            Phase::Open(open) if self.is_paused => open.frame_timer.pause(now),
            Phase::Open(open) => open.frame_timer.resume(now),
            Phase::Flushing { .. } if is_flushed && owed == 0 => {
                self.write_shutdown = true;
                self.phase = if self.peer_ended {
                    Phase::Closed
                } else {
                    Phase::Lingering { deadline: self.bounded(now + LINGER_TIMEOUT) }
                };
            }
            _ => {}
        }
    }
}
