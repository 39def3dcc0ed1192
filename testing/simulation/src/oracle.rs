//! Checks the invariants of a run. The oracle observes the entries that nodes apply and the results that
//! clients receive.

mod checkpoints;
mod extension;
mod scopes;
mod sharing;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ticketing_cluster::inject::{Change, Content, Place, Probe, Record};
use ticketing_conformance::history::Operation;
use ticketing_proto::client::AcquireError;
use ticketing_proto::lock::Holds;
use ticketing_test_support::scopes::Ledger;

use self::sharing::Watch;
use super::clock::Clock;
use super::job::Timeline;
use super::model::{Effect, Hold, Model, Share};
use super::tally::Tally;

/// The longest time from the end of a lease to the next waiter's grant in a fault-free period. It covers
/// committing the expiry and redirecting clients. The lease is timed from when the last node learned of the
/// hold.
const MAX_GRANT_DELAY: Duration = Duration::from_secs(3);
/// The longest time that clients need to reconnect after the faults end.
const MAX_RECONNECT_TIME: Duration = Duration::from_secs(10);

thread_local! {
    static ORACLE: RefCell<Oracle> = RefCell::new(Oracle::default());
}

/// Calls the oracle of this thread's run.
pub(crate) fn with<T>(call: impl FnOnce(&mut Oracle) -> T) -> T {
    ORACLE.with_borrow_mut(call)
}

/// A voter's log as it would be after a power loss.
pub(crate) trait DurableLog {
    /// Returns whether the log has this entry and would keep it through a power loss.
    fn is_durable(&self, place: Place) -> bool;
}

/// Reports a node's state changes to the oracle.
pub(crate) struct Observer;

impl Probe for Observer {
    fn applied(&self, record: &Record, holds: &Holds) {
        with(|oracle| oracle.applied(record, holds));
    }

    fn restored(&self, applied: Option<Place>, holds: &Holds) {
        with(|oracle| oracle.restored(applied, holds));
    }

    fn replacing_suspect(&self, leader: u64) {
        with(|oracle| {
            oracle.tally.suspects += 1;
            oracle.note(oracle.now(), format_args!("a follower campaigns against node {leader}"));
        });
    }
}

/// The observed state of a run.
#[derive(Default)]
pub(crate) struct Oracle {
    /// The host that is currently running, and its clock.
    at: Option<(u64, Clock)>,
    /// Each applied entry and the state after it, by index.
    log: BTreeMap<u64, (Record, Model)>,
    acquires: Vec<Acquire>,
    /// The numbers of the acquires with each key and lease.
    acquires_with: BTreeMap<(Vec<u8>, u16), Vec<usize>>,
    /// The tickets by token.
    tickets: BTreeMap<u64, Ticket>,
    /// The scoped calls and jobs.
    ledger: Ledger,
    /// The continuous watches by client.
    watches: BTreeMap<u64, Watch>,
    /// When each host learned of each grant or renewal.
    learned: BTreeMap<(u64, u64), Duration>,
    /// When a hold of each key last ended: at its release, or at the latest permitted end of its lease.
    free_since: BTreeMap<Vec<u8>, Duration>,
    /// When each token's lease ends, counted from when its last grant or renewal was first applied.
    deadlines: BTreeMap<u64, Duration>,
    /// The last index that each node has applied.
    progress: BTreeMap<u64, u64>,
    /// The voters' disks. Empty once the membership may have changed.
    pub(crate) voters: Vec<Box<dyn DurableLog>>,
    /// Extra time allowed for a grant because of the plan's latency, fsync time and lasting defects.
    pub(crate) slack: Duration,
    /// Bytes that the leader has yet to add to its entries.
    pub(crate) padding: usize,
    /// How many stale expiries the leader has yet to inject.
    pub(crate) stale_expiries: u64,
    /// How long the next write of a grant blocks.
    pub(crate) grant_stall: Option<Duration>,
    pub(crate) keeps_order: bool,
    /// When each term's first entry was applied, and the node that applied it first, which is that term's leader.
    pub(crate) leaders: Vec<(Duration, u64)>,
    /// The term of the last entry that was applied.
    pub(crate) term: u64,
    pub(crate) timelines: BTreeMap<u64, Timeline>,
    /// When each operation of a load was confirmed.
    pub(crate) confirmed: Vec<Duration>,
    /// How long each acquire of a load over TCP took, whatever its outcome.
    pub(crate) latencies: Vec<Duration>,
    /// The number of failed acquires and lost holds of the loads, by cause.
    pub(crate) failures: BTreeMap<String, u32>,
    pub(crate) longest_overrun: Duration,
    /// When the faults ended.
    pub(crate) calm_since: Option<Duration>,
    pub(crate) history: Vec<Operation>,
    pub(crate) violation: Option<String>,
    pub(crate) tally: Tally,
    /// A hash of all events so far.
    pub(crate) trace: u64,
    is_traced: bool,
}

