use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::ops::RangeInclusive;

use super::*;

const SETTINGS: Settings = Settings {
    floor: 8,
    resting: 1024,
    shared_allowance: None,
    queue_delay: Duration::from_millis(250),
    is_for_holds: false,
};

/// A sender with a window, in front of a link, a disk that syncs in groups, and a delay. Times are in milliseconds.
struct Rig {
    window: Window,
    now: u64,
    random: fastrand::Rng,
    /// Requests per second.
    offered: u64,
    capacity: u64,
    sync_time: RangeInclusive<u64>,
    delay: u64,
    /// When each unsent request was offered. It is dropped after 3 s.
    unsent: VecDeque<u64>,
    /// When each request was sent, by stage.
    on_link: VecDeque<u64>,
    written: Vec<u64>,
    syncing: Vec<u64>,
    synced_at: u64,
    /// Also when each reply arrives.
    replies: VecDeque<(u64, u64)>,
}

#[derive(Default, Debug)]
struct Outcome {
    replies_per_second: u64,
    dropped: u64,
    longest_hold_back: u64,
    longest_latency: u64,
    was_overloaded: bool,
}

impl Rig {
    fn new(offered: u64, capacity: u64) -> Self {
        Self {
            window: Window::new(SETTINGS),
            now: 0,
            random: fastrand::Rng::with_seed(0),
            offered,
            capacity,
            sync_time: 2..=2,
            delay: 0,
            unsent: VecDeque::new(),
            on_link: VecDeque::new(),
            written: Vec::new(),
            syncing: Vec::new(),
            synced_at: 0,
            replies: VecDeque::new(),
        }
    }

    fn in_flight(&self) -> usize {
        self.on_link.len() + self.written.len() + self.syncing.len() + self.replies.len()
    }

    /// Returns this millisecond's share of a rate.
    const fn share(&self, per_second: u64) -> usize {
        ((self.now + 1) * per_second / 1000 - self.now * per_second / 1000) as usize
    }

    fn send(&mut self, outcome: &mut Outcome) {
        self.unsent.extend((0..self.share(self.offered)).map(|_| self.now));
        while let Some(&offered_at) = self.unsent.front() {
            if offered_at + 3000 <= self.now {
                outcome.dropped += 1;
            } else if self.in_flight() < self.window.limit() {
                outcome.longest_hold_back = outcome.longest_hold_back.max(self.now - offered_at);
                self.on_link.push_back(self.now);
            } else {
                return;
            }
            self.unsent.pop_front();
        }
    }

    fn commit(&mut self) {
        let count = self.share(self.capacity).min(self.on_link.len());
        self.written.extend(self.on_link.drain(..count));
        if self.synced_at <= self.now {
            self.replies.extend(self.syncing.drain(..).map(|sent_at| (sent_at, self.now + self.delay)));
            self.syncing = mem::take(&mut self.written);
            if !self.syncing.is_empty() {
                self.synced_at = self.now + self.random.u64(self.sync_time.clone());
            }
        }
    }

    fn run(&mut self, secs: u64) -> Outcome {
        let at = |millis| Instant::ORIGIN + Duration::from_millis(millis);
        let mut outcome = Outcome::default();
        let mut count = 0;
        for _ in 0..1000 * secs {
            self.send(&mut outcome);
            self.commit();
            while let Some(&(sent_at, _)) = self.replies.front().filter(|reply| reply.1 <= self.now) {
                let has_backlog = !self.unsent.is_empty();
                let replies =
                    Replies { sent_at: at(sent_at), count: 1, in_flight: self.in_flight(), has_backlog };
                self.window.handle_replies(at(self.now), replies);
                self.replies.pop_front();
                outcome.longest_latency = outcome.longest_latency.max(self.now - sent_at);
                count += 1;
            }
            outcome.was_overloaded |= self.window.is_overloaded();
            self.now += 1;
        }
        Outcome { replies_per_second: count / secs, ..outcome }
    }
}

/// Sync times and a delay.
type SlowPath = (RangeInclusive<u64>, u64);

const STEADY_PATHS: [SlowPath; 4] = [(250..=250, 0), (600..=600, 0), (2..=2, 300), (100..=300, 300)];
/// Its mean latency is near the target of a congestion, so it can be mistaken for one.
const ERRATIC_PATH: SlowPath = (0..=600, 0);
const SEEDS: u64 = 200;

