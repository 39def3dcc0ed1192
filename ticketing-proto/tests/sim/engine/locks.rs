//! The server's lock backend: a standalone table, or a leader with a simulated cluster.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::lock::history::Notable;
use ticketing_proto::lock::{
    Acquire, Answer, Backend, Caller, Change, Checkpoints, Completion, Detail, Grant, Holds, Horizon,
    Inheritance, Keys, Leader, LockAdmin, LockStatistics, Locks, Notice, Operation, Outcome, Release,
    RequestKind, ShutdownState, Spill, Status, Table, TableConfig, Usage,
};
use ticketing_proto::server::Role;
use ticketing_proto::time::Instant;
use ticketing_test_support::random::Random;

use super::clock::Time;
use super::facts::{CallNo, Cause, Event};
use super::sets;
use super::world::{Wake, World};

/// The maximum duration of a leader epoch.
const LONGEST_TERM: Duration = Duration::from_secs(6);
/// The maximum time without a leader.
const LONGEST_VACANCY: Duration = Duration::from_millis(1500);
/// The maximum commit latency of a log entry.
const LONGEST_COMMIT: Duration = Duration::from_millis(150);

#[derive(Debug)]
pub(crate) struct ServerLocks {
    kind: Kind,
    /// Replies to multi-key users, which have no server connection.
    for_sets: Vec<Answer>,
    /// The call of each copy, by connection and frame ID.
    copies: BTreeMap<(ConnectionId, u64), CallNo>,
    /// The results of extended operations that the oracle has not seen yet.
    pub(super) results: RefCell<Vec<Event>>,
}

#[derive(Debug)]
enum Kind {
    Table(Box<Table>),
    Leader(Box<Leader>),
}

macro_rules! each {
    ($self:ident.$method:ident($($argument:ident),*)) => {
        match &$self.kind {
            Kind::Table(locks) => locks.$method($($argument),*),
            Kind::Leader(locks) => locks.$method($($argument),*),
        }
    };
    (mut $self:ident.$method:ident($($argument:ident),*)) => {
        match &mut $self.kind {
            Kind::Table(locks) => locks.$method($($argument),*),
            Kind::Leader(locks) => locks.$method($($argument),*),
        }
    };
}

impl Locks for ServerLocks {
    fn acquire(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        each!(mut self.acquire(now, acquire, key))
    }

    fn release(&mut self, now: Instant, release: Release, key: KeyRef<'_>) -> Option<Outcome> {
        each!(mut self.release(now, release, key))
    }

    fn acquire_set(&mut self, now: Instant, acquire: Acquire, keys: &Keys<'_>) -> Option<Outcome> {
        each!(mut self.acquire_set(now, acquire, keys))
    }

    fn release_set(&mut self, now: Instant, release: Release, keys: &Keys<'_>) -> Option<Outcome> {
        each!(mut self.release_set(now, release, keys))
    }

    fn poll_answer(&mut self) -> Option<Answer> {
        loop {
            let answer = each!(mut self.poll_answer())?;
            if answer.connection.value() < sets::FIRST {
                return Some(answer);
            }
            self.for_sets.push(answer);
        }
    }

    fn answered(&mut self, count: usize) {
        each!(mut self.answered(count));
    }

    fn take_back(&mut self, now: Instant, grant: Grant) {
        each!(mut self.take_back(now, grant));
    }

    fn poll_timeout(&self) -> Option<Instant> {
        each!(self.poll_timeout())
    }

    fn handle_timeout(&mut self, now: Instant) {
        each!(mut self.handle_timeout(now));
    }

    fn disconnect(&mut self, now: Instant, connection: ConnectionId, each: impl FnMut(u64)) {
        each!(mut self.disconnect(now, connection, each));
    }

    fn execute(&mut self, now: Instant, caller: Caller<'_>, operation: &Operation<'_>) -> Option<Status> {
        let (mut renewed, mut advanced) = (None, None);
        match *operation {
            Operation::Acquire(ref copy) => {
                let call = copy.label.as_ref().and_then(|label| label.as_str().parse::<CallNo>().ok());
                self.copies.extend(call.map(|call| ((caller.connection, caller.id), call)));
            }
            Operation::Renew { token, key, .. } => {
                renewed = Some(Event::HoldRenewed { token, holders: self.holders(now, key.as_str(), None) });
            }
            Operation::Advance { token, key, .. } | Operation::Report { token, key, .. }
                if matches!(self.kind, Kind::Table(_)) =>
            {
                advanced =
                    Some(Event::HoldAdvanced { token, holders: self.holders(now, key.as_str(), None) });
            }
            _ => {}
        }
        let status = each!(mut self.execute(now, caller, operation));
        self.results.get_mut().extend(advanced.filter(|_| status.is_none_or(|it| it == Status::Checkpoint)));
        let status = status?;
        self.results.get_mut().extend(renewed.filter(|_| status == Status::Renewed));
        self.record(caller.connection, caller.id, status);
        Some(status)
    }

    fn poll_completion(&mut self) -> Option<Completion> {
        let completion = each!(mut self.poll_completion())?;
        self.record(completion.connection, completion.id, completion.status);
        Some(completion)
    }

