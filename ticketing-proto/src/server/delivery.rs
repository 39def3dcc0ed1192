//! From a request's receipt to the last byte of its answer.

use alloc::vec::Vec;
use core::marker::PhantomData;

use super::close::CloseReason;
use super::credentials::Credential;
use super::exchange::{Answered, Codec, Refusal, Refused, Request, revocable};
use super::extended::Session;
use super::outbox::{Begun, Kind, Outbox, Withdrawn};
use crate::lock::{Asked, Grant};

/// The outbox of one connection, and the account of what is not answered and not delivered yet.
#[derive(Default, Debug)]
pub(super) struct Delivery {
    outbox: Outbox,
    /// Grants that never reached the peer, for the locks to take back (`OP-7`).
    undelivered: Vec<Grant>,
    /// Requests that were received and have no answer yet.
    unanswered: u32,
    /// Releases among them.
    releases: u32,
    /// Acquires between receipt and the last byte of their answer (`AD-1`).
    in_flight: u32,
    /// Acquires that have left flight since they were last asked for.
    finished: u32,
    /// Frames that the transport has taken to the last byte since they were last asked for.
    sent: u32,
}

impl Delivery {
    /// Appends what neither answers a request that is under way nor is a notice.
    pub(super) fn say(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        self.outbox.push(Kind::Other, None, encode);
    }

    /// Counts an acquire as in flight (`AD-1`).
    #[inline]
    pub(super) const fn acquire_received(&mut self) {
        self.in_flight = self.in_flight.saturating_add(1);
    }

    /// A request was received whose answer does not come at once.
    pub(super) const fn defer(&mut self, asked: Asked) {
        self.unanswered = self.unanswered.saturating_add(1);
        if matches!(asked, Asked::Release) {
            self.releases = self.releases.saturating_add(1);
        }
    }

    /// Appends an `L` (`RD-3`), in place of one that is not on its way yet: so a peer that does not read costs no memory.
    pub(super) fn announce_leader(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let withdrawn = self.outbox.withdraw(|kind, _| kind == Kind::LeaderChange);
        self.account_for(withdrawn);
        self.outbox.push(Kind::LeaderChange, None, encode);
    }

    /// Begins the answer to a request that was deferred, for who appends it.
    pub(super) fn begin_answer(&mut self, asked: Asked, grant: Option<Grant>) -> Begun<'_> {
        self.unanswered = self.unanswered.saturating_sub(1);
        self.releases = self.releases.saturating_sub(u32::from(asked == Asked::Release));
        self.begin_answer_at_once(asked, grant)
    }

    /// The same for one that was not. Inlined, as callers know what was asked.
    #[inline(always)]
    pub(super) fn begin_answer_at_once(&mut self, asked: Asked, grant: Option<Grant>) -> Begun<'_> {
        let kind = match asked {
            Asked::Acquire => Kind::Acquire,
            Asked::Waiter => Kind::Waiter,
            Asked::Release => Kind::Other,
        };
        self.outbox.begin(kind, grant)
    }

    /// An answer that the peer will not get.
    pub(super) fn drop_answer(&mut self, asked: Asked, grant: Option<Grant>) {
        self.unanswered = self.unanswered.saturating_sub(1);
        self.releases = self.releases.saturating_sub(u32::from(asked == Asked::Release));
        self.undelivered.extend(grant);
        self.finish(u32::from(asked != Asked::Release));
    }

    /// So many requests will never be answered: they were waiters, and have left, also flight.
    pub(super) const fn waiters_left(&mut self, count: u32) {
        self.unanswered = self.unanswered.saturating_sub(count);
        self.in_flight = self.in_flight.saturating_sub(count);
    }

    /// How many requests wait for their answers, but for acquires, which have a bound of their own.
    pub(super) const fn releases_under_way(&self) -> u32 {
        self.releases
    }

    /// `TR-10`: grants of waiters of which no byte is on its way.
    pub(super) fn withdraw_waiters_grants(&mut self) {
        let withdrawn = self.outbox.withdraw(|kind, is_grant| kind == Kind::Waiter && is_grant);
        self.account_for(withdrawn);
    }

    /// `OP-7`: what is not wholly in the transport's hands.
    pub(super) fn withdraw_unfinished(&mut self) {
        let withdrawn = self.outbox.withdraw_unfinished();
        self.account_for(withdrawn);
    }

    /// `OP-7`: what the transport did not take before it went.
    pub(super) fn withdraw_all(&mut self) {
        let withdrawn = self.outbox.withdraw_all();
        self.account_for(withdrawn);
    }

    fn account_for(&mut self, withdrawn: Withdrawn) {
        self.undelivered.extend(withdrawn.grants);
        self.finish(withdrawn.acquires);
    }

    /// What comes next, at most a batch of it.
    pub(super) fn offer(&mut self) -> &[u8] {
        self.outbox.offer()
    }

    /// So much of what is owed is inside TLS.
    pub(super) fn hold(&mut self, len: usize) {
        self.outbox.hold(len);
    }

    pub(super) fn handle_transmitted(&mut self, len: usize) {
        let before = self.outbox.frames();
        let acquires = self.outbox.handle_transmitted(len);
        self.sent = self.sent.saturating_add((before - self.outbox.frames()) as u32);
        self.finish(acquires);
    }

    /// How many frames the transport has taken to the last byte since the last call.
    pub(super) const fn take_sent(&mut self) -> u32 {
        core::mem::replace(&mut self.sent, 0)
    }

    const fn finish(&mut self, acquires: u32) {
        self.in_flight = self.in_flight.saturating_sub(acquires);
        self.finished = self.finished.saturating_add(acquires);
    }

    pub(super) const fn owed(&self) -> usize {
        self.outbox.owed()
    }

    pub(super) const fn in_flight(&self) -> u32 {
        self.in_flight
    }

    pub(super) const fn has_unanswered(&self) -> bool {
        self.unanswered > 0
    }

    pub(super) const fn has_pending_acquires(&self) -> bool {
        self.unanswered > self.releases
    }

    /// Whether the locks are to hear of something.
    pub(super) fn has_reports(&self) -> bool {
        self.finished > 0 || !self.undelivered.is_empty()
    }

    /// How many acquires have left flight since the last call.
    pub(super) const fn take_finished(&mut self) -> u32 {
        core::mem::replace(&mut self.finished, 0)
    }

    /// The grants that never reached the peer, since the last call.
    pub(super) fn take_undelivered(&mut self) -> Vec<Grant> {
        core::mem::take(&mut self.undelivered)
    }

    /// Takes the oldest undelivered grant.
    pub(super) fn pop_undelivered(&mut self) -> Option<Grant> {
        (!self.undelivered.is_empty()).then(|| self.undelivered.remove(0))
    }

    /// Returns the grants that are buffered, or withdrawn and not yet taken.
    pub(super) fn pending_grants(&self) -> impl Iterator<Item = Grant> {
        self.outbox.grants().chain(self.undelivered.iter().copied())
    }

    /// Returns an upper bound on the number of [`pending_grants`](Self::pending_grants).
    pub(super) const fn pending_frames(&self) -> usize {
        self.outbox.frames() + self.undelivered.len()
    }
}

