//! Chooses the steps of a sequence from a seed and the state so far.

use std::time::Duration;

use fastrand::Rng;

use super::session::Session;
use super::situation::Coverage;
use super::step::{Acquire, CONNECTIONS, Keys, Name, Op, Report, RunResult, Selections, Step};
use super::trace::Call;
use crate::wire::extended::{CHECKPOINTS, EXTENSION, JOBS, SHARING};

/// A wait or lease, in seconds, that outlasts a sequence.
const LONG: u8 = 30;
/// The most holds and waiters that a sequence adds to.
const MAX_LIVE: usize = 8;
/// The most steps that are in flight together.
const MAX_PIPELINED: usize = 5;
/// How often an operation without a target is drawn again before the sequence ends.
const MAX_DRAWS: usize = 1000;
/// The number of operations of one kind among which the rarest situation is chosen.
const CANDIDATES: usize = 6;
/// The number of steps of a sequence without pauses.
const STEPS: usize = 100;
/// Likewise with checkpoints, which allow only a few sequences.
const STEPS_WITH_CHECKPOINTS: usize = 300;
/// The number of steps between the pauses of a timed sequence.
const BURST: usize = 20;
/// The number of pauses of a timed sequence.
const PAUSES: usize = 5;

/// The limits above 1 that a sequence may use together.
const LIMITS: [&[u16]; 3] = [&[2, 2, 3], &[2, 3, u16::MAX, u16::MAX], &[3, 4, 5, u16::MAX]];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Acquire,
    Release,
    Disconnect,
    Resume,
    Renew,
    Cancel,
    Withdraw,
    Query,
    Stop,
    Report,
}

/// Each kind of operation with the feature that it needs, and its weights without and with pauses.
const KINDS: [(Kind, u16, [u32; 2]); 10] = [
    (Kind::Acquire, 0, [16, 16]),
    (Kind::Release, 0, [9, 3]),
    (Kind::Disconnect, 0, [1, 1]),
    (Kind::Resume, EXTENSION, [8, 6]),
    (Kind::Renew, EXTENSION, [4, 14]),
    (Kind::Cancel, EXTENSION, [4, 2]),
    (Kind::Withdraw, EXTENSION, [4, 2]),
    (Kind::Query, SHARING, [8, 6]),
    (Kind::Stop, SHARING, [1, 1]),
    (Kind::Report, CHECKPOINTS, [60, 30]),
];

/// Generates one sequence. Its mix of operations is random too, so that some sequences build long queues and
/// others renew one hold many times.
pub(super) struct Generator {
    random: Rng,
    pub(super) selections: Selections,
    is_timed: bool,
    /// How long the last pause is, so that a lease or wait that ends late is noticed.
    tolerance: Duration,
    keys: u8,
    weights: [u32; KINDS.len()],
    /// The probabilities of a key set, of a limit above 1, and of a pipelined step.
    sets: f32,
    limits: f32,
    pipelining: f32,
    limit_choices: &'static [u16],
    length: usize,
    steps: usize,
    in_flight: usize,
    next_name: Name,
    /// The name in the latest step.
    focus: Name,
    /// The keys whose state the next steps observe.
    probes: Vec<u8>,
}

impl Generator {
    pub(super) fn new(seed: u64, features: u16, is_timed: bool, tolerance: Duration) -> Self {
        let mut random = Rng::with_seed(seed);
        let has_checkpoints = features & CHECKPOINTS != 0;
        let weights = KINDS.map(|(kind, feature, weights)| {
            let is_essential = matches!(kind, Kind::Acquire | Kind::Release | Kind::Report);
            let factor = pick(&mut random, if is_essential { &[2, 3] } else { &[0, 1, 2, 2, 5] });
            weights[usize::from(is_timed)] * factor * u32::from(features & feature == feature)
        });
        let limits = if has_checkpoints { 0.1 } else { pick(&mut random, &[0.3, 0.7, 1.0]) };
        // The holds of a simpler connection would leave few that are shared, or that can report.
        let third = if has_checkpoints || (limits == 1.0 && features & SHARING != 0) {
            features
        } else {
            pick(&mut random, &[0, EXTENSION, features])
        };
        Self {
            selections: [features, features, features & third],
            is_timed,
            tolerance,
            keys: if has_checkpoints { 2 } else { random.u8(1..Keys::MAX) + u8::from(is_timed) },
            weights,
            sets: if has_checkpoints { 0.1 } else { pick(&mut random, &[0.0, 0.2, 0.5]) },
            limits,
            limit_choices: pick(&mut random, &LIMITS),
            pipelining: pick(&mut random, &[0.0, 0.3, 0.7]),
            length: match is_timed {
                true => BURST * (PAUSES + 1),
                false if has_checkpoints => STEPS_WITH_CHECKPOINTS,
                false => STEPS,
            },
            steps: 0,
            in_flight: 0,
            next_name: 1,
            focus: 0,
            probes: Vec::new(),
            random,
        }
    }

