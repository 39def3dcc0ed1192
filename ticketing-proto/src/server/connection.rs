use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::close::{CloseReason, TimeoutReason};
use super::codec::{Handshake, Requests};
use super::delivery::{Delivery, Service};
use super::exchange::Standing;
use super::silence::Silence;
use super::stats::Refusals;
use super::wires::{Wire, Wires};
use crate::id::ConnectionId;
use crate::limits::{HANDSHAKE_TIMEOUT, LeaseSecs, WRITE_STALL_TIMEOUT};
use crate::lock::{Answer, Asked, Outcome};
use crate::time::Instant;
use crate::tls::{Channel, End, Opening, ServerTls};
use crate::wire::auth::{NONCE_LEN, Secret};
use crate::wire::v3::Place;

mod ending;
mod leading;
mod phase;
mod report;
pub(super) mod standalone;

pub(super) use report::Report;

use phase::{FrameClock, Open, Phase};

/// One peer of a server: handshake, requests, back-pressure, delivery and the close.
///
/// A [`Hub`](super::Hub) makes it, and is given what comes from the peer. What goes to the peer comes from here.
/// Whatever order its methods are called in, nothing becomes wrong, but for one rule: the transport takes bytes only of
/// the latest [`poll_transmit`](Self::poll_transmit), and what it took is reported before the next one, and before
/// [`Hub::disconnect`](super::Hub::disconnect).
///
/// A time before the latest one seen is taken for that one.
pub struct Connection {
    id: ConnectionId,
    now: Instant,
    /// `TR-7`
    handshake_deadline: Instant,
    phase: Phase,
    channel: Channel,
    delivery: Delivery,
    /// `AD-6`: since when the transport has taken nothing of what is owed; `None` while nothing is.
    stalled_since: Option<Instant>,
    silence: Silence,
    close_reason: Option<CloseReason>,
    wire: Wire,
    is_authenticated: bool,
    /// `AD-5`: too much is owed for more requests.
    is_paused: bool,
    /// The peer's stream has ended.
    peer_ended: bool,
    /// The hub has not heard yet that the waiters must leave their queues.
    has_left: bool,
    /// The adapter has not heard yet that writing must be shut down.
    write_shutdown: bool,
    /// Which of the node's roles the peer knows of.
    known_role: u16,
    long_lease: LongLease,
    /// Allocated only for a connection without a hub.
    grant_keys: Option<Box<standalone::GrantKeys>>,
}

/// Whether the peer has asked for a lease that is longer than the operator allows. The first one is told to the adapter.
#[derive(Clone, Copy)]
enum LongLease {
    None,
    ToTell(LeaseSecs),
    Told,
}

/// What a transport gave, with TLS taken off: [`Connection::open`].
#[must_use = "what is in it is lost otherwise"]
#[derive(Debug)]
pub struct Opened<'a> {
    opening: Opening<'a>,
    /// How many bytes it was.
    len: usize,
}

impl Opened<'_> {
    pub(super) const fn len(&self) -> usize {
        self.len
    }
}

impl Connection {
    /// A connection that was accepted at `now`. The challenge is the first thing that it owes (`AU-1`).
    ///
    /// `id` and `nonce` are never used twice; the nonce comes from the system's secure random source
    /// (`AU-6`). An empty secret accepts any well-formed response (`AU-5`). `place` is where clients of V3 have come to.
    pub(super) fn accepted(
        now: Instant,
        id: ConnectionId,
        wire: Wire,
        secret: Arc<Secret>,
        nonce: &[u8; NONCE_LEN],
        place: Place,
    ) -> Self {
        let handshake = Handshake::new(wire, secret, nonce, place);
        let mut delivery = Delivery::default();
        delivery.say(|out| handshake.challenge(out));
        Self {
            id,
            now,
            handshake_deadline: now + HANDSHAKE_TIMEOUT,
            phase: Phase::Handshake(Box::new(handshake)),
            channel: Channel::PLAIN,
            delivery,
            stalled_since: Some(now),
            silence: Silence::default(),
            close_reason: None,
            wire,
            is_authenticated: false,
            is_paused: false,
            peer_ended: false,
            has_left: false,
            write_shutdown: false,
            known_role: 0,
            long_lease: LongLease::None,
            grant_keys: None,
        }
    }

    /// The same inside TLS (`TR-2`); to be said before anything else. The TLS handshake is part of the 10 s that
    /// there are for authentication (`TR-7`).
    #[must_use]
    pub fn with_tls(self, tls: &ServerTls) -> Self {
        Self { channel: Channel::server(tls), ..self }
    }

    /// The id it was made with.
    #[must_use]
    pub const fn id(&self) -> ConnectionId {
        self.id
    }

