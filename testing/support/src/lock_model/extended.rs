//! Runs extended and base requests on a `Leader` with one replica, through leader changes.
//!
//! An exact run compares every reply and hold with the naive model. Other runs add tight limits, scarce
//! tokens, late timers, late or lost commits and forged positions. All runs check that confirmed leases never
//! exceed a limit or share a slot, that queries and advances see only committed state, that each request completes
//! once, that no grant follows the definite failure of a shared request, and that nothing leaks.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ticketing_proto::checkpoint::{Checkpoint, Report, RunResult};
use ticketing_proto::id::{ConnectionId, Position, RequestId, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::Label;
use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::lock::{
    Acquire, Backend as _, Caller, Cancelled, Change, Checkpoints, Detail, Effect, Grant, Holds, Inheritance,
    Keys, Leader, LockAdmin as _, Locks as _, Operation, Outcome, Resumable, Status, TableConfig, TokenRange,
};
use ticketing_proto::sharing::{KeyState, Limit, Version};
use ticketing_proto::time::Instant;

use super::extended_naive::{Job, MAX_CHECKPOINTS, Model, Reply, Waiter};
use super::history::History;

const KEYS: [&str; 3] = ["a", "b", "c-is-longer-than-22-bytes"];
const CONNECTIONS: u64 = 3;

fn job(checkpoint: &Checkpoint) -> Job {
    let failure = checkpoint.failure.as_deref();
    Job {
        number: checkpoint.number,
        token: checkpoint.token.map_or(0, Token::value),
        time: checkpoint.time,
        due: checkpoint.due,
        last_success: checkpoint.last_success(),
        is_started: checkpoint.is_started,
        failures: failure.map_or(0, |it| it.count.get()),
        failure: failure.map_or((0, 0), |it| (it.token.map_or(0, Token::value), it.time)),
    }
}

/// Interprets `data` as four bytes of settings and five bytes per step.
pub fn run(data: &[u8], is_exact: bool) {
    let Some((&settings, steps)) = data.split_first_chunk() else { return };
    let mut run = Run::new(settings, is_exact);
    for &step in steps.as_chunks().0.iter().take(250) {
        run.step(step);
        if is_exact || step[4] < 160 {
            run.settle();
        }
        run.drain();
        if is_exact {
            run.compare();
        }
    }
    run.pass(Duration::from_secs(1000));
    let usage = run.leader.usage();
    assert_eq!((usage.acquires.used, usage.keys.used, usage.waiters.used), (0, 0, 0));
    assert_eq!((run.leader.poll_timeout(), run.replica.len(), run.open.len()), (None, 0, 0));
}

struct Run {
    is_exact: bool,
    now: Duration,
    config: TableConfig,
    leader: Leader,
    replica: Holds,
    /// When the replica's token counter reached each value.
    applied: BTreeMap<u64, Duration>,
    model: Model,
    last_id: u64,
    /// The unanswered requests, with their send times.
    open: BTreeMap<u64, Duration>,
    copies: BTreeMap<u64, Waiter>,
    grants: BTreeMap<u64, Grant>,
    /// The token, acquire and lease of each renewal.
    renewals: BTreeMap<u64, (u64, Waiter, Duration)>,
    histories: [History; 3],
    queries: BTreeMap<u64, Query>,
    /// The key of each advance, and the least number that it may return. That is `None` if its hold had ended.
    advances: BTreeMap<u64, (u8, Option<u64>)>,
    /// The limits that acquires of one key choose from.
    limits: [u16; 4],
    /// Each request's latest position in the table and in the model.
    positions: BTreeMap<u8, (Position, u64)>,
    replies: Vec<(u64, Reply)>,
    /// The keys, limit and slot of each token, and the confirmed end of its lease.
    promises: BTreeMap<u64, (u8, u16, u16, Duration)>,
    /// The tokens that a client or operator has asked to end.
    given_up: BTreeSet<u64>,
    /// The cancels and shared copies whose failure finishes a request for all leaders, with that request.
    deciding: BTreeMap<u64, u8>,
    /// The requests whose failure has been reported to a gateway.
    failed: BTreeSet<u8>,
}

/// An unanswered query.
struct Query {
    connection: u64,
    key: u8,
    version: Option<Version>,
    deadline: Duration,
    /// The index of the key's committed state when the query was sent.
    since: usize,
    /// The model's view of the queue, if the query does not wait.
    queue: Option<(usize, u8)>,
}

fn key(bits: u8) -> KeyRef<'static> {
    KeyRef::new(KEYS[bits.trailing_zeros() as usize].as_bytes()).unwrap()
}