    pub(super) fn next(&mut self, session: &Session, coverage: &mut Coverage) -> Option<Step> {
        self.steps += 1;
        if self.steps >= self.length {
            return None;
        }
        if self.is_timed && self.steps.is_multiple_of(BURST) {
            return Some(self.pause());
        }
        if let Some(key) = self.probes.pop() {
            return Some(self.probe(key));
        }
        let (connection, op) = (0..MAX_DRAWS).find_map(|_| {
            let (kind, feature) = self.kind();
            let candidates: Vec<_> =
                (0..CANDIDATES).filter_map(|_| self.operation(session, kind, feature)).collect();
            coverage.choose(session, &candidates)
        })?;
        self.focus = op.names().next().unwrap_or(self.focus);
        let is_pipelined = self.in_flight + 1 < MAX_PIPELINED && self.chance(self.pipelining);
        self.in_flight = if is_pipelined { self.in_flight + 1 } else { 0 };
        Some(Step::Send { connection, op, is_pipelined })
    }

    fn pause(&mut self) -> Step {
        // Without a probe, the next operation may be the first to touch an expired hold.
        self.probes = (0..self.keys).filter(|_| self.random.bool()).collect();
        Step::Pause(match self.steps == BURST * PAUSES {
            true => self.tolerance.min(Duration::from_secs(3)) + Duration::from_millis(1200),
            false => Duration::from_millis(pick(&mut self.random, &[400, 700, 1100, 1100, 1400])),
        })
    }

    fn probe(&mut self, key: u8) -> Step {
        let op = match self.selections[0] & SHARING {
            0 => Op::Acquire(Acquire { keys: Keys::one(key), wait: 0, ..self.acquire(0) }),
            _ => Op::Query { key, wait: 0, version: None },
        };
        Step::Send { connection: 0, op, is_pipelined: false }
    }

    /// Chooses an operation and its connection, or returns `None` if it finds no target.
    fn operation(&mut self, session: &Session, kind: Kind, feature: u16) -> Option<(usize, Op)> {
        let mut connection = self.connection(feature);
        let state = &session.state;
        let holds: Vec<_> = state.holds.iter().map(|hold| hold.call).collect();
        let live: Vec<_> = state.live_calls().collect();
        let op = match kind {
            Kind::Acquire if live.len() >= MAX_LIVE => return None,
            Kind::Acquire => Op::Acquire(self.acquire(connection)),
            Kind::Release => {
                let held = self.target(session, &holds, |call| call.grant().is_some())?;
                Op::Release { grant: held.name, key: self.key_of(&held) }
            }
            Kind::Disconnect => Op::Disconnect,
            Kind::Resume => {
                let earlier = self.target(session, &live, Call::is_extended)?;
                let copy = self.copy(earlier);
                if copy.limit > 1 {
                    connection = self.connection(SHARING);
                }
                Op::Acquire(copy)
            }
            Kind::Renew => {
                let held = self.target(session, &holds, |call| call.grant().is_some())?;
                let name = self.mostly(held.name, session, &live);
                Op::Renew { name, grant: held.name, key: self.key_of(&held), lease: self.lease(true) }
            }
            // A cancel may overtake its acquire.
            Kind::Cancel if self.chance(0.05) => Op::Cancel { name: self.next_name },
            Kind::Cancel => Op::Cancel { name: self.target(session, &live, Call::is_extended)?.name },
            Kind::Withdraw => {
                let name = self.target(session, &live, Call::is_extended)?.name;
                let latest = session.copies(name).next().map(|call| &session.trace.calls[call])?;
                let grant = self.mostly(name, session, &holds);
                connection = self.mostly_connection_of(latest, session, feature);
                Op::Withdraw {
                    name,
                    copy: usize::from(self.chance(0.2)),
                    grant: session.token_of(grant).map(|_| grant),
                }
            }
            Kind::Query => {
                let version =
                    pick(&mut self.random, &[None, Some(0), Some(0), Some(0), Some(1), Some(usize::MAX)]);
                Op::Query { key: self.key(), wait: self.wait(), version }
            }
            Kind::Stop => {
                let key = self.key();
                let watch = session.trace.calls.iter().rfind(|call| call.watched_key() == Some(key))?;
                connection = self.mostly_connection_of(watch, session, feature);
                Op::Stop { key }
            }
            Kind::Report => {
                let has_checkpoint =
                    |call: &Call| call.grant().is_some() && call.op.keys().is_some_and(|it| it.contains(0));
                let held = self.target(session, &holds, has_checkpoint)?;
                // Only a live, exclusive hold can change the checkpoint.
                let is_live = holds.iter().any(|&call| session.trace.calls[call].op.names().eq([held.name]));
                if (!is_live || held.limit > 1 || held.keys.is_set()) && self.chance(0.98) {
                    return None;
                }
                let name = self.mostly(held.name, session, &live);
                Op::Report { name, grant: held.name, key: 0, report: self.report(state.record.number) }
            }
        };
        Some((connection, op))
    }

