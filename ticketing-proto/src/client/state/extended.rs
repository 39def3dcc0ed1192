//! Routes the replies and results of the extended protocol between the client's components.

use super::BrokerState;
use crate::client::acquires::Context;
use crate::client::calls::{Answer, Origin, RECHECK};
use crate::client::error::{CallError, Failure, ProtocolError};
use crate::client::frame_id::FrameId;
use crate::client::lanes::Item;
use crate::time::Instant;
use crate::wire::extended::{Reason, Reply};

impl BrokerState {
    pub(super) fn handle_extended_reply(&mut self, now: Instant, link: usize, reply: Reply<'_>) {
        self.links.note_reply(now, link);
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
        self.links.track_restriction(link, &reply);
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
        let Self { acquires, releases, links, calls, tickets, .. } = self;
        match reply.id().and_then(FrameId::decode) {
            Some(FrameId::Release(number)) => releases.handle_extended_reply(now, link, number, reply, links),
            Some(FrameId::Probe)
                if matches!(reply, Reply::Pong { .. }) && links.probe(link).handle_reply() =>
            {
                Ok(())
            }
            Some(FrameId::Copy(number)) => Ok(acquires.handle_copy_reply(
                link,
                number,
                reply,
                &mut Context { now, links, calls, tickets },
            )?),
            Some(FrameId::Call(number)) => {
                links.sender(link).handle_reply(now, Item::Call(number), &reply);
                Ok(calls.handle_reply(now, link, number, reply, links)?)
            }
            _ => Err(ProtocolError::UnknownAnswer.into()),
        }
    }

    fn follow_hint(&mut self, now: Instant, from: usize, leader: Option<&str>) {
        let is_new = leader.is_some_and(|leader| !self.links.is_hint(leader));
        self.set_leader(from, leader);
        if is_new {
            if let Some(link) = self.links.doubted_leader() {
                self.end_session(now, link, Failure::Replaced);
            }
            self.links.connect_to_leader(now);
        }
    }

    /// Sends every acquire and call that has a connection, and replaces the connections that cannot carry
    /// them.
    pub(super) fn dispatch_extended(&mut self, now: Instant) {
        loop {
            if self.links.take_route_change() {
                self.acquires.reroute(&mut self.links);
                self.calls.reroute(&self.links);
                self.releases.reroute(&self.links);
                self.releases.dispatch(now, &mut self.links);
            }
            self.calls.shed_late(now, &mut self.links);
            if self.calls.needs_dispatch() || self.tickets.has_due() || self.links.is_stopping() {
                self.dispatch_calls(now);
            }
            let Self { acquires, releases, links, calls, tickets, .. } = self;
            let cx = &mut Context { now, links, calls, tickets };
            acquires.shed_late(cx);
            acquires.dispatch(cx);
            let is_blocked = (calls.has_pending() || acquires.has_pending_copies()) && links.is_any_ready();
            self.recheck_at = is_blocked.then(|| self.recheck_at.unwrap_or(now + RECHECK));
            if links.are_all_extended_and_usable() {
                return;
            }
            if acquires.has_resumable_in_flight() || !calls.are_settled() || releases.has_extended() {
                links.shorten_backoff(now);
            }
            let Some((link, failure)) = links.next_to_replace(now) else { return };
            self.end_session(now, link, failure);
        }
    }

    /// Delivers the results of calls and sends new calls. Each can cause the other.
    fn dispatch_calls(&mut self, now: Instant) {
        loop {
            self.deliver_results(now);
            if self.links.is_stopping() {
                self.calls.fail_all(CallError::Unconfirmed, &mut self.links);
            } else if !self.is_closed() {
                self.tickets.dispatch(now, &mut self.calls);
            }
            self.calls.dispatch(now, &mut self.links);
            if !self.calls.has_ended() {
                return;
            }
        }
    }

    fn deliver_results(&mut self, now: Instant) {
        let Self { acquires, links, calls, tickets, results, .. } = self;
        let cx = &mut Context { now, links, calls, tickets };
        while let Some((id, origin, mut outcome)) = cx.calls.poll_ended() {
            if let Origin::AutoRenewal(ticket) = origin {
                cx.tickets.end_auto_renewal(ticket);
            }
            match origin {
                Origin::AutoRenewal(ticket) | Origin::ManualRenewal(ticket) => {
                    outcome = cx.tickets.handle_renewal(now, ticket, Some(id), outcome, cx.calls, cx.links);
                }
                Origin::Advance(ticket, feature) => {
                    cx.tickets.handle_advance(ticket, (id, feature), &outcome, cx.calls, cx.links);
                }
                Origin::Acquire(owner) => acquires.handle_cancelled(owner, id, outcome.is_ok(), cx),
                Origin::Application | Origin::Background => {}
            }
            self.renewals += u64::from(matches!(outcome, Ok(Answer::ValidUntil(_))));
            results.complete(id, outcome);
        }
    }
}
