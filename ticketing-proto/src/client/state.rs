//! Holds the client's components, and routes input, timeouts and results between them.

use alloc::vec::Vec;
use core::time::Duration;

use super::acquires::{Acquires, Context, Unwanted};
use super::call_results::CallResults;
use super::calls::{Calls, Origin};
use super::codec::{self, Incoming};
use super::config::BrokerConfig;
use super::error::{AcquireError, CallError, Failure, ProtocolError, ReleaseError, Released, WrongService};
use super::event::{CallId, TicketId};
use super::lanes::Item;
use super::links::{Links, PendingRequests, Reload};
use super::releases::Releases;
use super::send_outcome::SendOutcome;
use super::tickets::Tickets;
use super::timers::earlier;
use crate::id::{ConnectionId, Owner, Token};
use crate::time::Instant;
use crate::tls::{End, TlsError};
use crate::wire::extended::{Features, Malformed};
use crate::wire::{Reason, Reply, Request};

mod extended;

/// How long a closing client sends releases (`CC-6`).
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct BrokerState {
    pub(super) acquires: Acquires,
    pub(super) releases: Releases,
    pub(super) links: Links,
    pub(super) tickets: Tickets,
    pub(super) calls: Calls,
    pub(super) results: CallResults,
    /// When to retry the extended requests that found only base connections.
    recheck_at: Option<Instant>,
    pub(super) renewals: u64,
    /// The number of grant withdrawals that were dropped because too many calls were pending.
    pub(super) dropped_withdrawals: u64,
    lifecycle: Lifecycle,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lifecycle {
    Open,
    /// Releases are still sent until this deadline (`CC-6`).
    Closing {
        until: Instant,
    },
    /// No more requests are sent, and the remaining connections are closing.
    Closed,
}

/// A timer of one component. The order breaks ties, so that reply deadlines fire before new work starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timer {
    Acquire(Owner),
    Ticket(TicketId),
    Call(CallId),
    Recheck,
    Release(Token),
    /// The backoff, handshake or drain timeout of the connection with this index.
    Link(usize),
    /// The liveness check of the connection with this index.
    Probe(usize),
    Close,
}

impl BrokerState {
    pub(super) fn new(now: Instant, config: BrokerConfig) -> Self {
        Self {
            acquires: Acquires::new(config.first_owner, config.max_in_flight),
            releases: Releases::default(),
            links: Links::new(now, config),
            tickets: Tickets::default(),
            calls: Calls::default(),
            results: CallResults::default(),
            recheck_at: None,
            renewals: 0,
            dropped_withdrawals: 0,
            lifecycle: Lifecycle::Open,
        }
    }

    /// Splits off the acquires from the components that they act on.
    pub(super) const fn acquires(&mut self, now: Instant) -> (&mut Acquires, Context<'_>) {
        let Self { acquires, links, calls, tickets, .. } = self;
        (acquires, Context { now, links, calls, tickets })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lifecycle != Lifecycle::Open
    }

    /// Returns whether closing has finished, so that nothing more is sent.
    pub(super) fn has_stopped(&self) -> bool {
        self.lifecycle == Lifecycle::Closed
    }

    #[inline]
    pub(super) fn next_timer(&self) -> Option<(Instant, Timer)> {
        let acquire = self.acquires.index.timers.first().map(|(at, owner)| (at, Timer::Acquire(owner)));
        let release = self.releases.timers().first().map(|(at, token)| (at, Timer::Release(token)));
        let link = self.links.timers.first().map(|(at, link)| (at, Timer::Link(link)));
        let probe = self.links.probe_deadlines().min().map(|(at, link)| (at, Timer::Probe(link)));
        let close = match self.lifecycle {
            Lifecycle::Closing { until } => Some((until, Timer::Close)),
            _ => None,
        };
        let ticket = self.tickets.timers.first().map(|(at, id)| (at, Timer::Ticket(id)));
        let call = self.calls.timers.first().map(|(at, id)| (at, Timer::Call(id)));
        let extension = earlier(earlier(ticket, call), self.recheck_at.map(|at| (at, Timer::Recheck)));
        // The timers are listed in the order of `Timer`, so only their times need comparing.
        earlier(earlier(earlier(acquire, extension), earlier(release, link)), earlier(probe, close))
    }

