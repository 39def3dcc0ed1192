//! When a leader sends its replies.

use core::assert_matches;

use super::*;
use crate::limits::{LeaseSecs, Limits};
use crate::lock::{Change, Holds, TokenRange};

const NOW: Instant = Instant::ORIGIN;

/// A leader, and a replica of its committed holds.
struct Node {
    leader: Leader,
    holds: Holds,
    entries: VecDeque<Vec<u8>>,
}

fn key() -> KeyRef<'static> {
    KeyRef::new(b"k").unwrap()
}

impl Node {
    fn new() -> Self {
        Self::with(Limits::default())
    }

    fn with(limits: Limits) -> Self {
        let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
        let config = TableConfig { limits, tokens, hash_seed: [1, 2] };
        let mut leader = Leader::new(NOW, config);
        let holds = Holds::new(Token::new(5).unwrap(), [3, 4]);
        leader.lead(NOW, &mut Inheritance::new(NOW, &holds, |_| Duration::ZERO, [5, 6]));
        Self { leader, holds, entries: VecDeque::new() }
    }

    /// Starts a new epoch with the committed holds.
    fn lead(&mut self, now: Instant, age: Duration) {
        self.leader.lead(now, &mut Inheritance::new(now, &self.holds, |_| age, [7, 8]));
    }

    fn acquire(&mut self, id: u64, wait: u64) -> Option<Outcome> {
        let (wait, lease) = (Some(Duration::from_secs(wait)), LeaseSecs::new(30).unwrap());
        self.leader.acquire(NOW, Acquire { connection: ConnectionId::new(id), id, wait, lease }, key())
    }

    fn release(&mut self, token: u64) {
        let release = Release { connection: ConnectionId::new(0), id: token, token };
        assert_eq!(self.leader.release(NOW, release, key()), None);
    }

    /// Commits a grant of the key with the first token.
    fn hold(&mut self) {
        self.acquire(1, 0);
        self.propose();
        self.commit();
    }

    /// Proposes the pending entry, and returns whether there was one.
    fn propose(&mut self) -> bool {
        let entry = self.leader.take_entry();
        let is_one = entry.is_some();
        self.entries.extend(entry);
        is_one
    }

    fn commit(&mut self) {
        let entry = self.entries.pop_front().unwrap();
        let mut rest = &entry[..];
        while !rest.is_empty() {
            self.holds.apply_change(&Change::read(&mut rest).unwrap());
        }
        self.leader.handle_committed(NOW);
    }

    fn answers(&mut self) -> Vec<(u64, Outcome)> {
        core::iter::from_fn(|| self.leader.poll_answer()).map(|answer| (answer.id, answer.outcome)).collect()
    }

    /// Returns the id and token of each answer. All must be grants.
    fn granted(&mut self) -> Vec<(u64, u64)> {
        let token = |outcome| match outcome {
            Outcome::Granted(grant) => grant.token.value(),
            other => panic!("{other:?}"),
        };
        self.answers().into_iter().map(|(id, outcome)| (id, token(outcome))).collect()
    }
}

#[test]
fn a_grant_takes_effect_immediately_and_is_reported_after_commit() {
    let mut node = Node::new();
    assert_eq!(node.acquire(1, 0), None);
    assert_eq!(node.acquire(2, 0), Some(Outcome::TimedOut), "the proposed grant counts");
    assert_eq!(node.acquire(3, 9), None);
    assert!(node.propose());
    assert!(!node.propose(), "nothing is new");
    assert_eq!(node.answers(), []);
    node.commit();
    assert_eq!(node.granted(), [(1, 5)]);
    assert_eq!(node.holds.hold(key()).unwrap().token.value(), 5);
}

/// Some clients trust a grant however late it arrives.
#[test]
fn a_grant_that_expires_before_its_commit_is_reported_as_busy() {
    let mut node = Node::new();
    node.acquire(1, 0);
    node.propose();
    node.leader.handle_committed(NOW + Duration::from_secs(30));
    assert_eq!(node.answers(), [(1, Outcome::Busy)]);
}

