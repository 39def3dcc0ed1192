//! Connects the extension to the rest of the client.

use super::Machines;
use crate::client::error::{Failure, ProtocolError};
use crate::client::extension::Fate;
use crate::client::frame_id::FrameId;
use crate::client::sender::Item;
use crate::id::Token;
use crate::key::Key;
use crate::time::Instant;
use crate::wire::extended::{Reason, Reply};

impl Machines {
    pub(super) fn handle_extended_reply(&mut self, now: Instant, link: usize, reply: Reply<'_>) {
        self.links.probe(link).cancel();
        match self.deliver(now, link, reply) {
            Ok(()) => self.links.accept(link),
            Err(failure) => self.end_session(now, link, failure),
        }
        if self.links.sender(link).has_requests() {
            self.links.probe(link).keep_alive(now);
        }
        self.end_if_drained(now, link);
    }

    fn deliver(&mut self, now: Instant, link: usize, reply: Reply<'_>) -> Result<(), Failure> {
        match reply {
            Reply::LeaderChanged { leader } => {
                self.follow_hint(now, link, leader);
                return Ok(());
            }
            Reply::Error { id: 0, reason: Reason::AuthFailed } => {
                self.redirect(now, link);
                return Err(Failure::Auth);
            }
            Reply::Error { id: 0, reason: Reason::NotActive | Reason::NoLeader } => {
                return Err(Failure::Redirected);
            }
            Reply::Error { id: 0, reason } => return Err(ProtocolError::ConnectionError(reason).into()),
            Reply::Moved { leader, .. } => {
                self.follow_hint(now, link, Some(leader));
                self.links.note_redirect(now, link, true);
            }
            Reply::Error { reason: Reason::NotActive | Reason::NoLeader, .. } => {
                self.links.note_redirect(now, link, false);
            }
            Reply::Stale { stamp, .. } => {
                let highest = self.links.stamp(link);
                *highest = stamp.max(*highest);
                self.links.note_serving(link);
            }
            Reply::Error { .. } | Reply::Unknown { .. } | Reply::Pong { .. } => {}
            _ => self.links.note_serving(link),
        }
        let Self { extension, acquires, releases, links, .. } = self;
        match (reply.id().and_then(FrameId::decode), extension) {
            (Some(FrameId::Release(number)), _) => {
                releases.handle_extended_reply(now, link, number, reply, links)
            }
            (Some(FrameId::Probe), _)
                if matches!(reply, Reply::Pong { .. }) && links.probe(link).handle_reply() =>
            {
                Ok(())
            }
            (Some(id), Some(extension)) => Ok(extension.handle_reply(now, link, id, reply, acquires, links)?),
            _ => Err(ProtocolError::UnknownAnswer.into()),
        }
    }

    fn follow_hint(&mut self, now: Instant, from: usize, leader: Option<&str>) {
        let is_new = leader.is_some_and(|leader| !self.links.is_hint(leader));
        self.set_leader(from, leader);
        if is_new {
            self.links.connect_to_leader(now);
        }
    }

    pub(super) fn handle_fate(&mut self, now: Instant, item: Item, fate: Fate) {
        if let Some(extension) = &mut self.extension {
            extension.handle_fate(now, item, fate, &mut self.acquires, &mut self.links);
        }
    }

    /// Stops tracking a ticket. If its hold is extended, starts the release and returns `true`.
    pub(in crate::client) fn release_extended(&mut self, now: Instant, key: &Key, token: Token) -> bool {
        let renewal = self.extension.as_mut().and_then(|it| it.end_ticket(key, token, &mut self.links));
        renewal.is_some_and(|renewal| self.releases.begin_extended(now, key, token, renewal.from))
    }

    /// Dispatches acquires and extended requests. Each can create work for the other.
    pub(super) fn dispatch_extended(&mut self, now: Instant) {
        while let Self { extension: Some(extension), acquires, releases, links, .. } = self {
            if links.allows_extension && links.take_route_change() {
                extension.reroute(links);
                releases.reroute(links);
                releases.dispatch(now, links);
            }
            extension.dispatch(now, acquires, links);
            acquires.dispatch(now, links);
            if acquires.has_handoffs() {
                continue;
            }
            if !links.allows_extension {
                return;
            }
            if !extension.is_idle() || releases.has_extended() {
                links.hurry(now);
            }
            let Some((link, failure)) = links.next_to_replace(now) else { return };
            self.end_session(now, link, failure);
        }
    }
}