    /// Fires the timers that were due at `now`. New connections start at `latest`, which may be later.
    pub(super) fn handle_timeout(&mut self, now: Instant, latest: Instant) {
        // After a long pause, one request passes through up to four timers.
        let requests =
            4 * (self.acquires.index.timers.len() + self.tickets.timers.len() + self.calls.timers.len());
        let others =
            self.releases.timers().len() + self.links.timers.len() + self.links.probe_deadlines().count();
        for _ in 0..requests + others + 2 {
            let Some((_, timer)) = self.next_timer().filter(|&(at, _)| at <= now) else { break };
            match timer {
                Timer::Acquire(owner) => {
                    let (acquires, mut cx) = self.acquires(now);
                    let silent = acquires.handle_timeout(owner, &mut cx);
                    silent.into_iter().for_each(|link| self.drain(now, link, Failure::Overdue));
                    self.release_unwanted(now);
                }
                Timer::Ticket(id) => self.tickets.handle_timeout(now, id, &mut self.calls, &mut self.links),
                Timer::Call(id) => self.calls.handle_timeout(now, id, &mut self.links),
                Timer::Recheck => self.recheck_at = None,
                Timer::Release(token) => {
                    let silent = self.releases.handle_timeout(now, token, &mut self.links);
                    silent.into_iter().for_each(|link| self.drain(now, link, Failure::Overdue));
                }
                Timer::Link(link) => {
                    let failure = self.links.handle_timeout(now, latest, link);
                    if let Some(failure) = failure {
                        self.end_session(now, link, failure);
                    }
                }
                Timer::Probe(link) => {
                    if self.links.probe(link).handle_timeout(latest) {
                        let is_ping = self.links.is_extended(link);
                        let failure = if is_ping { Failure::PingTimeout } else { Failure::Unresponsive };
                        self.end_session(now, link, failure);
                    }
                }
                Timer::Close => self.stop(now, false),
            }
        }
        self.dispatch(now);
    }

    pub(super) fn close(&mut self, now: Instant) {
        if self.lifecycle == Lifecycle::Open {
            self.lifecycle = Lifecycle::Closing { until: now + CLOSE_TIMEOUT };
            self.calls.close(&mut self.links);
            let (acquires, mut cx) = self.acquires(now);
            acquires.close(&mut cx);
            self.dispatch(now);
        }
    }

    /// Decrypts and processes the bytes received on a connection.
    pub(super) fn receive(&mut self, now: Instant, link: usize, connection: ConnectionId, data: &[u8]) {
        let opening = self.links.decrypt(link, data);
        self.read(now, link, connection, &opening.plain);
        // A reply may have closed the connection.
        if self.links.connection(link) == Some(connection) {
            match opening.end {
                None => {}
                Some(End::Closed) => self.end_session(now, link, Failure::Lost),
                Some(End::Failed(error)) => self.fail_tls(now, link, error),
            }
        }
    }

    /// Appends the connection's next output to `out`.
    pub(super) fn send(&mut self, now: Instant, link: usize, out: &mut Vec<u8>) {
        let Self { acquires, releases, links, calls, tickets, .. } = self;
        let is_extended = links.is_extended(link);
        let stamp = *links.stamp(link);
        let encode = |item, out: &mut Vec<u8>| {
            let base = |request: Request<'_>, out: &mut Vec<u8>| codec::encode(&request, out);
            let encoded = match item {
                Item::Acquire(owner) => acquires.base_frame(now, owner).map(|frame| base(frame, out)),
                Item::Release(token) if !is_extended => releases.request(token).map(|frame| base(frame, out)),
                Item::Release(token) => releases.extended_request(token).map(|frame| frame.encode(out)),
                Item::Copy(number) => acquires.copy_frame(now, number, stamp).map(|frame| frame.encode(out)),
                Item::Call(number) => match calls.request(now, number) {
                    Some((_, Origin::ManualRenewal(ticket))) if !tickets.is_valid(now, ticket) => None,
                    call => call.map(|(frame, _)| frame.encode(out)),
                },
            };
            encoded.is_some()
        };
        if let Err(error) = links.send(now, link, encode, out) {
            self.fail_tls(now, link, error);
            self.dispatch(now);
        }
        self.links.poll_transmit(link, out);
    }