    fn kind(&mut self) -> (Kind, u16) {
        let mut rest = self.random.u32(..self.weights.iter().sum::<u32>());
        for ((kind, feature, _), weight) in KINDS.into_iter().zip(self.weights) {
            if rest < weight {
                return (kind, feature);
            }
            rest -= weight;
        }
        unreachable!("the number is below the sum of the weights")
    }

    fn connection(&mut self, feature: u16) -> usize {
        let connection = self.random.usize(..CONNECTIONS);
        if self.selections[connection] & feature == feature { connection } else { 0 }
    }

    fn mostly_connection_of(&mut self, call: &Call, session: &Session, feature: u16) -> usize {
        let own = session.slot_of(call).filter(|_| self.chance(0.8));
        own.unwrap_or_else(|| self.connection(feature))
    }

    /// Chooses an acquire: that of the latest step, one of the `preferred` calls, or an old one.
    fn target(
        &mut self,
        session: &Session,
        preferred: &[usize],
        is_eligible: fn(&Call) -> bool,
    ) -> Option<Acquire> {
        let calls = &session.trace.calls;
        let candidates = match self.random.u8(..12) {
            0..3 => session.copies(self.focus).collect(),
            3..8 => preferred.to_vec(),
            8 => (calls.len().saturating_sub(12)..calls.len()).collect(),
            9 | 10 => (0..calls.len()).rev().filter(|&call| calls[call].grant().is_some()).take(5).collect(),
            _ => (0..calls.len()).collect(),
        };
        let eligible = candidates.into_iter().map(|call| &calls[call]).filter(|call| is_eligible(call));
        self.random.choice(eligible.filter_map(Call::acquire).collect::<Vec<_>>()).copied()
    }

    /// Returns `name`, or sometimes the name of another acquire.
    fn mostly(&mut self, name: Name, session: &Session, preferred: &[usize]) -> Name {
        let other = self.chance(0.1).then(|| self.target(session, preferred, |_| true));
        other.flatten().map_or(name, |other| other.name)
    }

    fn acquire(&mut self, connection: usize) -> Acquire {
        let features = self.selections[connection];
        let mut keys = Keys::one(self.key());
        let mut limit = 1;
        if features != 0 && self.chance(self.sets) {
            keys.0 |= self.random.u8(1..1 << self.keys);
        } else if features & SHARING != 0 && self.chance(self.limits) {
            limit = pick(&mut self.random, self.limit_choices);
        }
        self.next_name += 1;
        Acquire {
            name: self.next_name - 1,
            keys,
            limit,
            // A later copy may overtake the first.
            attempt: pick(&mut self.random, &[0, 0, 0, 0, 0, 1, 2, u16::MAX]),
            wait: self.wait(),
            lease: self.lease(features != 0),
            has_position: false,
        }
    }

    fn copy(&mut self, earlier: Acquire) -> Acquire {
        let attempt = match self.random.u8(..8) {
            _ if earlier.attempt == u16::MAX => u16::MAX,
            0 => earlier.attempt,
            1 | 2 => earlier.attempt.saturating_sub(1),
            _ => earlier.attempt + 1,
        };
        let wait = self.wait();
        let copy = Acquire { attempt, wait, lease: self.lease(true), has_position: false, ..earlier };
        match self.random.u8(..16) {
            0 => Acquire { keys: Keys::one(self.key()), ..copy },
            1 if earlier.limit > 1 => Acquire { limit: earlier.limit / 2, ..copy },
            _ => Acquire { has_position: wait > 0 && self.chance(0.6), ..copy },
        }
    }

    fn report(&mut self, stored: u64) -> Report {
        let results = [None, Some(RunResult::Success), Some(RunResult::Start), Some(RunResult::Failure)];
        let result = pick(&mut self.random, &results).filter(|_| self.selections[0] & JOBS != 0);
        let time = self.random.u64(1 << 30..1 << 31);
        Report {
            result,
            number: pick(
                &mut self.random,
                &[0, stored.saturating_sub(1), stored, stored, stored + 1, stored + 1, stored + 2],
            ),
            time,
            due: if result.is_some() && self.random.bool() { time + (1 << 32) } else { 0 },
        }
    }

    fn key(&mut self) -> u8 {
        self.random.u8(..self.keys)
    }

    /// Returns one of the keys of an acquire, or sometimes any key.
    fn key_of(&mut self, acquire: &Acquire) -> u8 {
        let own = self.random.choice(acquire.keys.iter().collect::<Vec<_>>());
        own.filter(|_| self.chance(0.9)).unwrap_or_else(|| self.key())
    }

    fn wait(&mut self) -> u8 {
        pick(&mut self.random, if self.is_timed { &[0, 0, 1, 2, LONG] } else { &[0, LONG, LONG] })
    }

    fn lease(&mut self, may_be_invalid: bool) -> u8 {
        match may_be_invalid && self.chance(0.03) {
            true => pick(&mut self.random, &[0, 251]),
            false => {
                pick(&mut self.random, if self.is_timed { &[1, 1, 1, 1, 2, 2, 3, LONG] } else { &[LONG] })
            }
        }
    }

    fn chance(&mut self, probability: f32) -> bool {
        self.random.f32() < probability
    }
}

fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}
