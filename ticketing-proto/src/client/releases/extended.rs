//! Releases on extended connections, and releases of extended holds.

use super::{Claim, Release, Releases, Requester, State};
use crate::client::calls::{BACKGROUND_TIMEOUT, MAX_BACKGROUND};
use crate::client::error::{Failure, ProtocolError, ReleaseError, Released};
use crate::client::event::ReleaseId;
use crate::client::frame_id::FrameId;
use crate::client::lanes::Item;
use crate::client::links::Links;
use crate::client::send_outcome::SendOutcome;
use crate::id::{ConnectionId, Token};
use crate::key::Key;
use crate::time::Instant;
use crate::wire::extended::{Reason, Reply, Request};

impl Releases {
    /// Starts to release an extended hold in the background. A caller can then wait for the result with
    /// [`begin`](Self::begin). Returns `false` if the release has to take the base path.
    pub(in crate::client) fn begin_extended(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        from: ConnectionId,
    ) -> bool {
        if self.is_closed || self.extended >= MAX_BACKGROUND || self.requests.contains_key(&token) {
            return false;
        }
        self.enqueue(now, key.clone(), token, Some(from), now + BACKGROUND_TIMEOUT, Requester::Extended);
        true
    }

    pub(in crate::client) const fn has_extended(&self) -> bool {
        self.extended > 0
    }

    pub(in crate::client) fn extended_request(&self, token: Token) -> Option<Request<'_>> {
        let release = self.requests.get(&token).filter(|release| !release.is_complete())?;
        let id = FrameId::Release(release.number).encode();
        Some(Request::Release { id, token: token.value(), key: release.key.as_key_ref() })
    }

    /// Returns whether no attempt of a release has been sent, because its connection is overloaded.
    pub(in crate::client) fn is_excess(&self, id: ReleaseId, links: &mut Links) -> bool {
        let Some(&Claim { token, .. }) = self.claims.by_id.get(&id) else { return false };
        let attempts = self.requests.get(&token).map(|release| &release.attempts[..]);
        matches!(attempts, Some([attempt]) if links.sender(attempt.link).is_excess(Item::Release(token)))
    }

    /// Like [`forget`](Self::forget), but ends the release if no other caller waits for it, and more than `limit`
    /// are pending.
    pub(in crate::client) fn abandon(&mut self, id: ReleaseId, limit: usize, links: &mut Links) {
        let Some(&Claim { token, .. }) = self.claims.by_id.get(&id) else { return };
        self.forget(id);
        let is_unclaimed = self.requests.get(&token).is_some_and(|release| release.callers.is_empty());
        if is_unclaimed && self.requests.len() > limit {
            self.end_unanswered(token, links);
        }
    }

    /// Resends the releases that only wait at nodes other than the leader.
    pub(in crate::client) fn reroute(&mut self, links: &Links) {
        let is_displaced = |release: &Release| match release.state {
            State::PendingFrom(_) => {
                !release.attempts.is_empty() && release.attempts.iter().all(|it| links.is_displaced(it.link))
            }
            State::Exhausted => true,
            State::Pending | State::Ambiguous | State::Complete => false,
        };
        self.requests.select(is_displaced).into_iter().for_each(|token| self.enter(token, State::Pending));
    }

    pub(in crate::client) fn handle_extended_reply(
        &mut self,
        now: Instant,
        link: usize,
        number: u64,
        reply: Reply<'_>,
        links: &mut Links,
    ) -> Result<(), Failure> {
        let Some(&token) = self.numbers.get(&number) else {
            return if number <= self.latest_number {
                Ok(())
            } else {
                Err(ProtocolError::UnknownAnswer.into())
            };
        };
        let send_outcome = SendOutcome::of(reply);
        let outcome = match reply {
            _ if send_outcome.is_some() => None,
            Reply::Released { .. } => Some(Ok(Released::Released)),
            Reply::NotHeld { .. } => Some(Ok(Released::NotHeld)),
            Reply::Error { reason: Reason::Forbidden, .. } => Some(Err(ReleaseError::Forbidden)),
            Reply::Error { .. } => Some(Err(ReleaseError::Refused)),
            _ => return Err(ProtocolError::UnknownAnswer.into()),
        };
        links.sender(link).handle_reply(now, Item::Release(token), &reply);
        links.sender(link).answered(Item::Release(token)).ok_or(ProtocolError::UnknownAnswer)?;
        if let Some(outcome) = outcome {
            self.conclude(link, token, outcome, links);
            return Ok(());
        }
        let Some(release) = self.requests.get_mut(&token) else { return Ok(()) };
        release.may_be_executed |= send_outcome.is_some_and(SendOutcome::may_be_executed);
        // Unlike a base connection, this one stays open: it must lose its preference, and can be tried again.
        release.from = None;
        if release.state == State::Exhausted {
            release.state = State::PendingFrom(now + super::HEDGE_DELAY);
        }
        self.redirected(now, link, token, links);
        Ok(())
    }
}
