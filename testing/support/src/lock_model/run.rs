//! Runs the same steps on the real and the naive table.

use std::time::Duration;

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::lock::{
    Acquire, Backend as _, Keys, Locks as _, Release, Table, TableConfig, TokenRange,
};
use ticketing_proto::time::Instant;

use super::checker::Checker;
use super::naive::{Naive, millis};
use super::reply::{Answer, Method, Reply};

pub const KEYS: [&str; 4] = ["a", "b", "a-key-of-more-than-22-bytes", "\u{e9}"];

#[derive(Clone, Debug)]
pub enum Step {
    Acquire {
        connection: u64,
        /// `None` waits indefinitely.
        wait: Option<Duration>,
        lease: u16,
        target: Target,
    },
    Refuse,
    /// Releases the hold on `key`, naming all its keys.
    Release {
        key: usize,
    },
    /// Releases the hold on `key`, naming `keys`.
    ReleaseSome {
        key: usize,
        keys: u8,
    },
    /// Releases `key` with an issued token, which may have ended or belong to another key.
    ReleaseAny {
        token: usize,
        key: usize,
    },
    /// Releases `key` with a token that is never issued. A random one could match a grant made by the same
    /// call.
    ReleaseUnissued {
        token: u64,
        key: usize,
    },
    Disconnect {
        connection: u64,
    },
    Answered,
    HandleTimeout,
    Pass {
        millis: u64,
    },
    /// Advances to the next deadline plus `nanos`.
    PassToDeadline {
        nanos: i64,
    },
    GoBack,
    ExtendTokens {
        by: u64,
    },
}

/// The keys and method of an acquire.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    Key(usize),
    /// The keys whose bits are set, or the first key if none is.
    Keys(u8),
    /// An `acquire_once` with one of a few ids, so that ids repeat.
    Once {
        key: usize,
        owner: u64,
    },
}

fn key(index: usize) -> Key {
    Key::new(KEYS[index].as_bytes()).unwrap()
}

/// Returns the keys whose bits are set, in ascending order.
fn keys(bits: u8) -> Vec<Key> {
    let mut keys: Vec<Key> = (0..KEYS.len()).filter(|at| bits & 1 << at != 0).map(key).collect();
    if keys.is_empty() {
        keys.push(key(0));
    }
    keys.sort();
    keys
}

/// The times at which due deadlines are processed.
#[derive(Clone, Copy, Debug)]
pub enum Schedule {
    /// Before each input, as servers do.
    Punctual,
    /// Only in `HandleTimeout` steps.
    Lazy,
}

/// Ids up to this are reserved for `acquire_once`.
const OWNERS: u64 = 100;

fn set(keys: &[Key]) -> Keys<'_> {
    let keys: Vec<KeyRef<'_>> = keys.iter().map(Key::as_key_ref).collect();
    Keys::set(keys).unwrap()
}

struct Run {
    now: Instant,
    real: Table,
    naive: Naive,
    checker: Checker,
    owners: u64,
    given: Vec<Token>,
    unanswered: usize,
}

impl Run {
    fn new(limits: Limits, tokens: TokenRange) -> Self {
        // Start after the origin, so that time can go backwards.
        let now = Instant::ORIGIN + millis(10_000);
        Self {
            now,
            real: Table::new(now, TableConfig { limits, tokens, hash_seed: [3, 4] }),
            naive: Naive::new(now, limits, tokens),
            checker: Checker::default(),
            owners: OWNERS,
            given: Vec::new(),
            unanswered: 0,
        }
    }

    fn take(&mut self, step: &Step, schedule: Schedule) {
        let now = self.now;
        if let Schedule::Punctual = schedule {
            self.real.handle_deadlines(now);
            self.naive.handle_deadlines(now);
            self.compare_answers();
        }
        match step {
            &Step::Acquire { connection, wait, lease, target } => {
                let lease = LeaseSecs::new(lease).unwrap();
                self.acquire(ConnectionId::new(connection), wait, lease, target);
            }
            Step::Refuse => {
                self.real.refuse();
                self.naive.refuse();
                self.unanswered += 1;
            }
            Step::Release { key: index } => {
                let (token, keys) = self
                    .naive
                    .held(&key(*index))
                    .map_or((0, vec![key(*index)]), |(token, keys)| (token.value(), keys));
                self.release(token, &keys);
            }
            Step::ReleaseSome { key: index, keys: bits } => {
                self.release(
                    self.naive.held(&key(*index)).map_or(0, |(token, _)| token.value()),
                    &keys(*bits),
                );
            }
            Step::ReleaseAny { token, key: index } if !self.given.is_empty() => {
                self.release(self.given[token % self.given.len()].value(), &[key(*index)]);
            }
            Step::ReleaseAny { .. } => {}
            Step::ReleaseUnissued { token, key: index } => self.release(*token, &[key(*index)]),
            Step::Disconnect { connection } => {
                let connection = ConnectionId::new(*connection);
                let mut left = 0;
                self.real.disconnect(now, connection, |_| left += 1);
                assert_eq!(left, self.naive.disconnect(now, connection));
                assert_eq!(left, self.checker.disconnected(connection));
            }
            Step::Answered => {
                self.real.answered(self.unanswered);
                self.naive.answered(self.unanswered);
                self.unanswered = 0;
            }
            Step::HandleTimeout => self.handle_timeout(),
            Step::Pass { millis: span } => self.now = now + millis(*span),
            Step::PassToDeadline { nanos } => {
                if let Some(deadline) = self.naive.next_deadline() {
                    let target = deadline.since_origin().as_nanos() as i64 + nanos;
                    self.now = now.max(Instant::ORIGIN + Duration::from_nanos(target as u64));
                }
            }
            Step::GoBack => {
                let past = Instant::ORIGIN + millis(1);
                self.real.handle_deadlines(past);
                self.naive.handle_deadlines(past);
            }
            Step::ExtendTokens { by } => {
                let last = Token::new(self.checker.last_token().saturating_add(*by)).unwrap();
                self.real.extend_tokens(last);
                self.naive.extend_tokens(last);
            }
        }
        self.compare_answers();
        assert_eq!(self.real.usage(), self.naive.usage(), "after {step:?}");
        assert_eq!(self.real.tokens_left(), self.naive.tokens_left());
        if let Some(latest) = self.naive.latest_timeout() {
            assert!(self.real.poll_timeout().is_some_and(|timeout| timeout <= latest), "a timer is late");
        }
    }