fn request_id(request: u8) -> RequestId {
    RequestId::from_bytes([request; 16]).unwrap()
}

fn label(request: Option<u8>) -> Option<Label> {
    request.filter(|request| request % 2 == 0).map(|request| Label::truncated(&request.to_string()))
}

impl Run {
    fn new(settings: [u8; 4], is_exact: bool) -> Self {
        let [keys, acquires, waiters, tokens] =
            settings.map(|byte| if is_exact || byte < 160 { 1000 } else { u32::from(byte % 8) + 1 });
        let limits = Limits { keys, acquires, waiters, ..Limits::default() };
        let [next, last] =
            [u64::MAX - 4 * u64::from(tokens), u64::MAX].map(|value| Token::new(value).unwrap());
        let config = TableConfig { limits, tokens: TokenRange { next, last }, hash_seed: [1, 2] };
        let mut run = Self {
            is_exact,
            now: Duration::ZERO,
            config,
            leader: Leader::new(Instant::ORIGIN, config),
            replica: Holds::new(next, [3, 4]),
            applied: BTreeMap::new(),
            model: Model::default(),
            last_id: 0,
            open: BTreeMap::new(),
            copies: BTreeMap::new(),
            grants: BTreeMap::new(),
            renewals: BTreeMap::new(),
            histories: [1, 2, 4].map(|bit| History::new(key(bit))),
            queries: BTreeMap::new(),
            advances: BTreeMap::new(),
            limits: [[1; 4], [1, 2, 3, u16::MAX], [2, 5, 5, 5], [1, u16::MAX, u16::MAX, u16::MAX]]
                [usize::from(settings[0] % 4)],
            positions: BTreeMap::new(),
            replies: Vec::new(),
            promises: BTreeMap::new(),
            given_up: BTreeSet::new(),
            deciding: BTreeMap::new(),
            failed: BTreeSet::new(),
        };
        run.change_leader(true);
        run
    }

    fn clock(&self) -> Instant {
        Instant::from_origin(self.now)
    }