/// Who serves requests as they are read.
pub(super) trait Service {
    /// Serves one that is to be served. Its answer may come at once or later.
    fn serve<'a, C: Codec>(&mut self, request: Request<'a, C::Set<'a>>, answers: &mut Answers<'_, C>);

    /// Executes all complete extended requests in `input`, and returns whether there were any.
    fn serve_extended(
        &mut self,
        session: &mut Session,
        input: &[u8],
        delivery: &mut Delivery,
        scope: Option<&Credential>,
    ) -> Result<bool, CloseReason>;
}

/// Where the answers to a connection's requests go while its input is read.
pub(super) struct Answers<'a, C> {
    pub(super) delivery: &'a mut Delivery,
    /// The connection's credential, unless it is the unrestricted shared secret.
    pub(super) scope: Option<&'a Credential>,
    codec: PhantomData<C>,
}

impl<'a, C: Codec> Answers<'a, C> {
    #[inline]
    pub(super) const fn new(delivery: &'a mut Delivery, scope: Option<&'a Credential>) -> Self {
        Self { delivery, scope, codec: PhantomData }
    }

    /// The answer to the request at hand.
    #[inline(always)]
    pub(super) fn answer_at_once(&mut self, answered: &Answered<'_>) {
        let frame = self.delivery.begin_answer_at_once(answered.asked, revocable(answered.outcome));
        C::answer(answered, frame.bytes);
        frame.end();
    }

    /// The answer to the request at hand comes later.
    pub(super) const fn defer(&mut self, asked: Asked) {
        self.delivery.defer(asked);
    }

    /// The answer to a request that was deferred.
    pub(super) fn answer(&mut self, answered: &Answered<'_>) {
        let frame = self.delivery.begin_answer(answered.asked, revocable(answered.outcome));
        C::answer(answered, frame.bytes);
        frame.end();
    }

    /// The request at hand is not served, and is told why.
    pub(super) fn refuse(&mut self, asked: Asked, id: u64, key: &[u8], why: Refusal) {
        self.delivery.say(|out| C::refuse(&Refused { why, asked, id, key }, out));
    }

    /// This connection's acquires in flight, the one at hand included (`AD-1`, `AD-4`).
    pub(super) const fn in_flight(&self) -> u32 {
        self.delivery.in_flight()
    }
}