#[test]
fn a_release_and_the_next_grant_share_one_entry() {
    let mut node = Node::new();
    node.acquire(1, 0);
    node.acquire(2, 9);
    node.propose();
    node.commit();
    assert_eq!(node.granted(), [(1, 5)]);
    node.release(5);
    assert!(node.propose());
    assert_eq!(node.answers(), []);
    node.commit();
    let answers = node.answers();
    assert_matches!(answers[..], [(2, Outcome::Granted(_)), (5, Outcome::Released)]);
    assert_eq!(node.holds.hold(key()).unwrap().token.value(), 6);
}

#[test]
fn all_holds_outlive_their_leader() {
    let mut node = Node::new();
    let lease = LeaseSecs::new(30).unwrap();
    let ask = |id| Acquire { connection: ConnectionId::new(id), id, wait: None, lease };
    let set = Keys::set([b"a", b"b"].map(|name| KeyRef::new(name).unwrap()).into()).unwrap();
    assert_eq!(node.leader.acquire_set(NOW, ask(1), &set), None);
    assert_eq!(node.leader.acquire_once(NOW, ask(2), key()), None);
    node.propose();
    node.commit();
    assert_eq!(node.granted(), [(1, 5), (2, 6)]);
    node.leader.step_down();
    node.lead(NOW, Duration::ZERO);

    // A request with the same id may come from a forked process.
    let again = Acquire { connection: ConnectionId::new(9), wait: Some(Duration::ZERO), ..ask(2) };
    assert_eq!(node.leader.acquire_once(NOW, again, key()), Some(Outcome::TimedOut));
    let release = Release { connection: ConnectionId::new(0), id: 5, token: 5 };
    assert_eq!(node.leader.release_set(NOW, release, &set), None);
    node.propose();
    node.commit();
    let answers = node.answers();
    assert_eq!(answers, [(5, Outcome::Released)]);
    assert_eq!((node.holds.len(), node.holds.hold(key()).unwrap().token.value()), (1, 6));
}

#[test]
fn breaking_a_hold_is_replicated() {
    let mut node = Node::new();
    node.hold();
    assert!(node.leader.break_hold(NOW, key(), Token::new(5).unwrap()));
    assert!(node.propose());
    node.commit();
    assert!(node.holds.is_empty());
    node.leader.step_down();
    assert!(!node.leader.break_hold(NOW, key(), Token::new(5).unwrap()));
}

/// Otherwise a sum over all nodes would count the locks of a former leader again.
#[test]
fn a_follower_reports_no_key_usage() {
    let mut node = Node::with(Limits { keys: 1, ..Limits::default() });
    node.acquire(1, 0);
    let keys = node.leader.usage().keys;
    assert_eq!((keys.used, keys.is_closed), (1, true));
    node.leader.step_down();
    let keys = node.leader.usage().keys;
    assert_eq!((keys.used, keys.is_closed, keys.limit), (0, false, 1));
}

#[test]
fn not_held_waits_for_confirmed_leadership() {
    let mut node = Node::new();
    node.release(77);
    assert!(node.propose());
    assert_eq!(node.entries[0], [], "an entry without commands");
    assert_eq!(node.answers(), []);
    node.commit();
    assert_eq!(node.answers(), [(77, Outcome::NotHeld)]);
}

#[test]
fn uncommitted_results_become_unknown_on_step_down() {
    let mut node = Node::new();
    node.hold();
    node.release(5);
    node.propose();
    node.acquire(2, 0);
    node.leader.step_down();
    let answers = node.answers();
    assert_matches!(answers[..], [(1, Outcome::Granted(_)), ..]);
    assert_eq!(answers[1..], [(5, Outcome::Unknown), (2, Outcome::Unknown)]);
    assert_eq!(node.leader.take_entry(), None);
}