    fn step(&mut self, [op, a, b, c, d]: [u8; 5]) {
        self.last_id += 1;
        let (id, connection) = (self.last_id, u64::from(d) % CONNECTIONS);
        let lease = LeaseSecs::new([1, 2, 3, 9][usize::from(b % 4)]).unwrap();
        let wait = Duration::from_millis([0, 250, 1000, 3000, 9000, 9000][usize::from(b / 4 % 6)]);
        let keys: u8 = [1, 1, 1, 2, 4, 3, 6, 7][usize::from(c % 8)];
        let fresh = Waiter {
            id,
            connection,
            request: Some(id as u8),
            attempt: if d % 5 == 0 { Resumable::SHARED_ATTEMPT } else { 0 },
            keys,
            limit: if keys.is_power_of_two() { self.limits[usize::from(a / 64)] } else { 1 },
            lease: lease.duration(),
            deadline: Some(self.now + wait),
            position: id,
        };
        // Most steps refer to a recent acquire or a recent grant.
        let target = match a % 2 {
            0 => self.copies.keys().nth_back(usize::from(a / 2 % 6)),
            _ => self.grants.keys().nth_back(usize::from(a / 2 % 2)),
        };
        let target = target.map_or(fresh, |id| self.copies[id]);
        let grant = self.grants.get(&target.id).copied();
        let token = grant.map_or(0, |grant| grant.token.value());
        let number = target.request.filter(|_| c % 16 != 15).unwrap_or(id as u8);
        let request = request_id(number);
        let Waiter { keys, limit, .. } = if c < 224 { target } else { fresh };
        let bit = 1 << keys.ilog2();
        match op % 32 {
            // Forgetting would invalidate the bounds on replies in the other runs.
            31 if b >= 236 && self.is_exact => {
                let is_done = self.leader.clear_checkpoint(self.clock(), key(bit)).is_ok();
                assert_eq!(is_done, self.model.clear(bit), "JB-11");
            }
            31 if b >= 200 && self.is_exact => self.administer(bit, u64::from(d % 2 * (b % 8))),
            30..=31 => {
                let asked = u64::from(b % 8);
                let holds = self.leader.holders(self.clock(), key(bit), 0, usize::MAX);
                let is_live = holds.iter().any(|(hold, _)| hold.token.value() == token);
                let result = match d % 4 {
                    0 | 1 => RunResult::Success,
                    2 => RunResult::Start,
                    _ => RunResult::Failure(Label::EMPTY),
                };
                let least = self.committed_number(bit).unwrap_or(0).max(if d % 4 < 3 { asked } else { 0 });
                self.advances.insert(id, (bit, is_live.then_some(least)));
                let is_advance = d % 4 == 0;
                let due = if is_advance || d < 128 { 0 } else { 1000 + id };
                let report = Report::new(result, asked, id, due);
                let expected = match self.model.advance_checkpoint(number, target.id, bit, (token, &report)) {
                    Reply::Job(job) if is_advance => Reply::Checkpoint(job.number, job.token),
                    reply => reply,
                };
                self.model.replies.push((id, expected));
                let operation = match is_advance {
                    true => Operation::Advance { request, token, number: asked, time: id, key: key(bit) },
                    false => Operation::Report { request, token, key: key(bit), report },
                };
                self.execute(connection, &operation);
            }
            0..=3 | 28..=29 => self.acquire(fresh, wait, lease, c),
            4..=5 => self.acquire(Waiter { request: None, attempt: 0, limit: 1, ..fresh }, wait, lease, c),
            6..=10 => self.acquire(
                Waiter {
                    request: Some(number),
                    attempt: [0, 1, 2, Resumable::SHARED_ATTEMPT][usize::from(c % 4)],
                    keys,
                    limit,
                    ..fresh
                },
                wait,
                lease,
                d,
            ),
            11..=12 => {
                self.renewals.insert(id, (token, target, lease.duration()));
                let expected = self.model.renew(number, target.id, bit, lease.duration());
                self.expect(connection, &Operation::Renew { request, token, lease, key: key(bit) }, expected);
            }
            13..=14 => {
                self.given_up.insert(token);
                let expected = self.model.release(target.id, bit);
                self.expect(connection, &Operation::Release { token, key: key(bit) }, expected);
            }
            15 => {
                // A cancel names no token, so any hold on the request's keys may end.
                let copies = self.copies.values().filter(|copy| copy.request == Some(number));
                let now = self.clock();
                let holds = copies.flat_map(|copy| self.leader.holders(now, key(copy.keys), 0, usize::MAX));
                self.given_up.extend(holds.map(|(hold, _)| hold.token.value()));
                self.deciding.insert(id, number);
                let expected = Status::Cancelled(self.model.cancel(number));
                self.expect(connection, &Operation::Cancel { request }, expected);
            }
            16 => {
                self.given_up.insert(token);
                self.deciding.remove(&target.id);
                let expected = Status::Cancelled(self.model.withdraw(number, connection, target.id));
                self.expect(
                    connection,
                    &Operation::Withdraw { request, acquire: target.id, token },
                    expected,
                );
            }
            17 => {
                let Some(grant) = grant else { return };
                self.given_up.insert(token);
                if b % 2 == 0 {
                    self.model.revoke(target.id);
                    self.leader.take_back(self.clock(), grant);
                } else {
                    self.model.release(target.id, bit);
                    self.leader.break_hold(self.clock(), key(bit), grant.token);
                }
            }
            18 => self.disconnect(connection),
            19 => self.change_leader(b % 2 == 0),
            24..=26 => self.query(connection, bit, usize::from(a / 100), wait),
            27 => {
                let query = self.queries.keys().nth_back(usize::from(a % 2)).copied().unwrap_or(0);
                let is_own = self.queries.get(&query).is_some_and(|query| query.connection == connection);
                self.model.replies.extend(is_own.then_some((query, Reply::Other(Status::TimedOut))));
                let effect = if is_own { Cancelled::Waiter } else { Cancelled::Nothing };
                self.expect(connection, &Operation::Stop { query }, Status::Cancelled(effect));
            }
            _ => {
                let span = Duration::from_millis([1, 249, 250, 500, 1000, 2000][usize::from(b % 6)]);
                if self.is_exact { self.pass(span) } else { self.now += span }
            }
        }
    }

