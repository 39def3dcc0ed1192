//! Generates a plan from a seed.

use std::time::Duration;

use ticketing_proto::limits::Limits;
use ticketing_test_support::random::Random;

use super::clock::Time;
use super::plan::{
    AcquirePlan, Action, ClientSetting, Ending, Fault, IDEAL, Impostor, MIN_CLIENTS, MIN_FAULTS,
    MIN_OPERATIONS, Network, Plan, SetEnding, SetPlan, Setting,
};

const GRID: Duration = Duration::from_millis(500);

/// The parameters that distinguish one seed's workload from another's.
pub(super) struct Generator {
    seed: u64,
    random: Random,
    clients: usize,
    keys: u64,
    end: Time,
    /// Whether times are rounded to multiples of `GRID`, which makes many events simultaneous.
    is_on_grid: bool,
    longest_wait: u64,
    longest_lease: u64,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::stream(seed, 0);
        let clients = random.between(MIN_CLIENTS as u64, 26) as usize;
        let is_on_grid = random.chance(20);
        let span = random.pick(&[8_000, 20_000, 45_000]);
        Self {
            seed,
            clients,
            keys: random.between(2, 12),
            end: Duration::from_millis(random.between(span / 2, span)),
            is_on_grid,
            longest_wait: random.pick(&[2, 6, 15]),
            longest_lease: random.pick(&[2, 5, 12, 30]),
            random,
        }
    }

    pub(super) fn plan(mut self) -> Plan {
        let setting = self.setting();
        let acquires = self.random.between(MIN_OPERATIONS as u64, 260);
        let faults = self.random.between(MIN_FAULTS as u64 + 4, 30);
        let mut actions = Vec::new();
        for _ in 0..acquires {
            let acquire = self.acquire();
            actions.push((self.moment(), Action::Acquire(acquire)));
        }
        for _ in 0..self.random.between(1, 4) {
            let (client, back_after) = (self.client(), self.millis(1, 3000));
            let action = if self.random.chance(50) {
                Action::Close { client, back_after }
            } else {
                Action::Crash { client, back_after }
            };
            actions.push((self.moment(), action));
        }
        for _ in 0..faults {
            let fault = self.fault();
            actions.push((self.moment(), Action::Fault(fault)));
        }
        // Multi-key acquires use a separate random stream, so they do not affect the rest of the plan.
        self.random = Random::stream(self.seed, 3);
        if self.random.chance(50) {
            for _ in 0..self.random.between(10, 60) {
                let set = self.set();
                actions.push((self.moment(), Action::Set(set)));
            }
        }
        actions.sort_by_key(|&(at, _)| at);
        Plan { seed: self.seed, setting, actions }
    }

    fn setting(&mut self) -> Setting {
        let is_on_grid = self.is_on_grid;
        let network = if is_on_grid && self.random.chance(50) {
            IDEAL
        } else {
            Network {
                delay: self.millis(0, 60),
                capacity: self.random.pick(&[40, 300, 4096, 1 << 16]),
                splits: self.random.pick(&[0, 10, 60]),
            }
        };
        let clients = (0..self.clients).map(|_| self.client_setting(is_on_grid)).collect();
        let server_ppm = if is_on_grid { 0 } else { self.random.between(0, 998) as i64 - 499 };
        Setting { clients, limits: self.limits(), network, server_ppm, end: self.end }
    }

    fn client_setting(&mut self, is_on_grid: bool) -> ClientSetting {
        let random = &mut self.random;
        ClientSetting {
            ppm: if is_on_grid { 0 } else { random.between(0, 998) as i64 - 499 },
            origin: Duration::from_secs(random.below(1_000_000)),
            max_in_flight: if random.chance(15) { random.between(1, 4) as usize } else { 1024 },
            first_owner: if random.chance(2) { u64::MAX - random.below(8) } else { 1 },
            knows_secret: !random.chance(2),
        }
    }

    fn limits(&mut self) -> Limits {
        let random = &mut self.random;
        let all = Limits::default();
        match random.below(5) {
            0 => Limits { keys: random.between(1, 12) as u32, ..all },
            1 => Limits { waiters: random.between(2, 20) as u32, ..all },
            2 => Limits { acquires: random.between(3, 30) as u32, ..all },
            3 => Limits {
                waiters_per_key: random.between(1, 6) as u32,
                acquires_per_connection: random.between(2, 8) as u32,
                ..all
            },
            _ => all,
        }
    }

    fn moment(&mut self) -> Time {
        let nanos = self.random.below(self.end.as_nanos() as u64);
        self.aligned(Duration::from_nanos(nanos))
    }

    fn millis(&mut self, least: u64, most: u64) -> Duration {
        let span = Duration::from_millis(self.random.between(least, most));
        let nanos = Duration::from_nanos(self.random.below(1_000_000));
        self.aligned(span + nanos)
    }

    fn aligned(&self, span: Duration) -> Duration {
        if !self.is_on_grid {
            return span;
        }
        let grid = GRID.as_nanos();
        Duration::from_nanos((span.as_nanos() / grid * grid) as u64)
    }

    fn client(&mut self) -> usize {
        self.random.below(self.clients as u64) as usize
    }

    fn acquire(&mut self) -> AcquirePlan {
        let wait = match self.random.below(10) {
            0..=1 => Duration::ZERO,
            2..=4 => Duration::from_secs(self.random.between(1, self.longest_wait)),
            _ => self.millis(0, self.longest_wait * 1000),
        };
        let lease = Duration::from_secs(self.random.between(1, self.longest_lease));
        // Half of the acquires use the first two keys, to create contention.
        let among = if self.random.chance(50) { self.keys.min(2) } else { self.keys };
        let budget_of_lease = self.random.pick(&[0, 0, 30, 70]);
        let acquire = AcquirePlan {
            client: self.client(),
            key: format!("key-{}", self.random.below(among)),
            wait,
            lease,
            budget: lease * budget_of_lease / 100,
            grace: Duration::from_secs(self.random.pick(&[0, 0, 2, 5])),
            is_try: self.random.chance(15),
            claims_after: if self.random.chance(85) { Duration::ZERO } else { self.millis(0, 4000) },
            cancels_after: self.random.chance(15).then(|| self.millis(0, self.longest_wait * 700)),
            extended: None,
            works_for: self.millis(0, 1500),
            ending: match self.random.below(100) {
                0..60 => Ending::Release,
                60..66 => Ending::ReleaseTwice,
                66..74 => Ending::ReleaseAndForget,
                74..86 => Ending::Drop,
                86..93 => Ending::Overstay,
                _ => Ending::Leak,
            },
        };
        self.maybe_invalidate(acquire)
    }

    fn set(&mut self) -> SetPlan {
        let mut keys: Vec<u64> =
            (0..self.random.between(2, 5)).map(|_| self.random.below(self.keys)).collect();
        // Every set includes the two most contended keys.
        keys.extend([0, 1]);
        keys.sort_unstable();
        keys.dedup();
        let mut keys: Vec<_> = keys.iter().map(|key| format!("key-{key}").into()).collect();
        keys.sort();
        SetPlan {
            keys,
            wait: if self.random.chance(20) { 0 } else { self.random.between(1, self.longest_wait) as u8 },
            lease: self.random.between(1, self.longest_lease) as u8,
            leaves_after: self.random.chance(15).then(|| self.millis(0, 1000 * self.longest_wait)),
            works_for: self.millis(0, 1000),
            ending: match self.random.below(10) {
                0..7 => SetEnding::Release,
                7..9 => SetEnding::ReleaseInParts,
                _ => SetEnding::Leak,
            },
        }
    }

    /// Makes a small fraction of the acquires invalid.
    fn maybe_invalidate(&mut self, acquire: AcquirePlan) -> AcquirePlan {
        match self.random.below(200) {
            0 => AcquirePlan { key: "a key".into(), ..acquire },
            1 => AcquirePlan { wait: Duration::from_secs(256), ..acquire },
            2 => AcquirePlan { budget: acquire.lease + Duration::from_secs(1), ..acquire },
            _ => acquire,
        }
    }

    fn fault(&mut self) -> Fault {
        let (client, link, is_up) = (self.client(), self.random.next(), self.random.chance(50));
        match self.random.below(100) {
            0..6 => Fault::Stall { client, link, is_up, span: self.millis(10, 8000) },
            6..10 => Fault::HalfDead { client, link, span: self.millis(1000, 16_000) },
            10..15 => Fault::Slow { client, delay: self.millis(100, 2500), span: self.millis(500, 8000) },
            15..21 => Fault::Narrow { client, link, capacity: self.random.between(1, 40) as usize },
            21..29 => Fault::Cut { client, link },
            29..36 => Fault::ResetAfterData { client, link },
            36..42 => Fault::HalfOpen { client, link, is_server_first: is_up, span: self.millis(10, 4000) },
            42..48 => Fault::HalfClose { client, link, is_up },
            48..55 => Fault::FailWrite { client, link, arrives: is_up, is_lost: self.random.chance(50) },
            55..63 => Fault::Pause { client, span: self.millis(100, self.longest_lease * 1500) },
            63..67 => Fault::Suspend { client, span: self.millis(100, self.longest_lease * 1500) },
            67..73 => Fault::StopReading { client, span: self.millis(500, 14_000) },
            73..77 => Fault::KillServer { down: self.millis(0, 2500), loses_data: is_up },
            77..81 => Fault::ShutServerDown { down: self.millis(0, 1500) },
            81..85 => Fault::PauseServer { span: self.millis(50, 6000) },
            85..88 => Fault::SuspendServer { span: self.millis(50, 6000) },
            88..90 => Fault::Refuse { span: self.millis(500, 5000) },
            90..93 => Fault::Hang { client, span: self.millis(500, 12_000) },
            _ => {
                let kinds =
                    [Impostor::Silent, Impostor::WrongProtocol, Impostor::Refuser, Impostor::Rejecter];
                let kind = self.random.pick(&kinds);
                Fault::Impostor { client, kind, span: self.millis(2000, 12_000) }
            }
        }
    }
}