    fn read(&mut self, now: Instant, link: usize, connection: ConnectionId, mut data: &[u8]) {
        let Some(mut reader) = self.links.take_reader(link) else { return };
        loop {
            match reader.next(&self.links.secret, &mut data) {
                Ok(Some(Incoming::Greeting { response, offered, selected })) => {
                    match self.links.check_offer(offered) {
                        Ok(()) => {
                            self.links.is_standalone = Some(offered.contains(Features::STANDALONE));
                            self.handle_greeting(now, link, &response, selected);
                        }
                        Err(error) => self.refuse_service(now, link, error),
                    }
                }
                Ok(Some(Incoming::Forwarding { response })) => self.links.forward(link, &response),
                Ok(Some(Incoming::Extended(reply))) => self.handle_extended_reply(now, link, reply),
                Ok(Some(Incoming::Reply(reply))) => self.handle_reply(now, link, reply),
                Ok(Some(Incoming::MalformedGrant { token, owner, error })) => {
                    let (acquires, cx) = self.acquires(now);
                    acquires.handle_malformed_grant(link, token, owner, &cx);
                    self.end_session(now, link, Failure::Protocol(error));
                }
                Ok(None) => break,
                // The server never authenticated this connection, so it has executed nothing from it.
                Err(ProtocolError::Extended(Malformed::HandshakeRefused)) => {
                    self.redirect(now, link);
                    self.end_session(now, link, Failure::HandshakeRefused);
                }
                Err(error) => self.end_session(now, link, Failure::Protocol(error)),
            }
            // If the message closed the connection, ignore the remaining input.
            if self.links.connection(link) != Some(connection) {
                return;
            }
        }
        self.links.restore_reader(link, reader);
    }

    fn handle_greeting(&mut self, now: Instant, link: usize, response: &[u8], selected: Features) {
        if self.links.respond(now, link, response) {
            if selected.contains(Features::EXTENDED) {
                self.links.set_extended(now, link, selected);
            }
            self.releases.retry_exhausted();
            self.wake_leader_waiters(link);
        }
    }

    /// Closes the connection to a wrong service, and fails the acquires and queries (`XN-6`).
    fn refuse_service(&mut self, now: Instant, link: usize, error: WrongService) {
        self.end_session(now, link, Failure::WrongService(error));
        self.calls.fail_queries(CallError::WrongService(error), &mut self.links);
        let (acquires, mut cx) = self.acquires(now);
        acquires.fail_all(&AcquireError::WrongService(error), &mut cx);
    }

    /// Fails the other calls and the releases too, unless a hold from another server may depend on them.
    fn fail_at_wrong_service(&mut self) {
        if self.links.sessions == 0
            && let Some(error) = self.links.wrong_service()
        {
            self.calls.fail_all(CallError::WrongService(error), &mut self.links);
            self.releases.fail_all(ReleaseError::WrongService(error), &mut self.links);
        }
    }

