//! What a client consists of, and the ways between its parts: what comes in goes to the one that it concerns, and what
//! one of them has for another is handed on.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::acquires::{Acquires, Unwanted};
use super::codec::{self, Incoming};
use super::config::BrokerConfig;
use super::error::{AcquireError, Failure, ProtocolError, Released};
use super::extension::{Extension, Fate};
use super::links::{Carried, Links, Reload};
use super::releases::{self, Releases};
use super::sender::Item;
use super::timers::earlier;
use crate::id::{ConnectionId, Owner};
use crate::time::Instant;
use crate::tls::{End, TlsError};
use crate::wire::{Reason, Reply};

mod extended;

/// How long a closing client sends releases (`CC-6`).
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Machines {
    pub(super) acquires: Acquires,
    pub(super) releases: Releases,
    pub(super) links: Links,
    /// Absent in a base-only client until it watches a ticket or makes an extended call.
    pub(super) extension: Option<Box<Extension>>,
    life: Life,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Life {
    Open,
    /// Releases are sent until then (`CC-6`).
    Closing {
        until: Instant,
    },
    /// Nothing is taken any more, and the last connections end.
    Closed,
}

/// Whose time is over. The order decides between equal times: answers' deadlines before anything new begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timer {
    Acquire(Owner),
    Extension,
    Release(releases::Timer),
    /// The connection with this index: backoff, handshake, drain.
    Link(usize),
    /// The liveness check of the connection with this index.
    Probe(usize),
    Close,
}

