//! Random requests, slow and failed writes, crashes and shutdowns.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use ticketing_proto::limits::Limits;
use ticketing_test_support::messages::{acquire_with, advance, release, renew, replies};
use ticketing_test_support::storage::{Outcome, Storage, Writes};

use super::lease;
use crate::server::rig::{Id, Rig, START, config, millis, secs, token};

const KEYS: [&str; 2] = ["a", "b"];
/// The lease that [`renew`] requests.
const RENEWAL: Duration = secs(30);

#[derive(Clone, Copy, Debug)]
enum Step {
    Acquire {
        key: usize,
        lease: u8,
    },
    Renew {
        key: usize,
    },
    Release {
        key: usize,
    },
    Advance {
        key: usize,
        is_read: bool,
    },
    Wait(Duration),
    Quarantine(Duration),
    /// Extends the token range this far beyond the highest token.
    ExtendTokens(u64),
    /// Ends a write in flight, and starts the next ones.
    Write {
        is_newest: bool,
        outcome: Outcome,
    },
    /// The last writes may reach the disk without being reported.
    Restart {
        is_clean: bool,
        outcome: Outcome,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..KEYS.len();
    let outcome = |durable| prop_oneof![durable => Just(Outcome::Durable), 1 => Just(Outcome::Failed), 1 => Just(Outcome::FailedButStored)];
    prop_oneof![
        8 => (key(), 1..60_u8).prop_map(|(key, lease)| Step::Acquire { key, lease }),
        2 => key().prop_map(|key| Step::Renew { key }),
        1 => key().prop_map(|key| Step::Release { key }),
        4 => (key(), any::<bool>()).prop_map(|(key, is_read)| Step::Advance { key, is_read }),
        4 => prop_oneof![4 => 0..3_000_u64, 3 => 0..40_000_u64, 1 => Just(650_000)].prop_map(|span| Step::Wait(millis(span))),
        1 => (0..3_000_u64).prop_map(|span| Step::Quarantine(millis(span))),
        2 => prop_oneof![1..10_u64, Just(1 << 40)].prop_map(Step::ExtendTokens),
        12 => (any::<bool>(), outcome(4)).prop_map(|(is_newest, outcome)| Step::Write { is_newest, outcome }),
        2 => (any::<bool>(), outcome(1)).prop_map(|(is_clean, outcome)| Step::Restart { is_clean, outcome }),
    ]
}

/// What clients were told about a key.
#[derive(Clone, Copy, Default)]
struct Known {
    request: u64,
    token: u64,
    held_until: Duration,
    checkpoint: u64,
}

struct World {
    rig: Rig,
    connection: Id,
    storage: Storage,
    writes: Writes,
    /// The time since the first start.
    now: Duration,
    /// The key of each request, and the end of the lease that it asks for.
    requests: BTreeMap<u64, (usize, Duration)>,
    known: [Known; KEYS.len()],
    /// The highest token of this run and of the earlier ones.
    highest: u64,
    highest_before: u64,
}

fn start(storage: &mut Storage) -> (Rig, Id) {
    let mut config = config("", Limits::default());
    let stored = storage.open(&mut config);
    let mut rig = Rig::with(config);
    rig.change(|hub| hub.restore(START, stored)).unwrap();
    rig.change(|hub| hub.offer_extension(true));
    let connection = rig.login_checkpoints();
    (rig, connection)
}

impl World {
    fn new(mut storage: Storage) -> Self {
        let (rig, connection) = start(&mut storage);
        Self {
            rig,
            connection,
            storage,
            writes: Writes::default(),
            now: Duration::ZERO,
            requests: BTreeMap::new(),
            known: Default::default(),
            highest: 0,
            highest_before: 0,
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Acquire { key, lease: span } => self.request(key, secs(span.into()), |id, _| {
                acquire_with(id, id, KEYS[key], |copy| {
                    copy.wait = 0;
                    copy.lease = lease(span);
                })
            }),
            Step::Renew { key } => {
                self.request(key, RENEWAL, |id, it| renew(id, it.request, it.token, KEYS[key]));
            }
            Step::Release { key } => {
                self.known[key].held_until = Duration::ZERO;
                self.request(key, Duration::ZERO, |id, it| release(id, it.token, KEYS[key]));
            }
            Step::Advance { key, is_read } => self.request(key, Duration::ZERO, |id, it| {
                advance(id, it.request, it.token, KEYS[key], if is_read { 0 } else { id })
            }),
            Step::Wait(span) => {
                self.rig.advance(span);
                self.now += span;
            }
            Step::Quarantine(span) => {
                let now = self.rig.now;
                self.rig.change(|hub| hub.quarantine(now, now + span));
            }
            Step::ExtendTokens(count) => {
                let last = token(self.highest + count);
                self.storage.reserve_up_to(last);
                self.rig.change(|hub| hub.extend_tokens(last));
            }
            Step::Write { is_newest, outcome } => self.write(is_newest, outcome),
            Step::Restart { is_clean, outcome } => self.restart(is_clean, outcome),
        }
        replies(&self.rig.take(self.connection)).iter().for_each(|reply| self.check(reply));
    }