/// A client's acquire. Key and lease are almost always unique, so they identify the acquire behind a log
/// command.
struct Acquire {
    client: u64,
    key: Vec<u8>,
    began: Duration,
    lease: Duration,
    /// From when no new acquire may overtake this one, if the plan keeps the order.
    queued_from: Option<Duration>,
    token: Option<u64>,
    /// Whether the grant was extended. It can then be revoked or cancelled, and a resumed acquire granted
    /// again.
    is_extended: bool,
    /// Whether a proxy may delay the acquire, so that a late grant is no violation.
    is_proxied: bool,
    /// The definite failure that the acquire ended with. Its caller then assumes that it holds nothing.
    refusal: Option<String>,
}

/// A hold that a client relies on.
struct Ticket {
    client: u64,
    key: String,
    share: Share,
    until: Duration,
}

impl Oracle {
    /// Resets the oracle for a new run.
    pub(crate) fn start(is_traced: bool, slack: Duration) {
        ORACLE.set(Self { is_traced, slack, ..Self::default() });
    }

    /// Records which host is running.
    pub(crate) fn set_host(&mut self, host: u64, clock: Clock) {
        self.at = Some((host, clock));
    }

    /// Returns the simulation time. Must be called inside the running host's runtime.
    pub(crate) fn now(&self) -> Duration {
        self.at.map_or(Duration::ZERO, |(_, clock)| clock.time())
    }

