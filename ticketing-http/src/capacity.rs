//! Divides the connections among the kinds of request, so that no kind can shut out a more important one, and
//! bounds the memory of batches.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::batch::Batch;
use crate::limits::{BATCHED_OPERATIONS, BATCHED_PER_CONNECTION, MIN_BATCHED_OPERATIONS};
use crate::problem::Problem;
use crate::request::{Kind, Request};

/// Limits on pending requests. Renewals, releases, cancels and advances count only in large batches.
pub(crate) struct Capacity {
    /// All acquires and watches. The other connections are left to holders.
    requests: Slots,
    /// Those of them that may wait, which leaves room for immediate attempts.
    pub(crate) waiting: Slots,
    /// The watches among those, which leaves room for waiting acquires.
    watches: Slots,
    /// The acquires that try a free key without a waiting place. Every refused caller sees the key free until a grant is
    /// committed, so they go one at a time. With a slow leader, they would otherwise take the spare connections.
    latecomers: Slots,
    /// The operations of all kinds in large batches.
    batched: AtomicUsize,
    max_batched: usize,
}

/// The operations in the large batches of one client. Batches with a renewal are counted apart from the others.
#[derive(Default)]
pub(crate) struct Share {
    renewing: AtomicUsize,
    other: AtomicUsize,
}

/// The operations of one large batch, which count until this is dropped.
pub(crate) struct BatchPermit<'a> {
    counters: [&'a AtomicUsize; 2],
    len: usize,
}

/// The share of the [`Capacity`] that the operations of one HTTP request use.
pub(crate) struct Permits<'a>([(&'a Slots, usize); 4]);

impl Capacity {
    pub(crate) fn new(connections: u32) -> Self {
        let waiting = connections.saturating_sub(connections.div_ceil(10).max(2));
        Self {
            requests: Slots::new("acquires and watches", waiting + (connections - waiting) / 2),
            waiting: Slots::new("waiting requests", waiting),
            watches: Slots::new("waiting watches", waiting - waiting.div_ceil(4)),
            latecomers: Slots::new("acquires without a waiting place", 1),
            batched: AtomicUsize::new(0),
            max_batched: BATCHED_OPERATIONS,
        }
    }

    /// Returns whether a waiting acquire or watch would be refused.
    pub(crate) fn is_full(&self) -> bool {
        [&self.waiting, &self.watches].iter().any(|slots| slots.used() >= slots.limit)
    }

    /// Lowers the limit on batched operations in proportion to `connections`.
    pub(crate) fn fit_batches(&mut self, connections: u32) {
        let fitting = (connections as usize).saturating_mul(BATCHED_PER_CONNECTION);
        self.max_batched = fitting.clamp(MIN_BATCHED_OPERATIONS, BATCHED_OPERATIONS);
    }

    /// Admits a large batch whole, because a refused operation of an admitted batch would still occupy memory.
    ///
    /// No share may grow beyond the room that is left, so there is always room for another credential.
    pub(crate) fn admit_batch<'a>(
        &'a self,
        batch: &Batch,
        share: &'a Share,
    ) -> Result<BatchPermit<'a>, Problem> {
        let has_renewal = batch.requests().any(|request| matches!(request.0, Kind::Renew { .. }));
        let own = if has_renewal { &share.renewing } else { &share.other };
        let permit = BatchPermit { counters: [own, &self.batched], len: batch.len() };
        let [own, total] = permit.counters.map(|counter| counter.fetch_add(permit.len, Ordering::Relaxed));
        if own + total + permit.len > self.max_batched {
            return Err(Problem::too_many_operations());
        }
        Ok(permit)
    }

    /// Returns an empty share.
    pub(crate) const fn permits(&self) -> Permits<'_> {
        Permits([(&self.watches, 0), (&self.waiting, 0), (&self.requests, 0), (&self.latecomers, 0)])
    }
}

