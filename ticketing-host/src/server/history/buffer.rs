//! A bounded store of events, in which a busy key displaces only its own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ticketing_proto::key::Key;
use ticketing_proto::lock::history::{Ending, Notable};
use ticketing_proto::sharing::Holder;

/// The default limit on events.
pub(in crate::server) const CAPACITY: usize = 10_000;
/// In a full buffer, a key with more events than this is the first to lose one.
pub(super) const SHARE: usize = 100;
/// The number of expiries, and separately of breaks, that no other kind of event displaces.
pub const KEPT_LOST: usize = 100;

/// A notable event with its place in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Rises with each event that the server records.
    pub number: u64,
    /// When the hold, wait or job ended.
    pub end: SystemTime,
    /// What happened.
    pub what: Notable,
}

impl Event {
    /// Returns the start, or an upper bound on it if it is unknown.
    #[must_use]
    pub fn start(&self) -> SystemTime {
        self.end - self.what.duration
    }

    /// Returns the slot of a hold with a limit above 1.
    #[must_use]
    pub fn slot(&self) -> Option<u16> {
        self.what.blocker.as_ref().filter(|_| self.what.outcome.kind() == "hold").map(|hold| hold.slot)
    }
}

#[derive(Default)]
pub(super) struct Buffer {
    /// Replaces [`CAPACITY`].
    pub(super) capacity: Option<usize>,
    events: BTreeMap<u64, Arc<Event>>,
    by_key: BTreeMap<Key, Bucket>,
    /// The size and the key of each bucket above [`SHARE`].
    busy: BTreeSet<(usize, Key)>,
    expired: VecDeque<Arc<Event>>,
    broken: VecDeque<Arc<Event>>,
    last_number: u64,
    /// The end of the latest event that was dropped for its age.
    pub(super) dropped_until: Option<SystemTime>,
}

/// The events of one key. Those of a key set are in the bucket of each of its keys.
#[derive(Default)]
struct Bucket {
    /// Oldest first.
    events: VecDeque<Arc<Event>>,
    /// The end of the latest event that was dropped because this bucket was the largest.
    trimmed_until: Option<SystemTime>,
}

impl Bucket {
    /// Returns the bucket's entry in [`Buffer::busy`], if it has one.
    fn rank(&self, key: &Key) -> Option<(usize, Key)> {
        (self.events.len() > SHARE).then(|| (self.events.len(), key.clone()))
    }
}

impl Buffer {
    /// Numbers and stores an event.
    pub(super) fn push(&mut self, mut event: Event) -> Arc<Event> {
        self.last_number += 1;
        event.number = self.last_number;
        let event = Arc::new(event);
        self.events.insert(event.number, Arc::clone(&event));
        for key in &event.what.keys {
            self.change(key, |events| events.push_back(Arc::clone(&event)));
        }
        match event.what.outcome {
            Ending::Expired => push_lost(&mut self.expired, &event),
            Ending::Broken => push_lost(&mut self.broken, &event),
            _ => {}
        }
        if self.events.len() > self.capacity.unwrap_or(CAPACITY) {
            self.evict();
        }
        event
    }

    fn change(&mut self, key: &Key, change: impl FnOnce(&mut VecDeque<Arc<Event>>)) {
        let bucket = self.by_key.entry(key.clone()).or_default();
        if let Some(rank) = bucket.rank(key) {
            self.busy.remove(&rank);
        }
        change(&mut bucket.events);
        self.busy.extend(bucket.rank(key));
        if bucket.events.is_empty() {
            self.by_key.remove(key);
        }
    }

    /// Drops the oldest event of the largest busy bucket, or else the oldest of all.
    fn evict(&mut self) {
        let (number, until) = match self.busy.last().and_then(|(_, key)| self.by_key.get_mut(key)) {
            Some(busiest) => (busiest.events[0].number, &mut busiest.trimmed_until),
            None => (*self.events.keys().next().expect("a full buffer has events"), &mut self.dropped_until),
        };
        let event = self.events.remove(&number).expect("buckets have only stored events");
        *until = Some(event.end).max(*until);
        for key in &event.what.keys {
            self.change(key, |events| drop(events.remove(events.partition_point(|it| it.number < number))));
        }
    }

    /// Replaces a wait's blocker, which is only the last one, with a recent hold that covered more of the wait.
    pub(super) fn name_longest_blocker(&self, wait: &mut Event) {
        if wait.what.outcome.kind() != "wait" {
            return;
        }
        let overlap =
            |hold: &Event| hold.end.duration_since(hold.start().max(wait.start())).unwrap_or_default();
        let buckets = wait.what.keys.iter().filter_map(|key| self.by_key.get(key));
        let recent = buckets.flat_map(|bucket| bucket.events.iter().rev().take(SHARE));
        let holds = recent.filter(|event| event.what.outcome.kind() == "hold");
        let Some(longest) = holds.max_by_key(|hold| overlap(hold)) else { return };
        let known = wait.what.blocker.as_ref().map_or(Duration::ZERO, |blocker| blocker.age);
        if let Some(token) = longest.what.token.filter(|_| overlap(longest) > known) {
            let mut blocker = Holder::new(token);
            blocker.label = longest.what.label.clone();
            blocker.age = longest.what.duration;
            wait.what.blocker = Some(blocker);
        }
    }

    /// Returns the events that have a wanted key, by descending number.
    pub(super) fn events(&self, is_wanted: impl Fn(&Key) -> bool) -> Vec<Arc<Event>> {
        let lost = self.expired.iter().chain(&self.broken);
        let evicted = lost.filter(|event| !self.events.contains_key(&event.number));
        let wanted =
            self.events.values().chain(evicted).filter(|event| event.what.keys.iter().any(&is_wanted));
        let mut events: Vec<_> = wanted.cloned().collect();
        events.sort_unstable_by_key(|event| Reverse(event.number));
        events
    }

    pub(super) fn trimmed(&self, is_wanted: impl Fn(&Key) -> bool) -> Vec<(Key, SystemTime)> {
        let trimmed = self.by_key.iter().filter_map(|(key, bucket)| Some((key, bucket.trimmed_until?)));
        let relevant = trimmed.filter(|&(key, until)| Some(until) > self.dropped_until && is_wanted(key));
        relevant.map(|(key, until)| (key.clone(), until)).collect()
    }
}

fn push_lost(list: &mut VecDeque<Arc<Event>>, event: &Arc<Event>) {
    if list.len() == KEPT_LOST {
        list.pop_front();
    }
    list.push_back(Arc::clone(event));
}
