//! Runs an authenticated lock operation on the caller's client.

use std::sync::Arc;

use serde_json::Value;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

use crate::problem::Problem;
use crate::request::{Kind, Operation, Request};
use crate::state::State;
use crate::upstream::{Client, Lane};

/// An authenticated request.
pub(crate) struct Call<'a> {
    pub(crate) state: &'a State,
    pub(crate) secret: Secret,
    /// When the request's headers arrived.
    pub(crate) received: Instant,
}

impl Call<'_> {
    /// Returns the response body for a request body.
    pub(crate) async fn execute(&self, operation: Operation, body: Vec<u8>) -> Result<Value, Problem> {
        let request = Request::parse(operation, &body, random_bytes)?;
        drop(body);
        self.forward(&request).await.map_err(|problem| request.interrupted(problem))
    }

    async fn forward(&self, request: &Request) -> Result<Value, Problem> {
        let state = self.state;
        let client = self.client(request)?;
        let _permits = state.capacity.admit(request)?;
        let is_acquire = matches!(request.0, Kind::Acquire { .. });
        let mut pending =
            client.start(request, self.received, is_acquire.then_some(&state.metrics.interrupted))?;
        let revoked = tokio::select! {
            biased;
            problem = self.revoked(request), if is_acquire || request.may_wait() => problem,
            response = pending.response() => return response,
            () = state.stopping(), if request.may_wait() => return Err(Problem::shutting_down()),
        };
        pending.withdraw();
        Err(revoked.indeterminate())
    }

    /// Completes when a reload removes the caller's access to the request's keys.
    async fn revoked(&self, request: &Request) -> Problem {
        let mut access = self.state.access.subscribe();
        loop {
            if let Err(problem) = access.borrow_and_update().authorize(&self.secret, Some(request)) {
                return problem;
            }
            access.changed().await.expect("the state owns the sender");
        }
    }

    fn client(&self, request: &Request) -> Result<Arc<Client>, Problem> {
        // The borrow keeps a reload from revoking the secret before its client is in the pool.
        let access = self.state.access.borrow();
        access.authorize(&self.secret, Some(request))?;
        self.state.pool.client(&self.secret, if request.is_for_hold() { Lane::Holds } else { Lane::Other })
    }
}

fn random_bytes() -> Result<[u8; 16], Problem> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Problem::unavailable)?;
    Ok(bytes)
}
