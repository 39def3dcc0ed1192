//! Runs the operations of an authenticated request on the caller's client.

use std::sync::Arc;

use ticketing_program::connection_slots::Slot;
use ticketing_proto::lock::HoldCheck;
use ticketing_proto::server::Credential;
use ticketing_proto::time::Instant;
use tokio::sync::watch;

use crate::access::Access;
use crate::batch::{Batch, Results};
use crate::capacity::Permits;
use crate::exchange::Exchange;
use crate::problem::Problem;
use crate::request::{Kind, Operation, Request};
use crate::state::State;
use crate::upstream::{Client, Lane};

/// An authenticated request.
pub(crate) struct Call<'a> {
    pub(crate) state: &'a State,
    pub(crate) credential: Credential,
    /// Has seen the settings that `credential` comes from.
    pub(crate) access: watch::Receiver<Access>,
    /// When the request's headers arrived.
    pub(crate) received: Instant,
}

impl Call<'_> {
    /// Returns the result of each operation in a request body, or the problem of the whole request.
    pub(crate) async fn execute(
        &mut self,
        slot: &Slot,
        operation: Operation,
        body: Vec<u8>,
    ) -> Result<Results, Problem> {
        let state = self.state;
        let mut batch = Batch::parse(operation, &body, random_bytes)?;
        drop(body);
        let client = self.client(&mut batch)?;
        let _batch_permit =
            batch.is_large().then(|| state.capacity.admit_batch(&batch, &client.share)).transpose()?;
        let mut permits = state.capacity.permits();
        // The response to a batch does not wait for a lock.
        let waiting_slot = (operation != Operation::Batch).then_some(slot);
        batch.admit(|request| self.admit(request, waiting_slot, &mut permits));
        let mut poll = state.polls.enter(batch.requests().next());
        let mut pending = client.start(batch, self.received, &state.metrics.interrupted);
        loop {
            let may_wait = pending.batch.requests().any(Request::may_wait);
            tokio::select! {
                biased;
                _ = self.access.changed() => {
                    let access = self.access.borrow_and_update().clone();
                    pending.interrupt(|request| revoked(request, &access, &self.credential), Exchange::withdraw);
                }
                results = pending.results() => return Ok(results),
                refusal = poll.displaced() => {
                    // A poll is the only request of its batch.
                    let mut refusal = Some(refusal);
                    pending.interrupt(|_| refusal.take(), Exchange::withdraw);
                }
                () = state.stopping(), if may_wait => {
                    let cause = |request: &Request| request.may_wait().then(|| self.shut_out(request));
                    pending.interrupt(cause, Exchange::abandon);
                }
            }
        }
    }

    /// Applies the limits. `docs/internals/http-gateway.md` lists the exceptions under "A full node".
    fn admit(
        &self,
        request: &mut Request,
        slot: Option<&Slot>,
        permits: &mut Permits<'_>,
    ) -> Result<(), Problem> {
        let State { backend, polls, .. } = self.state;
        let Err(refusal) = admit_wait(request, slot).and_then(|()| permits.admit(request)) else {
            return Ok(());
        };
        let Kind::Acquire { keys, terms, .. } = &request.0 else { return Err(refusal) };
        if !backend.check_holds(HoldCheck::IsGranted(terms.request_id)) {
            let take_place = || slot.is_some_and(Slot::try_replace_waiter) && permits.admit_replacement();
            let Err(refusal) = polls.displace(request, refusal, take_place) else { return Ok(()) };
            // Its turn may have come after the refusals took it out of the queue.
            let may_have_turn =
                terms.position.is_some() && backend.check_holds(HoldCheck::HasRoom(keys, terms.limit));
            if !(may_have_turn && permits.admit_latecomer()) {
                return Err(refusal);
            }
        }
        request.forbid_queueing();
        permits.admit(request)
    }

    fn shut_out(&self, request: &Request) -> Problem {
        if request.is_acquire() {
            self.state.metrics.interrupted.increment();
        }
        Problem::shutting_down()
    }

    /// Fails the requests that the caller may not make, and returns the client for the others.
    fn client(&mut self, batch: &mut Batch) -> Result<Arc<Client>, Problem> {
        // No reload can revoke the credential while this is borrowed.
        let access = self.access.borrow_and_update();
        // A lookup hashes every secret, so it is only repeated after a reload.
        if access.has_changed() {
            self.credential = access.find(self.credential.secret())?.clone();
        }
        batch.admit(|request| authorize(request, &self.credential));
        let is_for_holds = batch.requests().map(Request::is_for_hold).min().unwrap_or(false);
        let lane = match is_for_holds {
            true if batch.is_large() => Lane::BulkHolds,
            true => Lane::Holds,
            false => Lane::Other,
        };
        self.state.pool.client(self.credential.secret(), lane)
    }
}

/// Returns the problem of an acquire or a waiting watch whose access a reload has removed.
fn revoked(request: &Request, access: &Access, credential: &Credential) -> Option<Problem> {
    if !request.is_acquire() && !request.may_wait() {
        return None;
    }
    let checked = access.find(credential.secret()).and_then(|current| authorize(request, current));
    checked.err().map(Problem::indeterminate)
}

fn admit_wait(request: &Request, slot: Option<&Slot>) -> Result<(), Problem> {
    if request.may_wait() && !slot.is_none_or(Slot::try_wait) {
        return Err(Problem::unavailable("this node has no memory for another waiting request"));
    }
    Ok(())
}

fn authorize(request: &Request, credential: &Credential) -> Result<(), Problem> {
    request.is_allowed_by(credential).ok_or_else(|| Problem::forbidden().by_gateway())
}

fn random_bytes() -> Result<[u8; 16], Problem> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Problem::unavailable)?;
    Ok(bytes)
}