    fn acquire(&mut self, mut copy: Waiter, wait: Duration, lease: LeaseSecs, choice: u8) {
        let keys =
            Keys::set([1, 2, 4].into_iter().filter(|bit| copy.keys & bit != 0).map(key).collect()).unwrap();
        self.copies.insert(copy.id, copy);
        let Some(request) = copy.request else {
            self.model.acquire(copy);
            self.open.insert(copy.id, self.now);
            let acquire = Acquire {
                connection: ConnectionId::new(copy.connection),
                id: copy.id,
                wait: Some(wait),
                lease,
            };
            let outcome = match *keys.as_slice() {
                [key] if choice < 200 => self.leader.acquire(self.clock(), acquire, key),
                [key] => self.leader.acquire_once(self.clock(), acquire, key),
                _ => self.leader.acquire_set(self.clock(), acquire, &keys),
            };
            return outcome.into_iter().for_each(|outcome| self.answer(copy.id, outcome));
        };
        if copy.attempt == Resumable::SHARED_ATTEMPT {
            self.deciding.insert(copy.id, request);
        }
        let mut resumable = Resumable::new(request_id(request), keys, wait, lease);
        (resumable.attempt, resumable.label) = (copy.attempt, label(copy.request));
        (resumable.limit, resumable.explains_timeout) = (Limit::new(copy.limit).unwrap(), true);
        if let Some(&(real, naive)) = self.positions.get(&request).filter(|_| choice % 8 < 7) {
            (resumable.position, copy.position) = (Some(real), naive);
        } else if !self.is_exact && choice > 128 {
            resumable.position = Some(Position::new(u64::from(choice % 2) * u64::MAX, 1));
        }
        let expected = self.model.acquire(copy);
        let position = self.execute(copy.connection, &Operation::Acquire(resumable));
        assert!(!self.is_exact || position.is_some() == expected.is_some(), "{copy:?}");
        self.positions.extend(position.map(|position| (request, (position, expected.unwrap_or(0)))));
    }

    fn query(&mut self, connection: u64, bit: u8, back: usize, wait: Duration) {
        let history = &self.histories[bit.ilog2() as usize];
        let version = history.recent_version(back);
        let queue = (wait.is_zero() || !history.is_current(version)).then(|| self.model.queue(bit));
        let tick = if wait.is_zero() { 1 } else { 250 };
        let deadline = Duration::from_millis(((self.now + wait).as_millis() as u64).next_multiple_of(tick));
        let since = history.latest();
        self.queries.insert(self.last_id, Query { connection, key: bit, version, deadline, since, queue });
        self.execute(
            connection,
            &Operation::Query { key: key(bit), version, wait, connection_limit: u32::MAX },
        );
    }

    /// Imports a number, or forgets the checkpoint if it is 0.
    fn administer(&mut self, bit: u8, number: u64) {
        let (mut import, mut checkpoint) = (Checkpoints::default(), Checkpoint::default());
        (checkpoint.number, checkpoint.token) = (number, Token::new(7));
        import.raise(key(bit), &checkpoint);
        let is_done = match number {
            0 => self.leader.forget_checkpoint(self.clock(), key(bit)).is_ok(),
            _ => self.leader.import_checkpoints(self.clock(), &import).is_ok(),
        };
        assert_eq!(is_done, self.model.administer(bit, number), "CP-6");
    }

    fn committed_number(&self, bit: u8) -> Option<u64> {
        self.replica.checkpoints().get(key(bit)).map(|checkpoint| checkpoint.number)
    }

    fn check_query(&mut self, query: &Query, state: &KeyState) {
        let history = &mut self.histories[query.key.ilog2() as usize];
        history.check_reply(query.since, state);
        if self.is_exact {
            assert!(self.now <= query.deadline, "the reply is late");
            let is_unchanged = history.latest() == query.since && query.version == Some(state.version);
            assert!(!is_unchanged || self.now == query.deadline, "woken without a change");
            let is_needed = |&bit: &u8| state.needs.iter().any(|needed| needed.as_key_ref() == key(bit));
            let queue = (state.waiting as usize, [1, 2, 4].into_iter().filter(is_needed).sum());
            assert_eq!(query.queue.unwrap_or(queue), queue);
        }
    }

    fn expect(&mut self, connection: u64, operation: &Operation<'_>, expected: Status) {
        self.model.replies.push((self.last_id, Reply::Other(expected)));
        self.execute(connection, operation);
    }

    fn execute(&mut self, connection: u64, operation: &Operation<'_>) -> Option<Position> {
        self.open.insert(self.last_id, self.now);
        let caller = Caller::new(ConnectionId::new(connection), self.last_id);
        match self.leader.execute(self.clock(), caller, operation)? {
            Status::Queued(position) => return Some(position),
            status => self.complete(caller.connection, self.last_id, status),
        }
        None
    }