impl Permits<'_> {
    /// Adds the share of `request`. If that fails, the rest of its share stays in use until this is dropped.
    pub(crate) fn admit(&mut self, request: &Request) -> Result<(), Problem> {
        let is_watch = matches!(request.0, Kind::Watch { .. });
        let needs = [is_watch && request.may_wait(), request.may_wait(), !request.is_for_hold()];
        for ((slots, taken), _) in self.0.iter_mut().zip(needs).filter(|&(_, is_needed)| is_needed) {
            slots.take()?;
            *taken += 1;
        }
        Ok(())
    }

    /// Adds the share of an acquire that replaces a waiting one, which has yet to give up its own share. Returns false
    /// if that would take a connection from holders.
    pub(crate) fn admit_replacement(&mut self) -> bool {
        let [_, (waiting, places), (requests, taken), _] = &mut self.0;
        if requests.take().is_err() {
            return false;
        }
        *taken += 1;
        waiting.used.fetch_add(1, Ordering::Relaxed);
        *places += 1;
        true
    }

    /// Adds the share of an acquire that tries a free key without a waiting place, unless another one is doing so.
    pub(crate) fn admit_latecomer(&mut self) -> bool {
        let [.., (latecomers, taken)] = &mut self.0;
        let is_admitted = latecomers.take().is_ok();
        *taken += usize::from(is_admitted);
        is_admitted
    }
}

impl Drop for Permits<'_> {
    fn drop(&mut self) {
        for (slots, taken) in self.0.into_iter().filter(|&(_, taken)| taken > 0) {
            slots.used.fetch_sub(taken, Ordering::Relaxed);
        }
    }
}

impl Drop for BatchPermit<'_> {
    fn drop(&mut self) {
        for counter in self.counters {
            counter.fetch_sub(self.len, Ordering::Relaxed);
        }
    }
}

/// A counter with a limit.
pub(crate) struct Slots {
    users: &'static str,
    limit: usize,
    used: AtomicUsize,
}

impl Slots {
    fn new(users: &'static str, limit: u32) -> Self {
        Self { users, limit: limit.max(1) as usize, used: AtomicUsize::new(0) }
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    fn take(&self) -> Result<usize, Problem> {
        let Self { users, limit, used } = self;
        let increment = |used| (used < *limit).then_some(used + 1);
        used.try_update(Ordering::Relaxed, Ordering::Relaxed, increment).map_err(|_| {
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
    fn a_flood_of_batches_is_bounded_and_leaves_room_for_others() {
        let batch = |fields: &str| {
            let operation = format!(r#"{{{fields}, "request_id": "{:032x}"}}"#, 1);
            let body = format!(r#"{{"operations": [{}]}}"#, vec![operation; 128].join(","));
            Batch::parse(Operation::Batch, body.as_bytes(), || Ok([1; 16])).unwrap()
        };
        let cancels = batch(r#""op": "cancel""#);
        let renewals = batch(r#""op": "renew", "key": "k", "token": 1"#);
        let capacity = Capacity::new(10_000);
        let flooder = Share::default();
        let neighbor = Share::default();
        let fill =
            |batch, share| repeat_with(|| capacity.admit_batch(batch, share)).map_while(Result::ok).collect();
        let admitted: [Vec<_>; 3] =
            [fill(&cancels, &flooder), fill(&renewals, &flooder), fill(&cancels, &neighbor)];
        assert_eq!(admitted.each_ref().map(|permits| permits.len() * 128), [32_768, 16_384, 8192]);
        drop(admitted);
        assert_eq!(fill(&cancels, &flooder).len(), 256);
        let mut small = Capacity::new(100);
        small.fit_batches(100);
        let admitted: Vec<_> =
            repeat_with(|| small.admit_batch(&cancels, &flooder)).map_while(Result::ok).collect();
        assert_eq!(admitted.len(), 13);
    }

    #[test]
    fn acquires_without_a_waiting_place_leave_the_share_of_holders() {
        let capacity = Capacity::new(200);
        let mut permits = capacity.permits();
        assert_eq!((0..200).filter(|_| permits.admit_replacement()).count(), 190);
        assert!(permits.admit_latecomer());
        assert!(!capacity.permits().admit_latecomer());
        drop(permits);
        assert_eq!(capacity.waiting.used(), 0);
        assert!(capacity.permits().admit_latecomer());
    }

    #[test]
    fn each_kind_of_request_leaves_room_for_the_next() {
        for (connections, expected) in [(4, [1, 1, 1]), (10, [6, 2, 1]), (10_000, [6750, 2250, 500])] {
            let capacity = Capacity::new(connections);
            let admit = |operation: Operation, body: &str| {
                let (mut permits, parsed) =
                    (capacity.permits(), operation.parse(body.as_bytes(), || Ok([1; 16])).map(|it| it.0));
                permits.admit(parsed.unwrap()[0].as_ref().unwrap()).map(|()| permits)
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