    fn handle_reply(&mut self, now: Instant, link: usize, reply: Reply<'_>) {
        let Self { acquires, releases, links, calls, tickets, .. } = self;
        links.probe(link).cancel();
        let cx = &mut Context { now, links, calls, tickets };
        let answered = match reply {
            Reply::Acquired { token, owner, key } => acquires.handle_granted(link, token, owner, key, cx),
            Reply::TimedOut { owner, key } => {
                acquires.handle_refused(link, owner, key, AcquireError::Timeout { unreached: None }, cx)
            }
            Reply::Busy { owner, key } => acquires.handle_refused(link, owner, key, AcquireError::Busy, cx),
            Reply::Released { token, key } => releases.answered(link, token, key, Released::Released, links),
            Reply::NotHeld { token: 0, .. } => {
                links.probe(link).handle_reply().ok_or(ProtocolError::UnknownAnswer.into())
            }
            Reply::NotHeld { token, key } => releases.answered(link, token, key, Released::NotHeld, links),
            Reply::LeaderChanged { leader } => {
                self.set_leader(link, leader);
                Ok(())
            }
            Reply::Moved { leader } => {
                self.set_leader(link, Some(leader));
                Err(Failure::Redirected)
            }
            Reply::Error(Reason::NotActive | Reason::NoLeader) => Err(Failure::Redirected),
            Reply::Error(Reason::AuthFailed) => Err(Failure::Auth),
            Reply::Error(reason) => acquires.handle_rejected(link, reason, cx),
        };
        match answered {
            Ok(()) => self.links.accept(link),
            Err(failure) => {
                if failure == Failure::Redirected && self.links.sender(link).has_unanswered() {
                    self.links.redirects += 1;
                }
                if matches!(failure, Failure::Redirected | Failure::Auth) {
                    self.links.set_moved(link, matches!(reply, Reply::Moved { .. }));
                    self.redirect(now, link);
                }
                self.end_session(now, link, failure);
            }
        }
        self.end_if_drained(now, link);
    }

    fn set_leader(&mut self, from: usize, leader: Option<&str>) {
        self.links.set_leader(from, leader);
        self.acquires.end_waits_for_leader();
    }

    /// Resumes the acquires that wait for the leader's connection, if `link` is that connection. Call this
    /// when `link` becomes ready or closes.
    fn wake_leader_waiters(&mut self, link: usize) {
        if self.links.is_to_leader(link) {
            self.acquires.end_waits_for_leader();
        }
    }

    /// Shuts down the write half, and keeps reading in-flight replies for a short time (`CA-5`, `CA-9`).
    pub(super) fn drain(&mut self, now: Instant, link: usize, failure: Failure) {
        let unsent = self.links.drain(now, link, failure);
        self.return_unsent(now, link, unsent);
        self.end_if_drained(now, link);
    }

    fn end_if_drained(&mut self, now: Instant, link: usize) {
        if let Some(failure) = self.links.drained(link) {
            self.end_session(now, link, failure);
        }
    }

    /// Closes a connection after a TLS error. Only the TLS alert is still sent.
    fn fail_tls(&mut self, now: Instant, link: usize, error: TlsError) {
        match self.links.flush(now, link, Failure::Tls(error)) {
            Some(unsent) => self.return_unsent(now, link, unsent),
            None => self.end_session(now, link, Failure::Tls(error)),
        }
    }

    /// Closes a connection. Its unsent requests can move to another one, and the outcome of its sent requests
    /// is unknown.
    pub(super) fn end_session(&mut self, now: Instant, link: usize, failure: Failure) {
        let Some(PendingRequests { unsent, sent }) = self.links.end(now, link, failure) else { return };
        self.return_unsent(now, link, unsent);
        self.handle_unanswered(now, link, sent, SendOutcome::Lost);
        self.wake_leader_waiters(link);
        self.handle_refusals(now);
    }

    /// Fails or annotates the requests that a refused secret keeps from being sent (`CC-3`).
    pub(super) fn handle_refusals(&mut self, now: Instant) {
        if self.links.reload != Reload::Requested && self.links.is_locked_out() {
            self.tickets.note_locked_out();
        }
        if self.links.are_refused() {
            self.calls.fail_unauthenticated(&mut self.links);
            let (acquires, mut cx) = self.acquires(now);
            acquires.fail_all(&AcquireError::Auth, &mut cx);
        }
    }