    fn answer(&mut self, id: u64, outcome: Outcome) {
        let status = match outcome {
            Outcome::Granted(grant) => Status::Granted { grant, queued: Duration::ZERO },
            Outcome::TimedOut => Status::TimedOut,
            _ => Status::Unknown,
        };
        self.complete(ConnectionId::new(self.copies[&id].connection), id, status);
    }

    fn complete(&mut self, connection: ConnectionId, id: u64, status: Status) {
        let sent = self.open.remove(&id).expect("a request completes once");
        let detail = self.leader.take_detail(connection, id);
        if let Some(query) = self.queries.remove(&id)
            && status != Status::TimedOut
        {
            match (status, &detail) {
                (Status::Holders, Some(Detail::Holders(state))) => self.check_query(&query, state),
                _ => assert_eq!(status, Status::Unknown),
            }
            return;
        }
        let slot = if let Some(Detail::Slot(slot)) = detail { slot } else { 0 };
        let copy = self.copies.get(&id).copied();
        self.leader.answered(copy.iter().len());
        match status {
            Status::TimedOut | Status::Busy | Status::Finished | Status::Cancelled(_) => {
                self.failed.extend(self.deciding.get(&id));
            }
            Status::Granted { .. } | Status::Found(_) => {
                let request = copy.and_then(|copy| copy.request);
                assert!(
                    request.is_none_or(|request| !self.failed.contains(&request)),
                    "granted after a definite failure"
                );
            }
            _ => {}
        }
        assert!(self.failed.len() <= self.replica.finished_len(), "a failure is not committed");
        let reply = match (status, copy) {
            (Status::Granted { grant, queued }, Some(copy)) => {
                assert!(!self.is_exact || copy.request.is_none() || sent + queued == self.now, "XA-6");
                self.promise(grant.token.value(), copy, Some(slot), sent + queued + copy.lease);
                self.grants.insert(id, grant);
                Reply::Granted
            }
            (Status::Found(token), Some(copy)) => {
                self.promise(token.value(), copy, Some(slot), sent + copy.lease);
                Reply::Found(
                    self.grants.iter().find(|(_, grant)| grant.token == token).map_or(0, |(&id, _)| id),
                )
            }
            (Status::Renewed, _) => {
                let (token, copy, lease) = self.renewals[&id];
                self.promise(token, copy, None, sent + lease);
                Reply::Other(status)
            }
            (Status::Checkpoint, _) => {
                let Some(Detail::Checkpoint(checkpoint) | Detail::Job(checkpoint)) = &detail else {
                    panic!("no checkpoint: {detail:?}")
                };
                let (bit, least) = self.advances[&id];
                assert!(
                    checkpoint.number >= least.expect("CP-2: the hold had ended"),
                    "CP-2: a number is lost"
                );
                assert!(Some(checkpoint.number) <= self.committed_number(bit), "CP-3: not committed");
                match detail {
                    Some(Detail::Job(_)) => Reply::Job(job(checkpoint)),
                    _ => Reply::Checkpoint(checkpoint.number, checkpoint.token.map_or(0, Token::value)),
                }
            }
            (Status::TimedOut, Some(copy)) if copy.request.is_some() && self.is_exact => {
                assert_matches!(detail, Some(Detail::Blocker(_)), "SH-13");
                Reply::Other(status)
            }
            _ => Reply::Other(status),
        };
        self.replies.push((id, reply));
    }

    fn promise(
        &mut self,
        token: u64,
        Waiter { keys, limit, .. }: Waiter,
        told: Option<u16>,
        until: Duration,
    ) {
        self.promises.retain(|token, &mut (.., until)| until > self.now && !self.given_up.contains(token));
        let slot = self.histories[keys.ilog2() as usize].slot(token).expect("the hold is committed");
        assert_eq!(told.unwrap_or(slot), slot, "SH-4");
        let (.., end) = self.promises.entry(token).or_insert((keys, limit, slot, until));
        *end = until.max(*end);
        let holders: Vec<_> = self.promises.values().filter(|other| other.0 & keys != 0).collect();
        assert!(holders.iter().all(|other| holders.len() <= other.1.into()), "too many holders");
        assert_eq!(holders.iter().filter(|other| other.2 == slot).count(), 1, "a slot is shared");
    }

    fn disconnect(&mut self, connection: u64) {
        self.model.waiters.retain(|waiter| waiter.connection != connection);
        self.leader.disconnect(self.clock(), ConnectionId::new(connection), |id| {
            self.open.remove(&id).expect("a waiter is unanswered");
        });
        self.leader.remove_queries(ConnectionId::new(connection), &mut |id| {
            self.open.remove(&id).and(self.queries.remove(&id)).expect("a query is unanswered");
        });
    }

