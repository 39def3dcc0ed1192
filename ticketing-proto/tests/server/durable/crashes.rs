//! Random requests, slow and failed writes, crashes and shutdowns.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use ticketing_proto::server::{Store, StoreResult, Stored};

use super::{lease, restore};
use crate::messages::{acquire_with, advance, release, renew, replies};
use crate::rig::{Id, Rig, millis, secs, token};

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
    /// Ends the write in flight, and starts the next one.
    Write {
        is_written: bool,
        is_synced: bool,
    },
    /// The last write may reach the disk without being reported.
    Restart {
        is_clean: bool,
        is_written: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..KEYS.len();
    let mostly = || proptest::bool::weighted(0.8);
    prop_oneof![
        8 => (key(), 1..60_u8).prop_map(|(key, lease)| Step::Acquire { key, lease }),
        2 => key().prop_map(|key| Step::Renew { key }),
        1 => key().prop_map(|key| Step::Release { key }),
        4 => (key(), any::<bool>()).prop_map(|(key, is_read)| Step::Advance { key, is_read }),
        4 => prop_oneof![4 => 0..3_000_u64, 3 => 0..40_000_u64, 1 => Just(650_000)].prop_map(|span| Step::Wait(millis(span))),
        1 => (0..3_000_u64).prop_map(|span| Step::Quarantine(millis(span))),
        2 => prop_oneof![1..10_u64, Just(1 << 40)].prop_map(Step::ExtendTokens),
        12 => (mostly(), mostly()).prop_map(|(is_written, is_synced)| Step::Write { is_written, is_synced }),
        2 => any::<(bool, bool)>().prop_map(|(is_clean, is_written)| Step::Restart { is_clean, is_written }),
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
    disk: Option<Vec<u8>>,
    writing: Option<Store>,
    /// The time since the first start.
    now: Duration,
    /// The key of each request, and the end of the lease that it asks for.
    requests: BTreeMap<u64, (usize, Duration)>,
    known: [Known; KEYS.len()],
    /// The highest token of this run and of the earlier ones.
    highest: u64,
    highest_before: u64,
}

impl World {
    fn new() -> Self {
        let (rig, connection) = restore(Stored::Nothing);
        Self {
            rig,
            connection,
            disk: None,
            writing: None,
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
                self.rig.change(|hub| hub.extend_tokens(token(self.highest + count)));
            }
            Step::Write { is_written, is_synced } => self.write(is_written, is_synced),
            Step::Restart { is_clean, is_written } => self.restart(is_clean, is_written),
        }
        replies(&self.rig.take(self.connection)).iter().for_each(|reply| self.check(reply));
    }

    fn request(&mut self, key: usize, lease: Duration, encode: impl FnOnce(u64, Known) -> Vec<u8>) {
        let id = self.requests.len() as u64 + 1;
        self.requests.insert(id, (key, self.now + lease));
        let known = Known { request: self.known[key].request.max(1), ..self.known[key] };
        self.rig.send(self.connection, &encode(id, known));
    }

    fn write(&mut self, is_written: bool, is_synced: bool) {
        if let Some(store) = self.writing.take() {
            if is_written {
                self.disk = Some(store.bytes().to_vec());
            }
            let result = if is_written && is_synced { StoreResult::Durable } else { StoreResult::Failed };
            self.rig.stored(store, result);
        }
        self.writing = self.rig.poll_store();
    }

    fn restart(&mut self, is_clean: bool, is_written: bool) {
        if is_clean {
            self.rig.drain(self.connection);
            self.write(true, true);
        }
        if let Some(store) = self.writing.take().filter(|_| is_written) {
            self.disk = Some(store.bytes().to_vec());
        }
        (self.rig, self.connection) = restore(self.disk.as_deref().map_or(Stored::Nothing, Stored::Snapshot));
        self.writing = self.rig.poll_store();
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
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.take(step));
    }
}
