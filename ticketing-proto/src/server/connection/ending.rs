//! How a connection ends, from this side, and what follows from how much is owed.

use alloc::boxed::Box;

use super::super::close::CloseReason;
use super::super::exchange::{Notice, Standing};
use super::super::role::Role;
use super::Connection;
use super::phase::{LastWord, Phase};
use crate::limits::{FLUSH_TIMEOUT, LINGER_TIMEOUT, MAX_OWED};
use crate::time::Instant;
use crate::tls::TlsError;
use crate::wire::Reason;

/// How many releases may be under way before a peer is not read any more (`AD-5`): their answers are not owed yet.
const MOST_RELEASES: u32 = 1024;

impl Connection {
    /// Ends the connection, as the node does not serve: nothing more is executed, what is under way is answered, and the
    /// last frame says who serves (`RD-1`). One that is not open ends silently (`TR-8`), or goes on with its end.
    pub(in crate::server) fn turn_away(&mut self, now: Instant, standing: Standing<'_>) {
        let now = self.advance_clock(now);
        let cause = match standing {
            Standing::Active => return,
            Standing::NotActive => CloseReason::NotActive,
            Standing::Moved(_) => CloseReason::Moved,
            Standing::NoLeader => CloseReason::NoLeader,
        };
        if self.is_open() {
            self.leave(now, cause, standing);
        } else {
            self.end_without_words(cause);
        }
        self.refresh(now);
    }

    /// No more requests; what is under way is answered, and then the last frame says what the node is.
    pub(super) fn leave(&mut self, now: Instant, cause: CloseReason, standing: Standing<'_>) {
        self.flush(now, cause, true);
        if let Phase::Flushing { last_word, .. } = &mut self.phase {
            *last_word = Some(LastWord::Role(Box::new(standing.into())));
        }
    }

    /// Ends the connection without an answer: what it has asked for may still be done (`CL-10`).
    pub(super) fn end_unanswered(&mut self, now: Instant) {
        let is_turned_away = matches!(self.phase, Phase::Flushing { last_word: Some(LastWord::Role(_)), .. });
        if self.is_open() || is_turned_away {
            // The first cause would claim that nothing is done.
            self.close_reason = Some(CloseReason::Unanswered);
            self.flush(now, CloseReason::Unanswered, false);
        } else {
            self.end_without_words(CloseReason::Unanswered);
        }
    }

    /// The end of one that is not open. Nothing that it has asked for is waited for any more, unless it is to hear of it.
    pub(super) fn end_without_words(&mut self, cause: CloseReason) {
        match &mut self.phase {
            Phase::Handshake(_) => self.end(cause),
            Phase::Flushing { answering, last_word: None, .. } => *answering = false,
            Phase::Open(_) | Phase::Flushing { .. } | Phase::Lingering { .. } | Phase::Closed => {}
        }
    }

    /// The node shuts down since then (`TR-8`): as [`turn_away`](Self::turn_away), but if it is open, requests that have
    /// come already are still served. What ends it is its next timeout, which is due at once. The 5 s in which it is
    /// flushed are counted from `since`, however long it takes until then.
    pub(in crate::server) fn shut_down(&mut self, since: Instant) {
        let now = self.advance_clock(since);
        if let Phase::Open(open) = &mut self.phase {
            open.shut_down_at.get_or_insert(since);
        } else {
            self.turn_away(now, Standing::NotActive);
        }
    }

    /// Ends it for a reason that has an `E`: that is the last frame, behind the answers to all that was executed before
    /// (`FR-9`, `RD-1`).
    pub(super) fn fail(&mut self, now: Instant, cause: CloseReason) {
        self.flush(now, cause, true);
        if let Phase::Flushing { last_word, .. } = &mut self.phase {
            *last_word = cause.error().map(LastWord::Error);
        }
    }

    /// These requests waited, and are not served after all. They still count as [waiters](Self::waiters_left).
    pub(in crate::server) fn refuse_waiters(&mut self, now: Instant, ids: &[u64], standing: Standing<'_>) {
        let (now, protocol) = (self.advance_clock(now), self.protocol);
        if !self.is_open() {
            return;
        }
        for &id in ids {
            self.delivery.say(|out| protocol.refuse_waiter(id, standing, out));
        }
        self.refresh(now);
    }

    /// What the peer is told of its end for that reason.
    pub(in crate::server) fn told(&self, cause: CloseReason) -> Option<Reason> {
        cause.error().filter(|&reason| self.ends_with(Notice::Error(reason)))
    }

    /// A follower must not add frames to a forwarded stream: it does not know what the leader executed (`XP-3`).
    const fn ends_with(&self, notice: Notice<'_>) -> bool {
        self.protocol.ends_with(notice) && !self.is_forwarded()
    }

    /// Tells the peer why its connection ends, if its wire says so.
    pub(super) fn say_last(&mut self, notice: Notice<'_>) {
        let protocol = self.protocol;
        if self.ends_with(notice) {
            self.delivery.say(|out| protocol.notify(notice, out));
        }
    }

    /// TLS has failed: what is inside of it goes out, its alert behind that, and nothing else ever will.
    pub(super) fn fail_tls(&mut self, now: Instant, error: TlsError) {
        if matches!(self.phase, Phase::Handshake(_) | Phase::Open(_)) {
            self.delivery.withdraw_unfinished();
            self.flush(now, CloseReason::Tls(error), false);
        }
    }

    /// No more requests; what is owed goes out.
    pub(super) fn flush(&mut self, now: Instant, cause: CloseReason, answering: bool) {
        self.close_reason.get_or_insert(cause);
        self.has_left = self.is_authenticated;
        let deadline = self.bounded(now + FLUSH_TIMEOUT);
        self.phase = Phase::Flushing { deadline, answering, last_word: None };
    }

    /// No deadline gives a peer that is not authenticated more than its 10 s (`TR-7`).
    pub(super) fn bounded(&self, deadline: Instant) -> Instant {
        if self.is_authenticated { deadline } else { deadline.min(self.handshake_deadline) }
    }

    /// Ends it without another byte.
    pub(super) fn end(&mut self, cause: CloseReason) {
        self.close_reason.get_or_insert(cause);
        self.has_left |= self.is_open();
        self.withdraw_unfinished();
        self.write_shutdown = false;
        self.phase = Phase::Closed;
    }

    /// Withdraws what the transport has not wholly taken, but for what may be on its way to it.
    pub(super) fn withdraw_unfinished(&mut self) {
        if self.channel.abandon_unshown() {
            self.delivery.hold(0);
        }
        self.delivery.withdraw_unfinished();
    }

    /// What follows from how much is owed now.
    pub(super) fn refresh(&mut self, now: Instant) {
        if let Phase::Flushing { answering, last_word, .. } = &mut self.phase
            && !self.delivery.has_unanswered()
            && let Some(word) = last_word.take()
        {
            *answering = false;
            self.say_last(match &word {
                LastWord::Error(reason) => Notice::Error(*reason),
                LastWord::Role(role) => match &**role {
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
        let releases = self.delivery.releases_under_way();
        if owed >= MAX_OWED || releases >= MOST_RELEASES {
            self.is_paused = true;
        } else if owed < MAX_OWED / 2 && releases < MOST_RELEASES / 2 {
            self.is_paused = false;
        }
        self.watch_waiters(now);
        if owed == 0 || !self.has_output() {
            self.stalled_since = None;
        } else if self.stalled_since.is_none() {
            self.stalled_since = Some(now);
        }
        match &mut self.phase {
            Phase::Open(open) if self.is_paused => open.clock.pause(now),
            Phase::Open(open) => open.clock.resume(now),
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