impl Machines {
    pub(super) fn new(now: Instant, config: BrokerConfig) -> Self {
        Self {
            acquires: Acquires::new(config.first_owner, config.max_in_flight),
            releases: Releases::default(),
            links: Links::new(now, config),
            extension: None,
            life: Life::Open,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.life != Life::Open
    }

    #[inline]
    pub(super) fn next_timer(&self) -> Option<(Instant, Timer)> {
        let acquire = self.acquires.timers.first().map(|(at, owner)| (at, Timer::Acquire(owner)));
        let release = self.releases.timers.first().map(|(at, timer)| (at, Timer::Release(timer)));
        let link = self.links.timers.first().map(|(at, link)| (at, Timer::Link(link)));
        let probe = self.links.probe_deadlines().min().map(|(at, link)| (at, Timer::Probe(link)));
        let close = match self.life {
            Life::Closing { until } => Some((until, Timer::Close)),
            _ => None,
        };
        let extension =
            self.extension.as_ref().and_then(|it| it.next_timer()).map(|(at, _)| (at, Timer::Extension));
        // The timers are listed in the order of `Timer`, so only their times need comparing.
        earlier(earlier(earlier(acquire, extension), earlier(release, link)), earlier(probe, close))
    }

    /// Does what was due at `now`. New connections are made at `latest`, which may be later.
    pub(super) fn do_due(&mut self, now: Instant, latest: Instant) {
        let count = self.acquires.timers.len() + self.releases.timers.len() + self.links.timers.len() + 1;
        for _ in 0..count + self.links.probe_deadlines().count() + usize::from(self.extension.is_some()) {
            let Some((_, timer)) = self.next_timer().filter(|&(at, _)| at <= now) else { break };
            match timer {
                Timer::Acquire(owner) => {
                    let silent = self.acquires.due(now, owner, &mut self.links);
                    silent.into_iter().for_each(|link| self.drain(now, link, Failure::Overdue));
                    self.release_unwanted(now);
                }
                Timer::Extension => {
                    if let Some(extension) = &mut self.extension {
                        extension.handle_timeout(now, &mut self.acquires, &mut self.links);
                    }
                }
                Timer::Release(timer) => {
                    let silent = self.releases.due(now, timer, &mut self.links);
                    silent.into_iter().for_each(|link| self.drain(now, link, Failure::Overdue));
                }
                Timer::Link(link) => {
                    let failure = self.links.due(now, latest, link);
                    failure.into_iter().for_each(|failure| self.end_session(now, link, failure));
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
        if self.life == Life::Open {
            self.life = Life::Closing { until: now + CLOSE_TIMEOUT };
            self.acquires.close(now, &mut self.links);
            if let Some(extension) = &mut self.extension {
                extension.close(now, &mut self.acquires, &mut self.links);
            }
            self.dispatch(now);
        }
    }

    /// Bytes that came over a connection.
    pub(super) fn receive(&mut self, now: Instant, link: usize, connection: ConnectionId, data: &[u8]) {
        let opening = self.links.open(link, data);
        self.read(now, link, connection, &opening.plain);
        // What was read may have ended the connection.
        if self.links.connection(link) == Some(connection) {
            match opening.end {
                None => {}
                Some(End::Closed) => self.end_session(now, link, Failure::Lost),
                Some(End::Failed(error)) => self.fail_tls(now, link, error),
            }
        }
    }

    /// Appends what goes out over a connection next.
    pub(super) fn send(&mut self, now: Instant, link: usize, out: &mut Vec<u8>) {
        let Self { acquires, releases, links, extension, .. } = self;
        let extended =
            extension.as_ref().filter(|_| links.is_extended(link)).map(|it| (it, *links.stamp(link)));
        let encode = |item, out: &mut Vec<u8>| {
            if let Some((extension, stamp)) = extended {
                let request = match item {
                    Item::Release(token) => releases.extended_request(token),
                    _ => extension.request(now, item, stamp),
                };
                return request.map(|request| request.encode(out)).is_some();
            }
            let request = match item {
                Item::Acquire(owner) => acquires.request(now, owner),
                Item::Release(token) => releases.request(token),
                Item::Call(_) | Item::Copy(_) => None,
            };
            request.map(|request| codec::encode(&request, out)).is_some()
        };
        if let Err(error) = links.send(now, link, encode, out) {
            self.fail_tls(now, link, error);
            self.dispatch(now);
        }
        self.links.show(link, out);
    }

    fn read(&mut self, now: Instant, link: usize, connection: ConnectionId, mut data: &[u8]) {
        let Some(mut reader) = self.links.take_reader(link) else { return };
        loop {
            match reader.next(&self.links.secret, &mut data) {
                Ok(Some(Incoming::Greeting { response, is_extended })) => {
                    self.handle_greeting(now, link, &response, is_extended);
                }
                Ok(Some(Incoming::Forwarding { response })) => self.links.forward(link, &response),
                Ok(Some(Incoming::Extended(reply))) => self.handle_extended_reply(now, link, reply),
                Ok(Some(Incoming::Reply(reply))) => self.handle_reply(now, link, reply),
                Ok(Some(Incoming::MalformedGrant { token, owner, error })) => {
                    self.acquires.granted_without_key(link, token, owner);
                    self.end_session(now, link, Failure::Protocol(error));
                }
                Ok(None) => break,
                Err(error) => self.end_session(now, link, Failure::Protocol(error)),
            }
            // What it answered may have ended it; then nothing behind is looked at.
            if self.links.connection(link) != Some(connection) {
                return;
            }
        }
        self.links.put_reader_back(link, reader);
    }

    fn handle_greeting(&mut self, now: Instant, link: usize, response: &[u8], is_extended: bool) {
        if self.links.respond(now, link, response) {
            if is_extended {
                self.links.set_extended(now, link);
            }
            self.releases.look_for_connections();
            self.end_waits_for(link);
        }
    }

    fn handle_reply(&mut self, now: Instant, link: usize, reply: Reply<'_>) {
        let links = &mut self.links;
        links.probe(link).cancel();
        let answered = match reply {
            Reply::Acquired { token, owner, key } => self.acquires.granted(link, token, owner, key, links),
            Reply::TimedOut { owner, key } => {
                self.acquires.refused(link, owner, key, AcquireError::Timeout { unreached: None }, links)
            }
            Reply::Busy { owner, key } => self.acquires.refused(link, owner, key, AcquireError::Busy, links),
            Reply::Released { token, key } => {
                self.releases.answered(link, token, key, Released::Released, links)
            }
            Reply::NotHeld { token: 0, .. } => {
                links.probe(link).handle_reply().then_some(()).ok_or(ProtocolError::UnknownAnswer.into())
            }
            Reply::NotHeld { token, key } => {
                self.releases.answered(link, token, key, Released::NotHeld, links)
            }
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
            Reply::Error(reason) => self.acquires.rejected(link, reason, links),
        };
        match answered {
            Ok(()) => self.links.accept(link),
            Err(failure) => {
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

    /// A connection has become usable, or is over: if it is the leader's, nobody waits for that any more.
    fn end_waits_for(&mut self, link: usize) {
        if self.links.is_to_leader(link) {
            self.acquires.end_waits_for_leader();
        }
    }

    /// Writing ends now; what the server had under way is read for a while (`CA-5`, `CA-9`).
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

    /// TLS has failed: its alert goes out, and nothing else ever will.
    fn fail_tls(&mut self, now: Instant, link: usize, error: TlsError) {
        match self.links.flush(now, link, Failure::Tls(error)) {
            Some(unsent) => self.return_unsent(now, link, unsent),
            None => self.end_session(now, link, Failure::Tls(error)),
        }
    }

    /// The connection is over: what it may have carried is unknown, what it has not is free to go elsewhere.
    pub(super) fn end_session(&mut self, now: Instant, link: usize, failure: Failure) {
        let Some(Carried { unsent, sent }) = self.links.end(now, link, failure) else { return };
        self.return_unsent(now, link, unsent);
        for item in sent {
            match item {
                Item::Acquire(owner) => self.acquires.lost(owner),
                Item::Release(token) => self.releases.lost(link, token, &mut self.links),
                Item::Call(_) | Item::Copy(_) => self.handle_fate(now, item, Fate::Lost),
            }
        }
        self.end_waits_for(link);
        self.handle_refusals(now);
    }

    /// Fails or annotates the requests that a refused secret keeps from being sent (`CC-3`).
    pub(super) fn handle_refusals(&mut self, now: Instant) {
        if let Some(extension) = &mut self.extension
            && self.links.reload != Reload::Requested
            && self.links.is_locked_out()
        {
            extension.holds.note_locked_out();
        }
        if self.links.are_refused() {
            self.acquires.fail_unsent();
            if let Some(extension) = &mut self.extension {
                extension.fail_unauthenticated(now, &mut self.acquires, &mut self.links);
            }
        }
    }

    /// A redirect says that nothing unanswered was executed (`RD-1`).
    fn redirect(&mut self, now: Instant, link: usize) {
        let Carried { unsent, sent } = self.links.take_requests(link);
        self.return_unsent(now, link, unsent);
        for item in sent {
            match item {
                Item::Acquire(owner) => self.acquires.redirected(now, owner),
                Item::Release(token) => self.releases.redirected(now, link, token, &mut self.links),
                Item::Call(_) | Item::Copy(_) => self.handle_fate(now, item, Fate::Redirected),
            }
        }
    }

    fn return_unsent(&mut self, now: Instant, link: usize, unsent: Vec<Item>) {
        for item in unsent {
            match item {
                Item::Acquire(owner) => self.acquires.unsent(owner),
                Item::Release(token) => self.releases.unsent(link, token, &mut self.links),
                Item::Call(_) | Item::Copy(_) => self.handle_fate(now, item, Fate::Unsent),
            }
        }
    }

    /// Of what a connection might have sent, and has not after all, whatever nobody wants any more leaves it: acquires
    /// whose callers went away meanwhile (`CA-11`), and releases that are over.
    pub(super) fn drop_unwanted(&mut self, now: Instant, link: usize, mut taken_back: Vec<Item>) {
        taken_back.retain(|&item| match item {
            Item::Acquire(owner) => !self.acquires.is_wanted(owner),
            Item::Release(token) => !self.releases.is_wanted(token),
            Item::Copy(number) => !self.extension.as_ref().is_some_and(|it| it.wants_copy(number)),
            Item::Call(_) => false,
        });
        taken_back.iter().for_each(|&item| _ = self.links.sender(link).withdraw(item));
        self.return_unsent(now, link, taken_back);
    }

    /// Grants that make no ticket are released (`CR-3`), each as soon as there is a place for that.
    fn release_unwanted(&mut self, now: Instant) {
        while self.releases.has_place()
            && let Some(Unwanted { key, token, from }) = self.acquires.poll_unwanted()
        {
            if self.extension.as_ref().is_some_and(|it| it.holds.find(&key, token).is_some()) {
                continue;
            }
            self.releases.compensate(now, key, token, from);
        }
    }

    /// The end of each input: what can go somewhere goes, and a closing client sees whether it is done.
    pub(super) fn dispatch(&mut self, now: Instant) {
        self.release_unwanted(now);
        self.releases.dispatch(now, &mut self.links);
        if self.extension.is_some() {
            self.dispatch_extended(now);
        } else {
            self.acquires.dispatch(now, &mut self.links);
        }
        self.links.update_probes(now);
        if matches!(self.life, Life::Closing { .. })
            && self.releases.is_empty()
            && self.acquires.hold_nothing()
            && self.extension.as_ref().is_none_or(|extension| extension.holds_nothing())
        {
            self.stop(now, true);
        }
    }

    /// Ends all connections. With time left, those inside TLS say so.
    fn stop(&mut self, now: Instant, has_time: bool) {
        self.life = Life::Closed;
        self.releases.close(&mut self.links);
        for link in self.links.stop() {
            match self.links.close(now, link, has_time) {
                Some(unsent) => self.return_unsent(now, link, unsent),
                None => self.end_session(now, link, Failure::Closed),
            }
        }
        self.releases.close(&mut self.links);
    }
}
