//! Limits large HTTP requests. Open connections can all begin one at the same moment, which their headroom does not
//! cover.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use ticketing_proto::lock::Work;

use super::{GATE, Gate, used};

/// A connection's buffers stop growing at a request of this size.
const MAX_GAP: usize = 32 << 10;
/// The budget for each request that is read although it does not fit, because it may be a renewal.
const BUDGET_PER_SURPLUS: usize = 2 << 20;

/// Counts the size of a connection's largest request, until it is dropped. Buffers that grow leave gaps of about that
/// size in the heap.
#[derive(Default, Debug)]
pub struct RequestMemory {
    gap: usize,
    is_surplus: bool,
}

impl RequestMemory {
    /// Counts a request that has reached `len` bytes, and returns whether to continue reading it.
    /// `has_priority` is for the connection of a holder or a long poller.
    #[must_use]
    pub fn grow_to(&mut self, len: usize, has_priority: bool) -> bool {
        GATE.get().is_none_or(|gate| self.grow(gate, len, has_priority, used()))
    }

    /// Returns whether the request does not fit. It must not wait, and its connection must close after the response.
    #[must_use]
    pub const fn is_surplus(&self) -> bool {
        self.is_surplus
    }

    fn grow(&mut self, gate: &Gate, len: usize, has_priority: bool, used: usize) -> bool {
        let growth = len.min(MAX_GAP).saturating_sub(self.gap);
        self.gap += growth;
        gate.request_gaps.fetch_add(growth, Relaxed);
        if self.is_surplus || fits(gate, has_priority, used) {
            return true;
        }
        let limit = gate.budget.bytes.div_ceil(BUDGET_PER_SURPLUS);
        let increment = |count| (count < limit).then_some(count + 1);
        self.is_surplus = gate.surplus_requests.fetch_update(Relaxed, Relaxed, increment).is_ok();
        self.is_surplus
    }

    fn release(&self, gate: &Gate) {
        gate.request_gaps.fetch_sub(self.gap, Relaxed);
        gate.surplus_requests.fetch_sub(usize::from(self.is_surplus), Relaxed);
    }
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        if let Some(gate) = GATE.get() {
            self.release(gate);
        }
    }
}

fn fits(gate: &Gate, has_priority: bool, used: usize) -> bool {
    let gaps = gate.request_gaps.load(Relaxed);
    // Locks and small requests cannot keep a few large batches out.
    let is_negligible = gaps <= gate.budget.bytes / 64;
    let mark = if has_priority { gate.budget.bytes / 10 * 9 } else { gate.connections_stop_at };
    // The gate applies an explicit limit's exemption, and logs the shortage.
    is_negligible || used + gaps <= mark || gate.has_room(Work::HttpConnection, used, Instant::now)
}

#[cfg(test)]
mod tests {
    use super::super::tests::gate_of;
    use super::*;

    const BUDGET: usize = 20 << 20;
    /// 82.5%, at which new HTTP connections are refused.
    const SHORT: usize = BUDGET / 40 * 33;

    /// Begins 100 requests of the maximum size, and returns those that are read.
    fn volley(gate: &Gate, used: usize) -> Vec<RequestMemory> {
        let mut read = Vec::new();
        for _ in 0..100 {
            let mut request = RequestMemory::default();
            if request.grow(gate, MAX_GAP, false, used) {
                read.push(request);
            } else {
                request.release(gate);
            }
        }
        read
    }

    #[test]
    fn only_a_few_requests_are_read_beyond_the_mark() {
        for (used, fitting, surplus) in [(0, 100, 0), (SHORT, 16, 10), (BUDGET, 10, 10)] {
            let read = volley(&gate_of(BUDGET, &[]), used);
            assert_eq!(read.iter().filter(|request| request.is_surplus()).count(), surplus);
            assert_eq!(read.len(), fitting + surplus);
        }
    }

    #[test]
    fn a_finished_surplus_request_makes_way_for_another() {
        let gate = gate_of(BUDGET, &[]);
        volley(&gate, BUDGET).pop().unwrap().release(&gate);
        assert_eq!(volley(&gate, BUDGET).len(), 1);
    }

    #[test]
    fn a_volley_leaves_memory_for_a_holder() {
        let gate = gate_of(BUDGET, &[]);
        let _crowd = volley(&gate, SHORT);
        let mut holder = RequestMemory::default();
        assert!(holder.grow(&gate, MAX_GAP, true, SHORT));
        assert!(!holder.is_surplus());
    }

    #[test]
    fn a_later_request_is_checked_too_and_keeps_the_larger_gap() {
        let gate = gate_of(BUDGET, &[]);
        let mut pool = volley(&gate, 0);
        pool.retain_mut(|request| request.grow(&gate, MAX_GAP / 2, true, BUDGET));
        assert_eq!(pool.len(), 10);
        assert_eq!(gate.request_gaps.load(Relaxed), 100 * MAX_GAP);
    }

    #[test]
    fn an_explicit_limit_on_http_connections_exempts_their_requests() {
        assert_eq!(volley(&gate_of(BUDGET, &[Work::HttpConnection]), BUDGET).len(), 100);
    }
}