    fn acquire(
        &mut self,
        connection: ConnectionId,
        wait: Option<Duration>,
        lease: LeaseSecs,
        target: Target,
    ) {
        self.owners += 1;
        let now = self.now;
        let mut request = Acquire { connection, id: self.owners, wait, lease };
        let (keys, method, outcome) = match target {
            Target::Key(index) => {
                let key = key(index);
                let outcome = self.real.acquire(now, request, key.as_key_ref());
                (vec![key], Method::Single, outcome)
            }
            Target::Keys(bits) => {
                let keys = keys(bits);
                let outcome = self.real.acquire_set(now, request, &set(&keys));
                (keys, Method::Set, outcome)
            }
            Target::Once { key: index, owner } => {
                request.id = owner;
                let key = key(index);
                let outcome = self.real.acquire_once(now, request, key.as_key_ref());
                (vec![key], Method::Once, outcome)
            }
        };
        let reply = Reply::of(outcome);
        assert_eq!(reply, self.naive.acquire(now, request, &keys, method));
        // Due deadlines were answered before this acquire, and a replaced waiter after it.
        let answers = self.poll_answers();
        let is_later = |answer: &Answer| answer.reply == Reply::TakenOver;
        let (later, earlier): (Vec<_>, Vec<_>) = answers.into_iter().partition(is_later);
        earlier.iter().for_each(|answer| self.check(answer));
        self.checker.acquired(now, request, &keys, method, reply);
        later.iter().for_each(|answer| self.check(answer));
        if let Reply::Granted(token) = reply {
            self.given.push(token);
        }
        if reply != Reply::Queued {
            self.unanswered += 1;
        }
    }

    fn release(&mut self, token: u64, keys: &[Key]) {
        let release = Release { connection: ConnectionId::new(0), id: token, token };
        let outcome = match keys {
            [key] => self.real.release(self.now, release, key.as_key_ref()),
            _ => self.real.release_set(self.now, release, &set(keys)),
        };
        let outcome = outcome.expect("a table answers at once");
        assert_eq!(outcome, self.naive.release(self.now, token, keys));
        self.checker.released(self.now, token, keys, outcome);
    }

    fn handle_timeout(&mut self) {
        self.naive.handle_deadlines(self.now);
        let mut calls = 0;
        loop {
            self.real.handle_timeout(self.now);
            calls += 1;
            if self.real.poll_timeout().is_none_or(|timeout| timeout > self.now) {
                break;
            }
            assert!(calls < 200, "a timer is always due");
        }
    }

    fn compare_answers(&mut self) {
        for answer in self.poll_answers() {
            self.check(&answer);
        }
    }

    fn poll_answers(&mut self) -> Vec<Answer> {
        let mut answers = Vec::new();
        loop {
            let answer = self.real.poll_answer().map(Answer::of);
            assert_eq!(answer, self.naive.poll_answer());
            let Some(answer) = answer else { return answers };
            self.unanswered += 1;
            answers.push(answer);
        }
    }

    fn check(&mut self, answer: &Answer) {
        self.given.extend(self.checker.answered(self.naive.now(), answer));
    }

    /// Lets all leases and waits expire, and checks that nothing remains.
    fn finish(mut self) {
        self.now = self.now + millis(3_000_000);
        while self.naive.next_deadline().is_some() {
            self.handle_timeout();
            self.compare_answers();
            self.now = self.now + millis(1_000_000);
        }
        // Waiters without a deadline are rejected only by a timer call once the tokens are exhausted.
        self.handle_timeout();
        self.compare_answers();
        self.real.answered(self.unanswered);
        let usage = self.real.usage();
        assert_eq!((usage.acquires.used, usage.keys.used, usage.waiters.used), (0, 0, 0));
        assert!(!usage.acquires.is_closed && !usage.keys.is_closed && !usage.waiters.is_closed);
        self.checker.finish();
        for _ in 0..1000 {
            let Some(timeout) = self.real.poll_timeout() else { return };
            self.real.handle_timeout(timeout);
        }
        panic!("a timer remains on an empty table");
    }
}

/// Runs all steps, and then lets everything expire.
pub fn run(limits: Limits, tokens: TokenRange, steps: &[Step], schedule: Schedule) {
    let mut run = Run::new(limits, tokens);
    steps.iter().for_each(|step| run.take(step, schedule));
    run.finish();
}
