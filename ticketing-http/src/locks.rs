//! Runs an authenticated lock operation on the caller's client.

use std::sync::Arc;

use serde_json::Value;
use ticketing_proto::server::Credential;
use ticketing_proto::time::Instant;
use tokio::sync::watch;

use crate::access::Access;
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
    /// Returns the response body for a request body.
    pub(crate) async fn execute(&mut self, operation: Operation, body: Vec<u8>) -> Result<Value, Problem> {
        let request = Request::parse(operation, &body, random_bytes)?;
        drop(body);
        self.forward(&request).await.map_err(|problem| request.interrupted(problem))
    }

    async fn forward(&mut self, request: &Request) -> Result<Value, Problem> {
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
    async fn revoked(&mut self, request: &Request) -> Problem {
        loop {
            self.access.changed().await.expect("the state owns the sender");
            self.access.mark_changed();
            if let Err(problem) = self.authorize(request, |_| Ok(())) {
                return problem;
            }
        }
    }

    fn client(&mut self, request: &Request) -> Result<Arc<Client>, Problem> {
        let (pool, lane) = (&self.state.pool, if request.is_for_hold() { Lane::Holds } else { Lane::Other });
        self.authorize(request, |credential| pool.client(credential.secret(), lane))
    }

    /// Calls `then` if the caller may make `request`. No reload can revoke the credential meanwhile.
    fn authorize<T>(
        &mut self,
        request: &Request,
        then: impl FnOnce(&Credential) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let access = self.access.borrow_and_update();
        // A lookup hashes every secret, so it is only repeated after a reload.
        if access.has_changed() {
            self.credential = access.find(self.credential.secret())?.clone();
        }
        if !request.is_allowed_by(&self.credential) {
            return Err(Problem::forbidden().by_gateway());
        }
        then(&self.credential)
    }
}

fn random_bytes() -> Result<[u8; 16], Problem> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Problem::unavailable)?;
    Ok(bytes)
}
