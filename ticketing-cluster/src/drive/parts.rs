//! Splits entries into proposals, and limits the bytes that are proposed but not committed.
//!
//! Raft syncs everything that it has been given at once. On a slow disk, a backlog would take longer than a
//! proposal may, and end the leader epoch. The clients would then repeat that backlog to the next epoch.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use ticketing_proto::lock::Change;
use tokio::time::Instant;

use crate::node::{MAX_ENTRY, Proposal};

/// The maximum size of one proposal in bytes. A node applies a proposal without yielding, so a larger one, as
/// when many leases expire together, would delay its messages to peers.
const PART_LEN: usize = 64 << 10;
const _: () = assert!(PART_LEN <= MAX_ENTRY);
/// The least room for which a part is proposed. Any command fits into it.
const MIN_PART_LEN: usize = 4 << 10;
/// The bytes that may always be in flight.
const MIN_BUDGET: usize = 32 << 10;
/// The most budget that outlasts a lower rate. The bandwidth may have fallen since it was measured.
const KEPT_BUDGET: usize = 256 << 10;

struct Part {
    outcome: Pin<Box<dyn Future<Output = Proposal> + Send>>,
    len: usize,
    /// Whether it completes its entry.
    is_last: bool,
    /// The progress when it was proposed.
    before: Progress,
}

#[derive(Clone, Copy)]
struct Progress {
    /// The bytes committed so far.
    committed: u64,
    /// When the last part committed, or the first was proposed after a pause.
    at: Instant,
}

pub(super) struct Parts {
    /// The rest of the newest entry.
    unproposed: Option<Bytes>,
    in_flight: VecDeque<Part>,
    in_flight_len: usize,
    budget: usize,
    /// The time in which a full budget should commit.
    span: Duration,
    progress: Progress,
}

impl Parts {
    /// `timeout` is the time that a proposal may take after the commit of its predecessor.
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            unproposed: None,
            in_flight: VecDeque::new(),
            in_flight_len: 0,
            budget: MIN_BUDGET,
            span: timeout * 3 / 4,
            progress: Progress { committed: 0, at: Instant::now() },
        }
    }

    /// Returns whether the last entry is wholly proposed, and another could start.
    pub(super) const fn wants_entry(&self) -> bool {
        self.unproposed.is_none() && self.room() >= MIN_PART_LEN
    }

    const fn room(&self) -> usize {
        self.budget.saturating_sub(self.in_flight_len)
    }

    pub(super) fn push(&mut self, entry: Vec<u8>) {
        self.unproposed = Some(entry.into());
    }

    /// Passes as much of the last entry to `propose` as the budget allows.
    pub(super) fn propose<F>(&mut self, mut propose: impl FnMut(Vec<u8>) -> F)
    where
        F: Future<Output = Proposal> + Send + 'static,
    {
        while self.room() >= MIN_PART_LEN
            && let Some(mut rest) = self.unproposed.take()
        {
            let commands = rest.split_to(part_len(&rest, self.room().min(PART_LEN)));
            if self.in_flight.is_empty() {
                self.progress.at = Instant::now();
            }
            let len = commands.len();
            let outcome = Box::pin(propose(commands.to_vec()));
            self.in_flight.push_back(Part { outcome, len, is_last: rest.is_empty(), before: self.progress });
            self.in_flight_len += len;
            self.unproposed = Some(rest).filter(|rest| !rest.is_empty());
        }
    }

    /// Waits for the oldest part's outcome, and returns it with whether the part completes its entry. Only the
    /// oldest is polled, so each part's timeout starts when its predecessor commits.
    pub(super) async fn next_outcome(&mut self) -> Option<(Proposal, bool)> {
        let outcome = (&mut self.in_flight.front_mut()?.outcome).await;
        let part = self.in_flight.pop_front()?;
        self.in_flight_len -= part.len;
        let commit_time = self.progress.at.elapsed();
        self.progress = Progress { committed: self.progress.committed + part.len as u64, at: Instant::now() };
        self.update_budget(part.before, commit_time);
        Some((outcome, part.is_last))
    }

    /// Allows what commits within the span, at the rate since `before`.
    ///
    /// A slow fsync lowers that rate too, whatever its size. The budget is therefore kept, unless the latest
    /// commit took more than half of the span.
    fn update_budget(&mut self, before: Progress, commit_time: Duration) {
        let committed = u128::from(self.progress.committed - before.committed);
        let elapsed = self.progress.at - before.at;
        let estimate = committed * self.span.as_micros() / elapsed.as_micros().max(1);
        let least = if commit_time <= self.span / 2 { self.budget.min(KEPT_BUDGET) } else { MIN_BUDGET };
        self.budget = usize::try_from(estimate).unwrap_or(usize::MAX).max(least);
    }
}