    fn request(&mut self, key: usize, lease: Duration, encode: impl FnOnce(u64, Known) -> Vec<u8>) {
        let id = self.requests.len() as u64 + 1;
        self.requests.insert(id, (key, self.now + lease));
        let known = Known { request: self.known[key].request.max(1), ..self.known[key] };
        self.rig.send(self.connection, &encode(id, known));
    }

    fn write(&mut self, is_newest: bool, outcome: Outcome) {
        if let Some(store) = self.writes.take(is_newest) {
            let result = self.storage.write(&store, outcome);
            self.rig.stored(store, result);
        }
        self.rig.change(|hub| self.writes.poll(hub));
    }

    fn restart(&mut self, is_clean: bool, outcome: Outcome) {
        if is_clean {
            self.rig.drain(self.connection);
            self.write(false, Outcome::Durable);
        }
        while let Some(store) = self.writes.take(false) {
            self.storage.write(&store, outcome);
        }
        if is_clean {
            self.storage.close(self.rig.now, self.rig.server.hub(), outcome);
        }
        (self.rig, self.connection) = start(&mut self.storage);
        self.rig.change(|hub| self.writes.poll(hub));
        self.highest_before = self.highest;
    }

    fn check(&mut self, reply: &str) {
        let field = |name: &str| -> u64 {
            reply.split(' ').find_map(|word| word.strip_prefix(name)).expect(reply).parse().expect(reply)
        };
        let id = field("id=");
        let (key, until) = self.requests[&id];
        let known = &mut self.known[key];
        match reply.split(' ').next() {
            Some("acquired") => {
                let token = field("token=");
                assert!(known.held_until <= self.now, "two holders: {reply}");
                assert!(token > self.highest_before.max(known.token), "a repeated token: {reply}");
                self.highest = self.highest.max(token);
                *known = Known { request: id, token, held_until: until, ..*known };
            }
            // A release may have followed the renewal.
            Some("renewed") if !known.held_until.is_zero() => known.held_until = known.held_until.max(until),
            Some("checkpoint") => {
                assert!(field("number=") >= known.checkpoint, "a lost checkpoint: {reply}");
                known.checkpoint = field("number=");
            }
            _ => {}
        }
    }
}

proptest! {
    #[test]
    fn no_restart_gives_two_holders_or_repeats_a_token_or_a_job(steps in proptest::collection::vec(step(), 200)) {
        // With blocks of two, a server runs out of tokens.
        for storage in [Storage::Snapshot(None), Storage::parts(2)] {
            let mut world = World::new(storage);
            steps.iter().for_each(|&step| world.take(step));
        }
    }
}