    /// What the peer speaks.
    #[must_use]
    pub const fn wire(&self) -> Wire {
        self.wire
    }

    /// Whether the handshake has succeeded, also when the connection has ended since.
    #[must_use]
    pub const fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// Why it ends, or ended: the first cause.
    #[must_use]
    pub const fn close_reason(&self) -> Option<CloseReason> {
        self.close_reason
    }

    /// Whether the transport may be closed.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    /// Whether it takes requests: authenticated, and not about to end.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open(_))
    }

    /// How many bytes the peer is owed.
    #[must_use]
    pub fn owed(&self) -> usize {
        self.channel.owed(self.delivery.owed())
    }

    /// Whether [`poll_transmit`](Self::poll_transmit) has something. That is not whenever the peer is owed something:
    /// inside TLS the challenge waits for the end of the TLS handshake, and a peer that is silent gets nothing more
    /// ([`handle_unacknowledged`](Self::handle_unacknowledged)).
    #[must_use]
    pub fn wants_transmit(&self) -> bool {
        !self.silence.is_silent() && self.has_output()
    }

    fn has_output(&self) -> bool {
        let may_send = matches!(self.phase, Phase::Handshake(_) | Phase::Open(_) | Phase::Flushing { .. });
        may_send && self.channel.wants_transmit(self.delivery.owed() > 0)
    }

    /// Whether the transport shall be read. Not from 64 KiB owed until less than half of it is (`AD-5`), not for
    /// requests that were not read in the 5 s of a shutdown (`TR-8`), and not behind the end of the stream. Reads
    /// should be of [`READ_BUFFER_LEN`](crate::limits::READ_BUFFER_LEN) at most: all that is read is executed, so this
    /// bounds by how much more the peer can be owed.
    #[must_use]
    pub const fn wants_read(&self) -> bool {
        !self.peer_ended
            && match &self.phase {
                Phase::Handshake(_) => !self.is_paused,
                Phase::Open(open) => !self.is_paused && !open.has_shut_down(self.now),
                Phase::Flushing { .. } | Phase::Lingering { .. } => true,
                Phase::Closed => false,
            }
    }

    /// Bytes from the peer, for [`Hub::receive_opened`](super::Hub::receive_opened): TLS, if there is any, is taken off. It
    /// may cost a millisecond, and is to be done outside of a lock that others want. Without TLS it does nothing.
    pub fn open<'a>(&mut self, data: &'a [u8]) -> Opened<'a> {
        let is_read = matches!(self.phase, Phase::Handshake(_) | Phase::Open(_)) && !self.peer_ended;
        // What is discarded need not be opened for that.
        let opening = if is_read { self.channel.open(data) } else { Opening::default() };
        Opened { opening, len: data.len() }
    }

    /// What the peer has sent. Each request that is whole goes to `serve`, in order (`OP-8`); its answer may come at once
    /// or later. Gives how many were refused.
    #[expect(clippy::needless_pass_by_value, reason = "it is used up: nothing may be served twice")]
    pub(super) fn receive(
        &mut self,
        now: Instant,
        opened: Opened<'_>,
        wires: &Wires,
        service: &mut impl Service,
    ) -> Refusals {
        let now = self.advance_clock(now);
        let mut refusals = Refusals::default();
        if self.peer_ended {
            return refusals;
        }
        self.read(now, &opened.opening.plain, wires, service, &mut refusals);
        if let (Some(lease), LongLease::None) = (refusals.long_lease, self.long_lease) {
            self.long_lease = LongLease::ToTell(lease);
        }
        match opened.opening.end {
            None => {}
            Some(End::Closed) => self.end_input(now),
            Some(End::Failed(error)) => self.fail_tls(now, error),
        }
        self.refresh(now);
        refusals
    }

    fn read(
        &mut self,
        now: Instant,
        mut input: &[u8],
        wires: &Wires,
        service: &mut impl Service,
        refusals: &mut Refusals,
    ) {
        if let Phase::Handshake(handshake) = &mut self.phase {
            match handshake.read(&mut input) {
                Ok(true) => {
                    self.is_authenticated = true;
                    let welcome = self.wire.welcome();
                    if !welcome.is_empty() {
                        self.delivery.say(|out| out.extend_from_slice(welcome));
                    }
                    self.phase = Phase::Open(Open {
                        requests: Requests::new(self.wire, wires),
                        clock: FrameClock::Off,
                        shut_down_at: None,
                    });
                }
                Ok(false) => {}
                Err(fault) => self.fail(now, fault),
            }
        }
        if let Phase::Open(open) = &mut self.phase
            && let Err(fault) = open.read(now, input, &mut self.delivery, service, refusals)
        {
            self.fail(now, fault);
        }
    }

    /// The peer's stream has ended (`TR-10`): what is owed is flushed, then the connection ends. Inside the
    /// handshake it ends at once (`TR-7`), inside a frame with `Ebad_request` (`FR-7`).
    pub fn handle_eof(&mut self, now: Instant) {
        let now = self.advance_clock(now);
        if !self.peer_ended {
            self.end_input(now);
            self.refresh(now);
        }
    }

    fn end_input(&mut self, now: Instant) {
        self.peer_ended = true;
        self.delivery.withdraw_waiters_grants();
        match &mut self.phase {
            Phase::Handshake(_) => self.end(CloseReason::HandshakeEnded),
            Phase::Open(open) => match open.requests.finish() {
                Ok(()) => self.flush(now, CloseReason::Ended, true),
                Err(fault) => self.fail(now, fault),
            },
            Phase::Lingering { .. } => self.phase = Phase::Closed,
            Phase::Flushing { .. } | Phase::Closed => {}
        }
    }

    /// The transport is gone: reset, failed, or cut. What it was not reported to have taken, it did not take
    /// (`OP-7`).
    pub fn handle_disconnected(&mut self, now: Instant) {
        self.advance_clock(now);
        self.end(CloseReason::Disconnected);
        self.channel.abandon_output();
        self.delivery.withdraw_all();
    }

    /// When [`Hub::handle_connection_timeout`](super::Hub::handle_connection_timeout) is to be called; `None` while there is
    /// nothing to wait for. No other call judges the peer by a clock.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_timeout().map(|(deadline, _)| deadline)
    }

    /// What [`poll_timeout`](Self::poll_timeout) is for.
    #[must_use]
    pub fn timeout_reason(&self) -> Option<TimeoutReason> {
        self.next_timeout().map(|(_, reason)| reason)
    }

    /// Does what was due at `now`, which is a time from before the latest try to read and to write. What became due
    /// meanwhile is left to the next call.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance_clock(now);
        self.expire(now);
        self.refresh(self.now);
    }

    /// Whether there is something to send at `now`, and the transport is to be asked before that how many of the bytes that it
    /// took the peer's side has not acknowledged: for [`handle_unacknowledged`](Self::handle_unacknowledged). With
    /// transports that can't tell, nothing is lost but that. While much is sent, it is so twice a second.
    #[must_use]
    pub fn wants_unacknowledged(&self, now: Instant) -> bool {
        self.silence.wants_look(self.now.max(now)) && self.has_output()
    }

    /// So many of the bytes that the transport took are on their way, or not even that. A peer that has acknowledged
    /// nothing for 2 s while there were some gets nothing more before it does: so of what was granted to it little is
    /// out of hand when it is closed for not reading (`AD-6`).
    pub fn handle_unacknowledged(&mut self, now: Instant, len: usize) {
        let now = self.advance_clock(now);
        if self.silence.look(now, len) {
            self.stalled_since = None;
        }
        self.refresh(now);
    }

    /// Appends the next of what the peer is owed, at most [`MAX_BATCH`](crate::limits::MAX_BATCH) frames of it
    /// (`FR-11`). Whether there was any.
    ///
    /// Polling again gives the same bytes, until [`handle_transmitted`](Self::handle_transmitted) says how many
    /// of them the transport took. Until then these count as on their way: no frame of them is withdrawn but
    /// by [`Hub::disconnect`](super::Hub::disconnect). So report 0 as well; and never keep the rest of a
    /// batch to write it later: poll again.
    #[must_use]
    pub fn poll_transmit(&mut self, out: &mut Vec<u8>) -> bool {
        let may_send = matches!(self.phase, Phase::Handshake(_) | Phase::Open(_) | Phase::Flushing { .. });
        if !may_send || self.silence.is_silent() {
            return false;
        }
        let before = out.len();
        if self.delivery.owed() > 0 && self.channel.accepts_frames() {
            let sent = self.channel.send(self.delivery.offer(), out);
            self.channel.held().into_iter().for_each(|held| self.delivery.hold(held));
            if let Err(error) = sent {
                self.fail_tls(self.now, error);
            }
        }
        self.channel.show(out);
        out.len() > before
    }

    /// The transport took the first `len` bytes of the latest [`poll_transmit`](Self::poll_transmit) that gave any, and
    /// none of the others. More than was polled counts as all of it.
    pub fn handle_transmitted(&mut self, now: Instant, len: usize) {
        let now = self.advance_clock(now);
        if len > 0 {
            self.stalled_since = None;
            self.silence.took(len);
        }
        self.delivery.handle_transmitted(self.channel.take(len));
        self.channel.held().into_iter().for_each(|held| self.delivery.hold(held));
        if self.is_closed() {
            self.withdraw_unfinished();
        }
        self.refresh(now);
    }

    /// The answer to an earlier request. A grant that the peer can't get any more is [reported](Report::Undelivered); so is
    /// that of a waiter if the peer's stream ends before any of its bytes is on its way (`TR-10`).
    pub(super) fn answer(&mut self, now: Instant, answer: &Answer) {
        let now = self.advance_clock(now);
        let &Answer { asked, outcome, .. } = answer;
        let is_waiters_grant = asked == Asked::Waiter && matches!(outcome, Outcome::Granted(_));
        let is_answering = match &self.phase {
            Phase::Flushing { answering, .. } => *answering && !(is_waiters_grant && self.peer_ended),
            _ => false,
        };
        if outcome == Outcome::Unknown && !self.wire.refuses_singly() {
            self.delivery.drop_answer(asked, outcome);
            self.end_unanswered(now);
        } else if self.is_open() || is_answering {
            let frame = self.delivery.begin_answer(asked, outcome);
            self.wire.answer(&answer.into(), frame.bytes);
            frame.end();
        } else {
            self.delivery.drop_answer(asked, outcome);
        }
        self.refresh(now);
    }

    /// Once, when the peer has asked for a longer lease than [`Wires::t2_max_lease`]: that one, for the log. It is refused.
    #[must_use]
    pub fn poll_long_lease(&mut self) -> Option<LeaseSecs> {
        let LongLease::ToTell(lease) = self.long_lease else { return None };
        self.long_lease = LongLease::Told;
        Some(lease)
    }

    /// True once, when writing shall be shut down: all that was owed is delivered, and nothing follows (`TR-9`).
    #[must_use]
    pub fn poll_shutdown_write(&mut self) -> bool {
        core::mem::take(&mut self.write_shutdown)
    }

    fn advance_clock(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }

    fn next_timeout(&self) -> Option<(Instant, TimeoutReason)> {
        let own = match &self.phase {
            Phase::Handshake(_) => Some((self.handshake_deadline, TimeoutReason::Handshake)),
            Phase::Open(open) => open.timeout(self.is_paused),
            Phase::Flushing { deadline, .. } => Some((*deadline, TimeoutReason::Flush)),
            Phase::Lingering { deadline } => Some((*deadline, TimeoutReason::Linger)),
            Phase::Closed => return None,
        };
        let stall = self.stalled_since.map(|since| (since + WRITE_STALL_TIMEOUT, TimeoutReason::WriteStall));
        let look = self.stalled_since.and_then(|since| self.silence.next_look(since));
        let look = look.map(|at| (at, TimeoutReason::Silence));
        own.into_iter().chain(stall).chain(look).min_by_key(|&(deadline, _)| deadline)
    }

    /// Does what was due at `due`, one after the other.
    fn expire(&mut self, due: Instant) {
        let now = self.now;
        while let Some((deadline, reason)) = self.next_timeout()
            && deadline <= due
        {
            match reason {
                TimeoutReason::Handshake => self.end(CloseReason::HandshakeTimedOut),
                TimeoutReason::Frame => self.fail(now, CloseReason::FrameTimedOut),
                TimeoutReason::WriteStall | TimeoutReason::Flush => self.end(CloseReason::WriteStalled),
                TimeoutReason::Linger => self.phase = Phase::Closed,
                TimeoutReason::Silence => self.silence.postpone_look(now),
                TimeoutReason::Shutdown => {
                    let since = self.shut_down_at().unwrap_or(now);
                    self.leave(since, CloseReason::NotActive, Standing::NotActive);
                    // Whoever comes late here, after a pause, says the last word before the flush's time is judged.
                    return;
                }
            }
        }
    }

    fn shut_down_at(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Open(open) => open.shut_down_at,
            _ => None,
        }
    }
}

impl fmt::Debug for Connection {
    /// Neither the peer's bytes nor the nonce.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let phase = match self.phase {
            Phase::Handshake(_) => "Handshake",
            Phase::Open(_) => "Open",
            Phase::Flushing { .. } => "Flushing",
            Phase::Lingering { .. } => "Lingering",
            Phase::Closed => "Closed",
        };
        f.debug_struct("Connection")
            .field("id", &self.id)
            .field("channel", &self.channel)
            .field("phase", &phase)
            .field("owed", &self.owed())
            .field("in_flight", &self.delivery.in_flight())
            .field("close_reason", &self.close_reason)
            .finish_non_exhaustive()
    }
}