/// Returns the length of the longest run of whole commands that has at most `limit` bytes.
fn part_len(entry: &[u8], limit: usize) -> usize {
    if entry.len() <= limit {
        return entry.len();
    }
    let mut rest = entry;
    let mut len = 0;
    while Change::read(&mut rest).is_ok() && entry.len() - rest.len() <= limit {
        len = entry.len() - rest.len();
    }
    len
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use ticketing_proto::key::KeyRef;
    use ticketing_proto::limits::LeaseSecs;
    use ticketing_proto::lock::{Command, Keys};
    use tokio::time::sleep_until;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);
    const COMMAND_LEN: usize = 106;

    fn entry(commands: usize) -> Vec<u8> {
        let mut entry = Vec::new();
        let key = KeyRef::new(&[b'k'; 100]).unwrap();
        for _ in 0..commands {
            Command::Grant { keys: Keys::one(key), lease: LeaseSecs::new(9).unwrap() }.write(&mut entry);
        }
        assert_eq!(entry.len(), commands * COMMAND_LEN);
        entry
    }

    /// Commits an entry on a disk that takes `latency` and then writes at `rate`. Returns the total time, and the
    /// longest that a proposal took.
    async fn commit(entry: Vec<u8>, latency: Duration, rate: u32) -> (Duration, Duration) {
        let start = Instant::now();
        let busy_until = Cell::new(start);
        let mut longest = Duration::ZERO;
        let mut left = entry.len();
        let mut parts = Parts::new(TIMEOUT);
        parts.push(entry);
        loop {
            parts.propose(|part| {
                assert!(part.len() <= PART_LEN && part.len().is_multiple_of(COMMAND_LEN));
                left -= part.len();
                busy_until.set(
                    busy_until.get().max(Instant::now()) + Duration::from_secs(part.len() as u64) / rate,
                );
                let done = busy_until.get() + latency;
                longest = longest.max(done - Instant::now());
                async move {
                    sleep_until(done).await;
                    Proposal::Committed
                }
            });
            if parts.next_outcome().await == Some((Proposal::Committed, true)) {
                assert!(left == 0 && parts.wants_entry());
                return (start.elapsed(), longest);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_keeps_a_slow_disk_busy_but_never_times_out() {
        let (total, longest) = commit(entry(10_000), Duration::from_millis(20), 50_000).await;
        assert!(total < Duration::from_secs(22), "{total:?}");
        assert!(longest < TIMEOUT, "{longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn latency_alone_does_not_limit_a_backlog() {
        let (total, _) = commit(entry(100_000), Duration::from_millis(50), u32::MAX).await;
        assert!(total < Duration::from_millis(200), "{total:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_commit_that_nears_the_timeout_lowers_the_budget() {
        let mut parts = Parts::new(TIMEOUT);
        let mut budgets = Vec::new();
        for millis in [2, 600, 700, 1000] {
            let done = Instant::now() + Duration::from_millis(millis);
            parts.push(entry(10));
            parts.propose(|_| async move {
                sleep_until(done).await;
                Proposal::Committed
            });
            parts.next_outcome().await;
            budgets.push(parts.budget);
        }
        assert_eq!(budgets, [795_000, KEPT_BUDGET, KEPT_BUDGET, MIN_BUDGET]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_without_commands_is_proposed() {
        assert_eq!(commit(entry(0), Duration::ZERO, 1).await.0, Duration::ZERO);
    }
}
