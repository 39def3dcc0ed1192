//! Decides which hold ages reported by peers a node accepts (`CL-7`).
//!
//! A clock that jumps or runs fast overstates ages, which would end leases early. A node therefore accepts an
//! age only from the leader, whose clock times the leases anyway, or as far as two members agree on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::ages::{AgeReport, Ages};

/// The ages that a node relies on, and the reports that it has received.
#[derive(Debug)]
pub(crate) struct AgeExchange {
    /// Copy-on-write, so that a long inspection does not block the exchange.
    trusted: Arc<Ages>,
    /// The latest report of each member.
    reports: BTreeMap<u64, Ages>,
    /// The number of possible clock jumps that were discounted. The peers' reports can restore that time.
    pub(crate) discounts: u64,
}

impl AgeExchange {
    pub(super) fn new(trusted: Ages) -> Self {
        Self { trusted: Arc::new(trusted), reports: BTreeMap::new(), discounts: 0 }
    }

    pub(crate) const fn trusted(&self) -> &Arc<Ages> {
        &self.trusted
    }

    /// Records that the tokens up to `last_given` have been granted.
    pub(super) fn mark(&mut self, last_given: u64) {
        Arc::make_mut(&mut self.trusted).mark(last_given);
    }

    /// Stores a member's report, and accepts what another member's report confirms. The report may cover
    /// grants that this node has not applied yet.
    pub(crate) fn receive(&mut self, member: u64, report: &AgeReport) {
        let reported = Ages::from_report(report);
        self.forget(member);
        for other in self.reports.values() {
            Arc::make_mut(&mut self.trusted).keep_greater(&reported.lesser(other));
        }
        self.reports.insert(member, reported);
    }

    /// Accepts the stored report of `leader`, which must have been the leader after it sent the report.
    pub(crate) fn trust(&mut self, leader: u64) {
        if let Some(reported) = self.reports.get(&leader) {
            Arc::make_mut(&mut self.trusted).keep_greater(reported);
        }
    }

    /// Drops a member's report. Once the member is gone, its report could confirm a later error of another clock,
    /// or of the same clock in a replacement node.
    pub(crate) fn forget(&mut self, member: u64) {
        self.reports.remove(&member);
    }

    /// Lowers all ages by `span`, which this node's clock has counted in error.
    pub(crate) fn discount(&mut self, span: Duration) {
        Arc::make_mut(&mut self.trusted).discount(span);
        self.reports.clear();
    }

    /// Like [`discount`](Self::discount), for a span that may also have been a real pause.
    pub(crate) fn discount_jump(&mut self, span: Duration) {
        self.discount(span);
        self.discounts += 1;
    }
}

#[cfg(test)]
mod tests {
    use ticketing_proto::id::Token;
    use tokio::time::{Instant, advance};

    use super::*;

    /// Returns the ages of tokens 10, 20 and 30 in seconds.
    fn ages(exchange: &AgeExchange) -> [u64; 3] {
        [10, 20, 30].map(|token| exchange.trusted.age(Token::new(token).unwrap(), Instant::now()).as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn an_age_needs_two_members_or_the_leader() {
        advance(Duration::from_secs(1000)).await;
        let mut exchange = AgeExchange::new(Ages::starting_with(30));
        for _ in 0..2 {
            exchange.receive(4, &AgeReport(vec![(15, 109_000), (30, 105_000)]));
            assert_eq!(ages(&exchange), [0, 0, 0]);
        }
        exchange.receive(2, &AgeReport(vec![(10, 9000), (20, 7000)]));
        assert_eq!(ages(&exchange), [9, 7, 0]);
        exchange.trust(4);
        assert_eq!(ages(&exchange), [109, 105, 105]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_former_member_confirms_nothing() {
        advance(Duration::from_secs(1000)).await;
        let (mut exchange, report) = (AgeExchange::new(Ages::default()), AgeReport(vec![(30, 100_000)]));
        exchange.receive(3, &report);
        exchange.forget(3);
        exchange.receive(4, &report);
        assert_eq!(ages(&exchange), [0, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_local_jump_inflates_neither_ages_nor_stored_reports() {
        let mut exchange = AgeExchange::new(Ages::starting_with(10));
        advance(Duration::from_secs(5)).await;
        exchange.receive(2, &AgeReport(vec![(20, 3000)]));
        advance(Duration::from_secs(100)).await;
        exchange.mark(30);
        exchange.discount(Duration::from_secs(100));
        exchange.receive(4, &AgeReport(vec![(20, 50_000)]));
        advance(Duration::from_secs(1)).await;
        assert_eq!(ages(&exchange), [6, 1, 1]);
    }
}
