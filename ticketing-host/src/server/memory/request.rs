//! Limits large HTTP requests. Open connections can all begin one at the same moment, which their headroom does not
//! cover.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use ticketing_proto::lock::Work;

use super::{GATE, Gate, used};

/// A connection's buffers stop growing at a request of this size.
const MAX_GAP: usize = 32 << 10;

/// Counts the size of a connection's largest request, until it is dropped. Buffers that grow leave gaps of about that
/// size in the heap.
#[derive(Default, Debug)]
pub struct RequestMemory {
    gap: usize,
}

impl RequestMemory {
    /// Returns whether a large request fits. `has_priority` is for the connection of a holder or a long poller.
    #[must_use]
    pub fn is_available(has_priority: bool, has_tls: bool) -> bool {
        GATE.get().is_none_or(|gate| fits(gate, has_priority, has_tls, used()))
    }

    /// Counts a request that has reached `len` bytes.
    pub fn grow_to(&mut self, len: usize) {
        if let Some(gate) = GATE.get() {
            self.grow(gate, len);
        }
    }

    fn grow(&mut self, gate: &Gate, len: usize) {
        let growth = len.min(MAX_GAP).saturating_sub(self.gap);
        self.gap += growth;
        gate.request_gaps.fetch_add(growth, Relaxed);
    }
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        if let Some(gate) = GATE.get() {
            gate.request_gaps.fetch_sub(self.gap, Relaxed);
        }
    }
}

fn fits(gate: &Gate, has_priority: bool, has_tls: bool, used: usize) -> bool {
    let gaps = gate.request_gaps.load(Relaxed);
    // Locks and small requests cannot keep a few large batches out.
    let is_negligible = gaps < gate.budget.bytes / 64;
    // Without TLS, fewer buffers grow, so the gaps are smaller.
    let gaps = if has_tls { gaps } else { gaps / 4 };
    let mark = if has_priority { gate.budget.bytes / 10 * 9 } else { gate.connections_stop_at };
    // The gate applies an explicit limit's exemption, and logs the shortage.
    is_negligible || used + gaps < mark || gate.has_room(Work::HttpConnection, used, Instant::now)
}

#[cfg(test)]
mod tests {
    use super::super::tests::gate_of;
    use super::*;

    const BUDGET: usize = 20 << 20;
    /// 82.5%, at which new HTTP connections are refused.
    const SHORT: usize = BUDGET / 40 * 33;

    /// Begins 100 requests of the maximum size, and returns those that fit.
    fn volley(gate: &Gate, used: usize) -> Vec<RequestMemory> {
        let mut read = Vec::new();
        while read.len() < 100 && fits(gate, false, true, used) {
            let mut request = RequestMemory::default();
            request.grow(gate, MAX_GAP);
            read.push(request);
        }
        read
    }

    #[test]
    fn only_a_few_requests_fit_beyond_the_mark() {
        for (used, fitting) in [(0, 100), (SHORT, 16), (BUDGET, 10)] {
            assert_eq!(volley(&gate_of(BUDGET, &[]), used).len(), fitting);
        }
    }

    #[test]
    fn a_volley_leaves_memory_for_a_holder() {
        let gate = gate_of(BUDGET, &[]);
        let _crowd = volley(&gate, SHORT);
        assert!(fits(&gate, true, true, SHORT));
        assert!(!fits(&gate, true, true, BUDGET));
    }

    #[test]
    fn more_requests_fit_without_tls() {
        let gate = gate_of(BUDGET, &[]);
        for (requests, is_fitting) in [(63, true), (64, false)] {
            gate.request_gaps.store(requests * MAX_GAP, Relaxed);
            assert_eq!(fits(&gate, false, false, SHORT), is_fitting);
        }
    }

    #[test]
    fn a_later_request_keeps_the_larger_gap() {
        let gate = gate_of(BUDGET, &[]);
        let mut request = RequestMemory::default();
        for len in [MAX_GAP, MAX_GAP / 2, 2 * MAX_GAP] {
            request.grow(&gate, len);
            assert_eq!(gate.request_gaps.load(Relaxed), MAX_GAP);
        }
    }

    #[test]
    fn an_explicit_limit_on_http_connections_exempts_their_requests() {
        assert_eq!(volley(&gate_of(BUDGET, &[Work::HttpConnection]), BUDGET).len(), 100);
    }
}