    /// Drops the uncommitted entry, and starts again from a snapshot of the replica, on this node or another
    /// one.
    fn change_leader(&mut self, is_other_node: bool) {
        self.leader.step_down();
        (0..CONNECTIONS).for_each(|connection| self.disconnect(connection));
        if is_other_node {
            self.drain();
            self.leader = Leader::new(self.clock(), self.config);
            self.leader.table_mut().limit_checkpoints(MAX_CHECKPOINTS);
            self.model.finished.clear();
        }
        let mut snapshot = Vec::new();
        self.replica.write(&mut snapshot);
        self.replica = Holds::read(&snapshot, [5, self.last_id]).unwrap();
        self.histories.iter_mut().for_each(|history| history.record(&self.replica));
        let age = |number: Token| self.now - self.applied[&number.value()];
        let mut inheritance =
            Inheritance::new(self.clock(), &self.replica, age, [6, 7]).with_epoch(self.last_id);
        self.leader.lead(self.clock(), &mut inheritance);
        self.model.change_leader();
    }

    fn pass(&mut self, span: Duration) {
        let target = self.now + span;
        self.settle();
        while let Some(timeout) =
            self.leader.poll_timeout().filter(|timeout| timeout.since_origin() <= target)
        {
            self.now = timeout.since_origin();
            self.settle();
        }
        self.now = target;
    }

    /// Fires the due timers and commits all entries.
    fn settle(&mut self) {
        for _ in 0..1000 {
            self.leader.handle_timeout(self.clock());
            self.drain();
            if let Some(entry) = self.leader.take_entry() {
                let mut rest = &entry[..];
                while !rest.is_empty() {
                    let change = Change::read(&mut rest).unwrap();
                    let marks_break =
                        matches!(change, Change::Expire { token, renewal, .. } if token == renewal);
                    let effect = self.replica.apply_change(&change);
                    let has_effect = matches!(effect, Effect::Granted(_) | Effect::Ended);
                    assert_ne!(has_effect, marks_break, "the replica diverged");
                    self.applied.entry(self.replica.last_given()).or_insert(self.now);
                    self.histories.iter_mut().for_each(|history| history.record(&self.replica));
                }
                self.leader.handle_committed(self.clock());
            } else if self.leader.poll_timeout().is_none_or(|timeout| timeout > self.clock()) {
                return;
            }
        }
        panic!("a timer is always due");
    }

    fn drain(&mut self) {
        while let Some(answer) = self.leader.poll_answer() {
            self.answer(answer.id, answer.outcome);
        }
        while let Some(completion) = self.leader.poll_completion() {
            self.complete(completion.connection, completion.id, completion.status);
        }
    }

    fn compare(&mut self) {
        self.model.advance(self.now);
        let [real, naive] = [&mut self.replies, &mut self.model.replies]
            .map(|replies| BTreeMap::from_iter(replies.drain(..)));
        assert_eq!(real, naive, "step {}", self.last_id);
        assert_eq!(self.leader.usage().keys.used, u64::from(self.model.used()));
        for query in self.queries.values() {
            let is_current = self.histories[query.key.ilog2() as usize].is_current(query.version);
            assert!(is_current && self.now < query.deadline, "a watcher was not woken");
        }
        for bit in [1, 2, 4] {
            let replicated = self.replica.checkpoints().get(key(bit));
            assert_eq!(replicated.as_ref().map(job), self.model.checkpoints.get(&bit).copied(), "JB-13");
            let real = self.leader.holders(self.clock(), key(bit), 0, usize::MAX);
            let real = real
                .iter()
                .map(|(hold, _)| (hold.token, self.now + hold.lease_left, self.leader.hold_label(hold)));
            let naive = self.model.holds.iter().filter(|hold| hold.keys & bit != 0);
            let naive = naive.map(|hold| (self.grants[&hold.id].token, hold.deadline, label(hold.request)));
            assert_eq!(Vec::from_iter(real), Vec::from_iter(naive));
            let queue = self.model.waiters.iter().filter(|waiter| waiter.keys & bit != 0);
            let labels: Vec<_> = queue.map(|waiter| label(waiter.request)).collect();
            assert_eq!(self.leader.waiter_labels(key(bit), usize::MAX), labels);
        }
    }
}