/// Checks that a scenario always succeeds on the steady paths, and for `erratic_percent` of the seeds on the other.
fn assert_succeeds(erratic_percent: u64, scenario: impl Fn(Rig, SlowPath) -> bool) {
    let steady = STEADY_PATHS.map(|path| (path, 100));
    for (path, percent) in steady.into_iter().chain([(ERRATIC_PATH, erratic_percent)]) {
        let seeds = if path.0.start() == path.0.end() { 1 } else { SEEDS };
        let rig = |seed| Rig { random: fastrand::Rng::with_seed(seed), ..Rig::new(1000, 1_000_000) };
        let failed: Vec<u64> = (0..seeds).filter(|&seed| !scenario(rig(seed), path.clone())).collect();
        assert!(failed.len() as u64 <= seeds * (100 - percent) / 100, "{path:?} fails for seeds {failed:?}");
    }
}

#[test]
fn a_path_that_becomes_slower_is_not_overloaded() {
    for (offered, longest_hold_back) in [(30, 0), (700, 0), (1000, 600), (4000, 2500)] {
        assert_succeeds(100, |mut rig, (sync_time, delay)| {
            rig.offered = offered;
            rig.run(3);
            rig.sync_time = sync_time;
            rig.delay = delay;
            let change = rig.run(10);
            let is_served = change.longest_hold_back <= longest_hold_back && change.dropped == 0;
            is_served && !change.was_overloaded && rig.run(20).longest_hold_back == 0
        });
    }
}

#[test]
fn a_load_that_starts_on_a_slow_path_is_served() {
    assert_succeeds(94, |rig, (sync_time, delay)| {
        Rig { sync_time, delay, ..rig }.run(8).longest_hold_back <= 2000
    });
}

#[test]
fn a_surge_causes_only_a_short_queue() {
    for capacity in [600, 3000, 20_000] {
        let mut rig = Rig::new(capacity / 10, capacity);
        rig.run(3);
        rig.offered = 5 * capacity;
        let surge = rig.run(10);
        assert!(surge.was_overloaded && surge.longest_latency <= 400, "{capacity}: {surge:?}");
        assert!(surge.replies_per_second >= capacity * 98 / 100, "{capacity}: {surge:?}");
    }
}

#[test]
fn a_queue_that_grows_without_a_surge_is_bounded_and_then_drained() {
    for capacity in [2700, 1500, 600] {
        let mut rig = Rig::new(3000, 50_000);
        rig.run(3);
        rig.capacity = capacity;
        let change = rig.run(20);
        assert!(change.was_overloaded && change.longest_latency <= 3500, "{capacity}: {change:?}");
        let later = rig.run(10);
        assert!(later.longest_latency <= 400, "{capacity}: {later:?}");
        assert!(later.replies_per_second >= capacity * 98 / 100, "{capacity}: {later:?}");
    }
}

#[test]
fn an_overloaded_distant_path_is_used_fully() {
    let mut rig = Rig { delay: 300, ..Rig::new(15_000, 3000) };
    rig.run(10);
    let later = rig.run(10);
    assert!(later.replies_per_second >= 2950 && later.longest_latency <= 1000, "{later:?}");
}

#[test]
fn a_congestion_ends_when_the_path_turns_out_to_be_slow() {
    assert_succeeds(60, |rig, (sync_time, delay)| {
        let mut rig = Rig { offered: 3000, capacity: 600, ..rig };
        assert!(rig.run(10).was_overloaded);
        rig.capacity = 1_000_000;
        rig.sync_time = sync_time;
        rig.delay = delay + 20;
        rig.run(20);
        let later = rig.run(10);
        later.dropped == 0 && !later.was_overloaded
    });
}

#[test]
fn the_resting_limit_returns_after_an_overload() {
    let mut rig = Rig::new(3000, 600);
    rig.run(10);
    assert!(rig.window.limit() < 200);
    rig.offered = 10;
    rig.run(10);
    assert_eq!(rig.window.limit(), 1024);
}

#[test]
fn delayed_replies_bound_a_client_until_it_is_idle() {
    let mut rig = Rig { delay: 400, ..Rig::new(100, 1_000_000) };
    rig.window = Window::new(Settings { shared_allowance: Some(24), ..SETTINGS });
    assert!(rig.run(5).longest_hold_back <= 100);
    assert!(rig.window.limit() < 200);
    rig.offered = 0;
    rig.run(1);
    assert_eq!(rig.window.limit(), 1024);
}

#[test]
fn a_backlog_after_a_failure_keeps_the_queue_short_on_any_path() {
    for (capacity, delay, longest_latency) in [(1250, 0, 400), (1_000_000, 300, 400), (1_000_000, 1000, 1100)]
    {
        let mut rig = Rig::new(1000, 1_000_000);
        rig.run(1);
        rig.window.restart();
        rig.unsent.extend([rig.now; 1000]);
        rig.capacity = capacity;
        rig.delay = delay;
        assert!(rig.run(15).longest_latency <= longest_latency, "{capacity}, {delay}");
        assert_eq!(rig.run(5).longest_hold_back, 0, "{capacity}, {delay}");
    }
}