    fn take_detail(&mut self, connection: ConnectionId, id: u64) -> Option<Detail> {
        each!(mut self.take_detail(connection, id))
    }

    fn watch(&mut self, is_watched: bool) {
        each!(mut self.watch(is_watched));
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        each!(mut self.take_notices())
    }
}

impl Backend for ServerLocks {
    fn acquire_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        each!(mut self.acquire_once(now, acquire, key))
    }

    fn refuse(&mut self) {
        each!(mut self.refuse());
    }

    fn horizon(&self) -> Horizon {
        each!(self.horizon())
    }

    fn handle_deadlines(&mut self, now: Instant) {
        each!(mut self.handle_deadlines(now));
    }

    fn remove_queries(&mut self, connection: ConnectionId, each: &mut dyn FnMut(u64)) {
        each!(mut self.remove_queries(connection, each));
    }

    fn finish_input(&mut self, now: Instant, connection: ConnectionId) {
        each!(mut self.finish_input(now, connection));
    }

    fn has_entry(&self) -> bool {
        each!(self.has_entry())
    }

    fn has_unsaved_checkpoints(&self) -> bool {
        each!(self.has_unsaved_checkpoints())
    }

    fn is_unrecorded(&self) -> bool {
        each!(self.is_unrecorded())
    }

    fn left(&self, now: Instant, spill: Option<Spill<'_>>) -> ShutdownState {
        each!(self.left(now, spill))
    }

    fn keep_history(&mut self) {
        each!(mut self.keep_history());
    }

    fn note_long_waits(&mut self, now: Instant) {
        each!(mut self.note_long_waits(now));
    }

    fn take_history(&mut self) -> Vec<Notable> {
        each!(mut self.take_history())
    }

    fn tokens_left(&self) -> u64 {
        each!(self.tokens_left())
    }

    fn usage(&self) -> Usage {
        each!(self.usage())
    }

    fn statistics(&self) -> &LockStatistics {
        each!(self.statistics())
    }

    fn watchers(&self) -> usize {
        each!(self.watchers())
    }
}

impl ServerLocks {
    /// Creates a standalone table with the checkpoints on its `disk`, or else a leader.
    pub(super) fn new(now: Instant, config: TableConfig, disk: Option<&Checkpoints>) -> Self {
        let kind = if let Some(stored) = disk {
            let mut table = Table::new(now, config);
            table.keep_checkpoints(stored.clone());
            Kind::Table(Box::new(table))
        } else {
            Kind::Leader(Box::new(Leader::new(now, config)))
        };
        Self { kind, for_sets: Vec::new(), copies: BTreeMap::new(), results: RefCell::default() }
    }

    fn record(&mut self, connection: ConnectionId, id: u64, status: Status) {
        if let Some(&call) = self.copies.get(&(connection, id)) {
            self.results.get_mut().push(Event::Executed { call, status });
        }
    }

    /// Returns the tokens that hold `key`. In a cluster, only committed holds count.
    pub(super) fn holders(&self, now: Instant, key: &str, cluster: Option<&Cluster>) -> Vec<u64> {
        let key = KeyRef::new(key.as_bytes()).expect("a valid key");
        match &self.kind {
            Kind::Table(table) => {
                table.holders(now, key, 0, usize::MAX).iter().map(|it| it.0.token.value()).collect()
            }
            Kind::Leader(_) => {
                cluster.iter().flat_map(|it| it.holds.shares(key)).map(|it| it.0.token.value()).collect()
            }
        }
    }

    pub(super) fn table(&mut self) -> &mut Table {
        match &mut self.kind {
            Kind::Table(table) => table,
            Kind::Leader(_) => panic!("the server is clustered"),
        }
    }

    fn leader(&mut self) -> &mut Leader {
        match &mut self.kind {
            Kind::Leader(leader) => leader,
            Kind::Table(_) => panic!("the server is not clustered"),
        }
    }

    /// Queues an immediate reply to a multi-key user.
    pub(super) fn tell(
        &mut self,
        connection: ConnectionId,
        asked: RequestKind,
        id: u64,
        key: &str,
        outcome: Outcome,
    ) {
        let key = Key::new(key.as_bytes()).expect("a good key");
        self.for_sets.push(Answer { connection, asked, id, key, is_set: true, outcome });
    }

    /// Takes the replies to multi-key users, and reports them to the table as delivered.
    pub(super) fn take_answers(&mut self) -> Vec<Answer> {
        let acquires = self.for_sets.iter().filter(|answer| answer.asked != RequestKind::Release).count();
        self.answered(acquires);
        std::mem::take(&mut self.for_sets)
    }
}

