//! Measures time by the peers' clocks, so that this node can report a duration without trusting its own.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::Instant;

/// How long a peer's reading stays in use.
const MAX_AGE: Duration = Duration::from_secs(10);

/// A clock that advances only as far as a peer's clock and this node's have both advanced.
///
/// Each peer extends its own series of readings, so round trips cost no time, and the clock continues while any
/// peer responds.
#[derive(Default)]
pub(super) struct PeerTime {
    pub(super) has_peers: bool,
    confirmed: Duration,
    samples: BTreeMap<u64, Sample>,
}

/// A request for a peer's clock reading.
#[derive(Clone, Copy)]
pub(super) struct Query {
    pub(super) sent: Instant,
    /// The confirmed time when the request was sent.
    confirmed: Duration,
}

struct Sample {
    sent: Instant,
    reading: Duration,
    /// The time that this reading confirms.
    confirmed: Duration,
}

impl PeerTime {
    pub(super) fn start_query(&self) -> Query {
        Query { sent: Instant::now(), confirmed: self.confirmed }
    }

    pub(super) fn record(&mut self, peer: u64, query: Query, reading: Duration) {
        self.samples.retain(|_, sample| sample.sent.elapsed() <= MAX_AGE);
        // The reading is lower after a restart of the peer.
        let continued = self.samples.get(&peer).and_then(|last| {
            Some(last.confirmed + reading.checked_sub(last.reading)?.min(last.sent.elapsed()))
        });
        let confirmed = continued.unwrap_or_default().max(query.confirmed);
        self.confirmed = self.confirmed.max(confirmed);
        self.samples.insert(peer, Sample { sent: query.sent, reading, confirmed });
    }

    /// Returns whether `peer` has answered a query that was sent `within` this time.
    pub(super) fn has_reading(&self, peer: u64, within: Duration) -> bool {
        self.samples.get(&peer).is_some_and(|sample| sample.sent.elapsed() < within)
    }

    /// See [`NodeHandle::peer_time`](super::NodeHandle::peer_time).
    pub(super) fn bounds(&self) -> Option<RangeInclusive<Duration>> {
        let recent = self.samples.values().filter(|sample| sample.sent.elapsed() <= MAX_AGE);
        let latest = recent.map(|sample| sample.confirmed + sample.sent.elapsed());
        self.has_peers.then(|| self.confirmed..=latest.fold(self.confirmed, Duration::max))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Probes `peer` once per second of the local clock, with a round trip of 200 ms. Its clock reads `first`, and
    /// advances by `step` for each probe. Both are in milliseconds.
    async fn probe(time: &mut PeerTime, peer: u64, count: u64, first: u64, step: u64) {
        for number in 0..count {
            advance(Duration::from_millis(800)).await;
            let query = time.start_query();
            advance(Duration::from_millis(200)).await;
            time.record(peer, query, Duration::from_millis(first + number * step));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_slower_of_two_clocks_counts() {
        // A fast peer can add only the round trips.
        for (step, expected) in [(1000, 99_800), (500, 49_800), (3000, 119_800)] {
            let mut time = PeerTime { has_peers: true, ..PeerTime::default() };
            probe(&mut time, 1, 1, 0, step).await;
            let start = *time.bounds().unwrap().end();
            probe(&mut time, 1, 100, step, step).await;
            assert_eq!((*time.bounds().unwrap().start() - start).as_millis(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_and_silence_lose_only_their_own_time() {
        let mut time = PeerTime { has_peers: true, ..PeerTime::default() };
        probe(&mut time, 1, 11, 500_000, 1000).await;
        probe(&mut time, 1, 11, 0, 1000).await;
        advance(Duration::from_secs(100)).await;
        assert_eq!(time.bounds(), Some(Duration::from_secs(20)..=Duration::from_secs(20)));
        probe(&mut time, 2, 11, 900_000, 1000).await;
        assert_eq!(time.bounds(), Some(Duration::from_secs(30)..=Duration::from_millis(30_200)));
    }
}