/// `OP-7`
#[test]
fn an_undelivered_grant_is_revoked_in_the_next_epoch() {
    let grant_of = |node: &mut Node| match node.answers()[..] {
        [(_, Outcome::Granted(grant))] => grant,
        ref other => panic!("{other:?}"),
    };
    for comes_before in [true, false] {
        let mut node = Node::new();
        // Releasing the first hold moves the second to another entry in the next epoch.
        node.hold();
        let first = grant_of(&mut node);
        let lost = Acquire {
            connection: ConnectionId::new(2),
            id: 2,
            wait: None,
            lease: LeaseSecs::new(30).unwrap(),
        };
        assert_eq!(node.leader.acquire(NOW, lost, KeyRef::new(b"lost").unwrap()), None);
        node.propose();
        node.commit();
        let lost = grant_of(&mut node);
        node.release(first.token.value());
        node.propose();
        node.commit();
        node.answers();

        node.leader.step_down();
        if comes_before {
            node.leader.take_back(NOW, lost);
        }
        node.lead(NOW, Duration::ZERO);
        if !comes_before {
            node.leader.take_back(NOW, lost);
        }
        assert!(node.propose(), "a release is proposed; reported before the epoch: {comes_before}");
        node.commit();
        assert!(node.holds.is_empty());
    }
}

#[test]
fn a_new_epoch_times_committed_holds_from_when_they_were_applied() {
    let mut node = Node::new();
    node.hold();
    node.release(5);
    node.propose();
    node.leader.step_down();
    // The release is lost.
    node.entries.clear();
    let (applied, later) = (NOW + Duration::from_secs(3), NOW + Duration::from_secs(20));
    node.lead(later, later.saturating_since(applied));
    assert_eq!(node.answers().len(), 2);
    assert_eq!(node.acquire(2, 9), None);
    assert_eq!(node.acquire(3, 100), None);
    node.leader.handle_timeout(applied + Duration::from_secs(30));
    assert!(node.propose());
    node.commit();
    let answers = node.answers();
    assert_matches!(answers[..], [(2, Outcome::TimedOut), (3, Outcome::Granted(_))]);
    assert_eq!(node.holds.last_given(), 6, "nobody else was granted anything");
}

/// Otherwise an uncontended lock would never expire while leaders change faster than they sweep.
#[test]
fn a_new_leader_expires_overdue_holds_immediately() {
    let mut node = Node::new();
    node.hold();
    let later = NOW + Duration::from_secs(31);
    node.lead(later, Duration::from_secs(31));
    assert_eq!(node.leader.poll_timeout(), Some(later));
    node.leader.handle_timeout(later);
    assert!(node.propose());
    node.commit();
    assert!(node.holds.is_empty());
    assert_eq!(node.leader.poll_timeout(), None, "there is nothing more to do");
}

#[test]
fn withheld_replies_include_proposed_entries_but_not_waiters() {
    let mut node = Node::new();
    node.acquire(1, 0);
    node.propose();
    node.acquire(2, 9);
    assert_eq!(node.leader.withheld_replies(), 1);
    node.release(5);
    assert_eq!(node.leader.withheld_replies(), 3, "the release also grants the key to the waiter");
    node.commit();
    while node.leader.poll_answer().is_some() {}
    assert_eq!(node.leader.withheld_replies(), 2);
}

#[test]
fn a_break_is_confirmed_and_counted_at_its_commit() {
    let mut node = Node::new();
    node.hold();
    assert!(node.leader.break_hold(NOW, key(), Token::new(5).unwrap()));
    let receipt = node.leader.confirm_holds().unwrap();
    assert!(node.propose());
    assert_eq!((node.leader.durability(receipt), node.leader.statistics().broken), (Durability::Pending, 0));
    node.commit();
    assert_eq!((node.leader.durability(receipt), node.leader.statistics().broken), (Durability::Durable, 1));
}

#[test]
fn a_break_that_a_deposed_leader_lost_is_neither_confirmed_nor_counted() {
    let mut node = Node::new();
    node.hold();
    assert!(node.leader.break_hold(NOW, key(), Token::new(5).unwrap()));
    let as_leader = node.leader.confirm_holds().unwrap();
    node.leader.step_down();
    let as_follower = node.leader.confirm_holds().unwrap();
    assert_eq!(node.leader.durability(as_follower), Durability::Unknown);

    node.lead(NOW, Duration::ZERO);
    let again = node.leader.confirm_holds().unwrap();
    assert!(node.propose(), "a confirmation needs an entry, even without a change");
    node.commit();
    let outcomes = [as_leader, as_follower, again].map(|receipt| node.leader.durability(receipt));
    assert_eq!(outcomes, [Durability::Unknown, Durability::Unknown, Durability::Durable]);
    assert_eq!(node.leader.statistics().broken, 0);
}