/// The replicated state, which survives a restart of the server.
pub(super) struct Cluster {
    holds: Holds,
    /// For each entry that this node applied, the last token issued so far and the time.
    applied: Vec<(u64, Instant)>,
    /// Entries that are proposed but not committed.
    log: VecDeque<Vec<u8>>,
    /// The commit time of the last proposed entry.
    commits_until: Time,
    is_led: bool,
    random: Random,
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        let first = Token::new(1).expect("not 0");
        let random = Random::stream(seed, 2);
        Self {
            holds: Holds::new(first, [seed, 1]),
            applied: Vec::new(),
            log: VecDeque::new(),
            commits_until: Time::ZERO,
            is_led: false,
            random,
        }
    }

    /// Returns the token after the last committed one.
    pub(super) fn next_token(&self) -> u64 {
        self.holds.last_given() + 1
    }

    pub(super) const fn checkpoints(&self) -> &Checkpoints {
        self.holds.checkpoints()
    }

    fn apply_next(&mut self, now: Instant) -> bool {
        let Some(entry) = self.log.pop_front() else { return false };
        let mut rest = &entry[..];
        while !rest.is_empty() {
            self.holds.apply_change(&Change::read(&mut rest).expect("a leader wrote it"));
        }
        self.applied.push((self.holds.last_given(), now));
        true
    }

    /// Commits a random prefix of the pending entries, as a new leader would, and discards the rest.
    fn commit_prefix_and_truncate(&mut self, now: Instant) {
        for _ in 0..self.random.below(self.log.len() as u64 + 1) {
            self.apply_next(now);
        }
        self.log.clear();
    }
}

impl World {
    /// Appends the leader's pending entry to the log, and schedules its commit.
    pub(super) fn propose(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        let now = self.host.clock.read(self.now);
        let Some(server) = &mut self.host.server else { return };
        let entry = server.change(now, |hub| hub.with(now, |locks| locks.leader().take_entry()));
        if let Some(entry) = entry {
            cluster.log.push_back(entry);
            let takes = Duration::from_nanos(cluster.random.below(LONGEST_COMMIT.as_nanos() as u64));
            cluster.commits_until = cluster.commits_until.max(self.now + takes);
            let at = cluster.commits_until;
            self.wake_at(at, Wake::Commit);
        }
    }

    /// Commits the first pending entry, unless a leader change discarded it.
    pub(super) fn commit(&mut self) {
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::Commit);
        }
        let now = self.server_now();
        if self.cluster.as_mut().is_some_and(|cluster| cluster.apply_next(now)) {
            self.serve(Cause::Due, Vec::new(), |server, now| {
                server.change(now, |hub| hub.with(now, |locks| locks.leader().handle_committed(now)));
            });
        }
    }

    /// Makes the server leader, starting from the committed state. A new process restarts every lease.
    pub(super) fn lead(&mut self, is_new: bool) {
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::Lead);
        }
        let now = self.server_now();
        let Some(cluster) = &mut self.cluster else { return };
        if cluster.is_led && !is_new {
            return;
        }
        cluster.commit_prefix_and_truncate(now);
        if is_new {
            cluster.applied = vec![(u64::MAX, now)];
        }
        let Some(server) = &mut self.host.server else { return };
        cluster.is_led = true;
        let age = |token: Token| {
            let at = cluster.applied.partition_point(|&(last, _)| last < token.value());
            cluster.applied.get(at).map_or(Duration::ZERO, |&(_, applied)| now.saturating_since(applied))
        };
        let mut inheritance = Inheritance::new(now, &cluster.holds, age, [1, 2]);
        server.change(now, |hub| {
            hub.with(now, |locks| locks.leader().lead(now, &mut inheritance));
            hub.set_role(now, Role::Active);
        });
        if is_new {
            cluster.applied = vec![(cluster.holds.last_given(), now)];
        }
        let term = Duration::from_nanos(cluster.random.below(LONGEST_TERM.as_nanos() as u64));
        if self.now + term < self.end {
            self.wake_at(self.now + term, Wake::StepDown);
        }
    }

    /// Returns whether the server is the leader or is standalone.
    pub(super) fn leads(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.is_led)
    }

    /// Makes the server step down, and schedules its re-election.
    pub(super) fn step_down(&mut self) {
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::StepDown);
        }
        self.leave_all_sets();
        let now = self.server_now();
        let Some(cluster) = self.cluster.as_mut().filter(|cluster| cluster.is_led) else { return };
        cluster.is_led = false;
        // A planned transfer still commits and answers the pending entries.
        let is_planned = cluster.random.chance(30);
        if !is_planned {
            cluster.commit_prefix_and_truncate(now);
        }
        let role = match cluster.random.below(4) {
            0 => Role::NoLeader,
            1 => Role::NotActive,
            2 => Role::Moved { leader: "server:5225".into() },
            _ => Role::Moved { leader: "elsewhere:5225".into() },
        };
        let vacancy = Duration::from_nanos(cluster.random.below(LONGEST_VACANCY.as_nanos() as u64));
        if self.host.server.is_some() {
            self.count("lose leadership");
            self.serve(Cause::Other, Vec::new(), |server, now| {
                server.change(now, |hub| {
                    if !is_planned {
                        hub.with(now, |locks| locks.leader().step_down());
                    }
                    hub.set_role(now, role);
                });
            });
            self.wake_at(self.now + vacancy, Wake::Lead);
        }
    }
}
