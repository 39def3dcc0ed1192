//! Divides the connections among the kinds of request, so that no kind can shut out a more important one.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::problem::Problem;
use crate::request::{Kind, Request};

/// Nested limits on pending requests. Renewals, releases and cancels count towards none of them.
pub(crate) struct Capacity {
    /// All acquires and watches. The other connections are left to holders.
    requests: Slots,
    /// Those of them that may wait, which leaves room for immediate attempts.
    pub(crate) waiting: Slots,
    /// The watches among those, which leaves room for waiting acquires.
    watches: Slots,
}

/// A request's share of the [`Capacity`].
pub(crate) type Permits = [Option<OwnedSemaphorePermit>; 3];

impl Capacity {
    pub(crate) fn new(connections: u32) -> Self {
        let waiting = connections.saturating_sub(connections.div_ceil(10).max(2));
        Self {
            requests: Slots::new("acquires and watches", waiting + (connections - waiting) / 2),
            waiting: Slots::new("waiting requests", waiting),
            watches: Slots::new("waiting watches", waiting - waiting.div_ceil(4)),
        }
    }

    pub(crate) fn admit(&self, request: &Request) -> Result<Permits, Problem> {
        let is_watch = matches!(request.0, Kind::Watch { .. });
        Ok([
            self.watches.take_if(is_watch && request.may_wait())?,
            self.waiting.take_if(request.may_wait())?,
            self.requests.take_if(!request.is_for_hold())?,
        ])
    }
}

/// A semaphore that knows its limit.
pub(crate) struct Slots {
    users: &'static str,
    limit: usize,
    free: Arc<Semaphore>,
}

impl Slots {
    fn new(users: &'static str, limit: u32) -> Self {
        let limit = (limit as usize).clamp(1, Semaphore::MAX_PERMITS);
        Self { users, limit, free: Arc::new(Semaphore::new(limit)) }
    }

    pub(crate) fn used(&self) -> usize {
        self.limit - self.free.available_permits()
    }

    fn take_if(&self, is_needed: bool) -> Result<Option<OwnedSemaphorePermit>, Problem> {
        let Self { users, limit, free } = self;
        is_needed.then(|| Arc::clone(free).try_acquire_owned()).transpose().map_err(|_| {
            Problem::unavailable(format_args!(
                "this node is at its limit of {limit} {users} (--http-max-connections)"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_with;

    use ticketing_proto::sharing::Version;

    use super::*;
    use crate::request::Operation;

    #[test]
    fn each_kind_of_request_leaves_room_for_the_next() {
        for (connections, expected) in [(4, [1, 1, 1]), (10, [6, 2, 1]), (10_000, [6750, 2250, 500])] {
            let capacity = Capacity::new(connections);
            let admit = |operation, body: &str| {
                capacity.admit(&Request::parse(operation, body.as_bytes(), || Ok([1; 16])).unwrap())
            };
            let fill =
                |(operation, body)| repeat_with(|| admit(operation, body)).map_while(Result::ok).collect();
            let watch = format!(r#"{{"key": "k", "wait": 9, "version": "{}"}}"#, Version::default());
            let admitted: [Vec<_>; 3] = [
                (Operation::Watch, watch.as_str()),
                (Operation::Acquire, r#"{"key": "k", "wait": 9}"#),
                (Operation::Acquire, r#"{"key": "k"}"#),
            ]
            .map(fill);
            assert_eq!(admitted.each_ref().map(Vec::len), expected);
            assert!(admit(Operation::Watch, r#"{"key": "k"}"#).is_err());
            assert!(admit(Operation::Release, r#"{"key": "k", "token": 1}"#).is_ok());
        }
    }
}