    /// Adds an event to the trace.
    pub(crate) fn note(&mut self, at: Duration, what: fmt::Arguments<'_>) {
        let line = format!("{:10.3} s  {what}\n", at.as_secs_f64());
        for byte in line.bytes() {
            self.trace = (self.trace ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if self.is_traced {
            print!("{line}");
        }
    }

    pub(crate) fn fail(&mut self, what: fmt::Arguments<'_>) {
        let (now, host) = (self.now(), self.at.map_or(0, |(host, _)| host));
        self.note(now, format_args!("VIOLATION: {what}"));
        self.violation.get_or_insert_with(|| format!("at {:.3} s, host {host}: {what}", now.as_secs_f64()));
    }

    fn applied(&mut self, record: &Record, holds: &Holds) {
        let (now, host) = (self.now(), self.at.map_or(0, |(host, _)| host));
        let index = record.place.index;
        self.progress.insert(host, index);
        if let Some((known, model)) = self.log.get(&index) {
            let (is_same, agrees) = (known == record, model.matches(holds));
            if !is_same {
                let known = known.clone();
                self.fail(format_args!("entry {index} is {record:?}, but another node applied {known:?}"));
            } else if !agrees {
                self.fail(format_args!("the holds differ between nodes after entry {index}"));
            }
        } else {
            let before = self.log.last_key_value();
            if before.map_or(0, |(&last, _)| last + 1) != index {
                return self.fail(format_args!("entry {index} was applied out of order"));
            }
            let mut model = before.map_or_default(|(_, (_, model))| model.clone());
            if before.is_none_or(|(_, (last, _))| last.place.term != record.place.term)
                && record.place.term > 0
            {
                self.leaders.push((now, host));
                self.term = record.place.term;
            }
            self.check_durable(record.place);
            let effects = model.apply(record);
            self.note(now, format_args!("node {host} is the first to apply {index}: {effects:?}"));
            if !model.matches(holds) {
                self.fail(format_args!("entry {index} should result in the holds {:?}", model.holds));
            }
            self.log.insert(index, (record.clone(), model));
            self.tally.entries += 1;
            self.tally.leaderships +=
                u64::from(matches!(record.content, Content::Change(Change::Lead { .. })));
            effects.into_iter().for_each(|effect| self.check_effect(now, effect));
            self.mark_outdated_watches(now);
        }
        let Some((_, model)) = self.log.get(&index) else { return };
        for hold in model.holds.values() {
            self.learned.entry((host, hold.since())).or_insert(now);
        }
    }

    /// Checks that a committed entry would survive a power loss on all nodes (`CL-14`).
    fn check_durable(&mut self, place: Place) {
        let copies = self.voters.iter().filter(|disk| disk.is_durable(place)).count();
        if !self.voters.is_empty() && copies <= self.voters.len() / 2 {
            self.fail(format_args!("entry {} was committed with {copies} durable copies", place.index));
        }
    }

    /// Returns how many committed entries the slowest node has yet to apply.
    pub(crate) fn lag(&self) -> u64 {
        self.log
            .keys()
            .next_back()
            .zip(self.progress.values().min())
            .map_or(0, |(last, slowest)| last - slowest)
    }

    fn restored(&mut self, applied: Option<Place>, holds: &Holds) {
        let (now, host) = (self.now(), self.at.map_or(0, |(host, _)| host));
        self.learned.retain(|&(of, _), _| of != host);
        let Some(place) = applied else { return };
        self.note(now, format_args!("node {host} has a snapshot up to {}", place.index));
        self.progress.insert(host, place.index);
        self.tally.snapshots += 1;
        match self.log.get(&place.index) {
            Some((_, model)) if model.matches(holds) => {
                self.tally.restored_slots += model.holds.values().filter(|hold| hold.slot > 0).count() as u64;
                for hold in model.holds.values() {
                    self.learned.insert((host, hold.since()), now);
                }
            }
            _ => self.fail(format_args!("the snapshot up to {} does not match the log", place.index)),
        }
    }

    /// Checks the effect of a committed command.
    fn check_effect(&mut self, now: Duration, effect: Effect) {
        match effect {
            Effect::Granted { key, token, lease, limit, acquire: labelled } => {
                self.tally.shared_grants += u64::from(limit > 1);
                self.tally.grants += 1;
                self.deadlines.insert(token, now + Duration::from_secs(lease.into()));
                let matching = self.acquires_with.get(&(key.clone(), lease)).map_or_default(Vec::as_slice);
                // An indeterminate acquire may be executed late, so match the oldest open one first.
                let is_open = |acquire: &Acquire| acquire.token.is_none() && acquire.refusal.is_none();
                let open = matching.iter().copied().find(|&number| is_open(&self.acquires[number]));
                let last = matching.last().copied();
                let Some(acquire) = labelled.or(open).or(last) else {
                    return self.fail(format_args!("token {token} was granted without an acquire"));
                };
                let began = last.map_or_default(|last| self.acquires[last].began);
                self.check_order(acquire);
                let acquire = &mut self.acquires[acquire];
                acquire.is_extended = labelled.is_some();
                let (client, is_proxied) = (acquire.client, acquire.is_proxied);
                let earlier = acquire.token.replace(token);
                if let Some(refusal) = acquire.refusal.clone() {
                    self.fail(format_args!("client {client} was told {refusal}, and then got token {token}"));
                }
                if let Some(earlier) = earlier.filter(|_| labelled.is_none()) {
                    self.fail(format_args!(
                        "one acquire of client {client} got tokens {earlier} and {token}"
                    ));
                }
                let free = self.free_since.get(&key).copied().unwrap_or_default();
                // A shared acquire may also be granted because the waiter ahead of it has left.
                if let Some(calm) = self.calm_since.filter(|_| !is_proxied && limit == 1) {
                    let due = free.max(began).max(calm + MAX_RECONNECT_TIME) + MAX_GRANT_DELAY;
                    if now > due + self.slack {
                        let late = (now - due + MAX_GRANT_DELAY).as_secs_f64();
                        self.fail(format_args!(
                            "token {token} was granted {late:.3} s after the key was free"
                        ));
                    }
                }
            }
            Effect::Renewed(Hold { token, lease, .. }) => {
                self.tally.renewals += 1;
                let deadline = self.deadlines.entry(token).or_default();
                *deadline = (*deadline).max(now + Duration::from_secs(lease.into()));
            }
            Effect::WronglyAdvanced(checkpoint) => {
                self.fail(format_args!("{checkpoint:?} is not one result of an exclusive holder"));
            }
            Effect::Released { key, token } => {
                self.free_since.insert(key, now);
                self.check_reliance(now, token);
            }
            Effect::Expired { key, hold: hold @ Hold { token, lease, .. } } => {
                self.tally.expiries += 1;
                let due = self.deadlines[&token];
                self.longest_overrun = self.longest_overrun.max(now.saturating_sub(due));
                let learned =
                    self.learned.iter().filter(|&(&(_, of), _)| of == hold.since()).map(|(_, &at)| at).max();
                let over = learned.map_or(now, |at| at + Duration::from_secs(lease.into()));
                let free_since = self.free_since.entry(key).or_default();
                *free_since = over.min(now).max(*free_since);
                self.check_reliance(now, token);
            }
        }
    }

    fn check_reliance(&mut self, now: Duration, ended: u64) {
        let relied_on = self.tickets.get(&ended).filter(|ticket| ticket.until > now);
        if let Some(&Ticket { client, until, .. }) = relied_on {
            self.fail(format_args!("token {ended} ended, but client {client} relies on it until {until:?}"));
        }
    }

    /// Records the start of an acquire and returns its number.
    pub(crate) fn start_acquire(&mut self, client: u64, key: &str, lease: u16) -> usize {
        let (key, began) = (key.as_bytes().to_vec(), self.now());
        self.acquires_with.entry((key.clone(), lease)).or_default().push(self.acquires.len());
        self.acquires.push(Acquire {
            client,
            key,
            began,
            lease: Duration::from_secs(lease.into()),
            queued_from: None,
            token: None,
            is_extended: false,
            is_proxied: false,
            refusal: None,
        });
        self.acquires.len() - 1
    }

    /// Records that an acquire of a load has its outcome.
    pub(crate) fn time_acquire(&mut self, acquire: usize) {
        self.latencies.push(self.now().saturating_sub(self.acquires[acquire].began));
    }

    /// Like [`start_acquire`](Self::start_acquire), for an HTTP caller.
    pub(crate) fn start_http_acquire(&mut self, client: u64, key: &str, lease: u16) -> usize {
        let number = self.start_acquire(client, key, lease);
        self.acquires[number].is_proxied = true;
        number
    }

    /// Returns whether the acquire's key was granted with its lease since it began. The grant itself may have been
    /// attributed to an older, indeterminate acquire.
    pub(crate) fn was_granted(&self, acquire: usize) -> bool {
        let Acquire { key, began, lease, .. } = &self.acquires[acquire];
        let alike = self.acquires.iter().filter(|other| other.key == *key && other.lease == *lease);
        let mut deadlines = alike.filter_map(|other| self.deadlines.get(&other.token?));
        deadlines.any(|&deadline| deadline >= *began + *lease)
    }

    /// Records that an acquire ended with a definite failure (`CL-10`).
    pub(crate) fn refused(&mut self, acquire: usize, refusal: String) {
        let Acquire { client, token, is_extended, began, lease, .. } = self.acquires[acquire];
        // A leader answers a base acquire with `B` if the lease has expired before its grant was committed.
        let may_have_expired = refusal == AcquireError::Busy.to_string() && began + lease <= self.now();
        let contradicts = |&token: &u64| if is_extended { self.is_held(token) } else { !may_have_expired };
        if let Some(token) = token.filter(contradicts) {
            self.fail(format_args!("client {client} was told {refusal}, but was granted token {token}"));
        }
        self.tally.expired_grants += u64::from(token.is_some() && !is_extended);
        self.acquires[acquire].refusal = Some(refusal);
    }

    /// Records that an acquire of a load has failed, or that one of its holds was lost.
    pub(crate) fn count_failure(&mut self, cause: &impl ToString) {
        *self.failures.entry(cause.to_string()).or_default() += 1;
    }

    /// Records that a client relies on a hold until `until`.
    pub(crate) fn ticket(&mut self, client: u64, key: &str, share: Share, until: Duration) {
        self.tally.tickets += 1;
        self.check_validity(share.token, until);
        let ticket = Ticket { client, key: key.to_owned(), share, until };
        self.check_sharing(&ticket);
        self.tickets.insert(share.token, ticket);
    }

    /// Records that a client has stopped relying on a hold.
    pub(crate) fn drop_ticket(&mut self, token: u64) {
        self.tickets.remove(&token);
    }

    /// Returns the committed state.
    fn model(&self) -> Option<&Model> {
        self.log.last_key_value().map(|(_, (_, model))| model)
    }

    /// Returns whether no key is held.
    pub(crate) fn is_free(&self) -> bool {
        self.model().is_none_or(|model| model.holds.is_empty())
    }
}