    /// Handles a redirect, which proves that no unanswered request on the connection was executed (`RD-1`).
    fn redirect(&mut self, now: Instant, link: usize) {
        let PendingRequests { unsent, sent } = self.links.take_requests(link);
        self.return_unsent(now, link, unsent);
        self.handle_unanswered(now, link, sent, SendOutcome::Redirected);
    }

    fn return_unsent(&mut self, now: Instant, link: usize, unsent: Vec<Item>) {
        self.handle_unanswered(now, link, unsent, SendOutcome::Unsent);
    }

    /// Passes the requests that left a connection without a reply back to their owners.
    fn handle_unanswered(&mut self, now: Instant, link: usize, items: Vec<Item>, send_outcome: SendOutcome) {
        let Self { acquires, releases, links, calls, tickets, .. } = self;
        let cx = &mut Context { now, links, calls, tickets };
        for item in items {
            match (item, send_outcome) {
                (Item::Acquire(owner), _) => acquires.handle_unanswered(owner, send_outcome, cx),
                (Item::Copy(number), _) => acquires.handle_copy_outcome(number, send_outcome, cx),
                (Item::Call(number), _) => cx.calls.handle_send_outcome(now, number, send_outcome, cx.links),
                (Item::Release(token), SendOutcome::Unsent) => releases.unsent(link, token, cx.links),
                (Item::Release(token), SendOutcome::Redirected) => {
                    releases.redirected(now, link, token, cx.links);
                }
                (Item::Release(token), SendOutcome::Lost | SendOutcome::Unknown) => {
                    releases.lost(link, token, cx.links);
                }
            }
        }
    }

    /// Drops the offered but unwritten requests that are no longer wanted: abandoned acquires (`CA-11`) and
    /// completed releases.
    pub(super) fn drop_unwanted(&mut self, now: Instant, link: usize, mut requeued: Vec<Item>) {
        requeued.retain(|&item| match item {
            Item::Acquire(owner) => !self.acquires.has_caller(owner),
            Item::Release(token) => !self.releases.is_wanted(token),
            Item::Copy(number) => !self.acquires.wants_copy(number),
            Item::Call(_) => false,
        });
        for &item in &requeued {
            _ = self.links.sender(link).withdraw(item);
        }
        self.return_unsent(now, link, requeued);
    }

    /// Releases the grants that did not become tickets (`CR-3`), as far as the limit on background releases
    /// allows.
    fn release_unwanted(&mut self, now: Instant) {
        while self.releases.has_capacity()
            && let Some(Unwanted { key, token, from }) = self.acquires.poll_unwanted()
        {
            if self.tickets.find_watched(&key, token).is_some() {
                continue;
            }
            self.releases.compensate(now, key, token, from);
        }
    }

    /// Runs after every input. Assigns pending requests to connections, and stops a closing client that has
    /// no work left.
    pub(super) fn dispatch(&mut self, now: Instant) {
        self.fail_at_wrong_service();
        self.release_unwanted(now);
        self.releases.dispatch(now, &mut self.links);
        if self.links.allows_extension {
            self.dispatch_extended(now);
        } else {
            let (acquires, mut cx) = self.acquires(now);
            acquires.dispatch(&mut cx);
        }
        self.links.update_probes(now);
        if matches!(self.lifecycle, Lifecycle::Closing { .. })
            && self.releases.is_empty()
            && self.acquires.hold_nothing()
            && self.calls.are_settled()
            && self.tickets.are_settled(now)
        {
            self.stop(now, true);
        }
    }

    /// Closes all connections. If `is_graceful` is set, TLS connections send `close_notify` first.
    fn stop(&mut self, now: Instant, is_graceful: bool) {
        self.lifecycle = Lifecycle::Closed;
        self.releases.close(&mut self.links);
        for link in self.links.stop() {
            match self.links.close(now, link, is_graceful) {
                Some(unsent) => self.return_unsent(now, link, unsent),
                None => self.end_session(now, link, Failure::Closed),
            }
        }
        self.releases.close(&mut self.links);
    }
}
