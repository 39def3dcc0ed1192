//! Safety properties, checked from a table's replies alone.

use std::collections::BTreeMap;

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::lock::{Acquire, Outcome};
use ticketing_proto::time::Instant;

use super::reply::{Answer, Method, Reply};

#[derive(Debug, Default)]
pub(crate) struct Checker {
    last_token: u64,
    holds: BTreeMap<Token, Hold>,
    /// In arrival order.
    waiters: Vec<Waiter>,
}

#[derive(Debug)]
struct Hold {
    keys: Vec<Key>,
    deadline: Instant,
    /// The id of an `acquire_once` request.
    owner: Option<u64>,
}

#[derive(Clone, Debug)]
struct Waiter {
    request: Acquire,
    keys: Vec<Key>,
    method: Method,
    /// `None` waits indefinitely.
    deadline: Option<Instant>,
    /// Whether a retry has taken this waiter's place.
    is_replaced: bool,
}

impl Checker {
    pub(crate) fn last_token(&self) -> u64 {
        self.last_token
    }

    pub(crate) fn acquired(
        &mut self,
        now: Instant,
        request: Acquire,
        keys: &[Key],
        method: Method,
        reply: Reply,
    ) {
        let mut taken = keys.iter().filter(|key| self.is_held(now, key) || self.queue(key).next().is_some());
        let is_taken = taken.next().is_some();
        let is_same = |other: &Waiter| {
            method == Method::Once
                && !other.is_replaced
                && (other.method, other.request.id, &other.keys[..]) == (method, request.id, keys)
        };
        let replaced = self.waiters.iter().position(is_same);
        match reply {
            Reply::Granted(token) => {
                if method == Method::Once {
                    self.holds.retain(|_, hold| hold.owner != Some(request.id) || hold.keys != keys);
                } else {
                    assert!(!is_taken, "the grant overtook a waiter (OP-9)");
                }
                self.hold(now, keys, method, token, request);
            }
            Reply::TimedOut => {
                assert_eq!(request.wait, Some(std::time::Duration::ZERO));
                assert!(is_taken, "free keys are not refused with T (OP-2)");
                if let Some(at) = replaced {
                    self.waiters[at].is_replaced = true;
                }
            }
            Reply::Queued => {
                let deadline = request.wait.map(|wait| now + wait);
                let waiter = Waiter { request, keys: keys.to_vec(), method, deadline, is_replaced: false };
                match replaced {
                    Some(at) => {
                        let replaced = std::mem::replace(&mut self.waiters[at], waiter);
                        self.waiters.push(Waiter { is_replaced: true, ..replaced });
                    }
                    None => {
                        assert!(is_taken, "nobody waits for free keys");
                        self.waiters.push(waiter);
                    }
                }
            }
            Reply::Busy => {}
            Reply::TakenOver => panic!("only a waiter can be taken over"),
        }
    }

    pub(crate) fn released(&mut self, now: Instant, token: u64, keys: &[Key], outcome: Outcome) {
        let hold =
            Token::new(token).and_then(|token| self.holds.get(&token)).filter(|hold| now < hold.deadline);
        let expected = match hold {
            Some(hold) if hold.keys == keys => Outcome::Released,
            Some(hold) if keys.iter().any(|key| hold.keys.contains(key)) => Outcome::OtherKeys,
            _ => Outcome::NotHeld,
        };
        assert_eq!(outcome, expected, "a release needs the current token and its keys (OP-5)");
        if outcome == Outcome::Released {
            self.holds.retain(|held, _| held.value() != token);
        }
    }

    /// Checks a waiter's answer, and returns the token if it is a grant.
    pub(crate) fn answered(&mut self, now: Instant, answer: &Answer) -> Option<Token> {
        let is_meant = |Waiter { request, keys, method, is_replaced, .. }: &Waiter| {
            (request.connection, request.id, &keys[0]) == (answer.connection, answer.id, &answer.key)
                && (*method == Method::Set) == answer.is_set
                && *is_replaced == (answer.reply == Reply::TakenOver)
        };
        let at = self.waiters.iter().position(is_meant).expect("each waiter is answered once");
        let waiter = self.waiters.remove(at);
        match answer.reply {
            Reply::Granted(token) => {
                // Earlier waiters must be gone or overdue. An overdue one may get its timeout after this
                // grant.
                let overtaken = self.waiters[..at].iter().filter(|other| {
                    let is_over = other.is_replaced || other.deadline.is_some_and(|end| end <= now);
                    !is_over && other.keys.iter().any(|key| waiter.keys.contains(key))
                });
                assert_eq!(overtaken.count(), 0, "first come, first served (OP-9)");
                self.hold(now, &waiter.keys, waiter.method, token, waiter.request);
                Some(token)
            }
            Reply::TimedOut => {
                assert!(waiter.deadline.is_some_and(|end| end <= now), "an early timeout (OP-3)");
                None
            }
            Reply::Busy | Reply::TakenOver => None,
            Reply::Queued => panic!("not a final reply"),
        }
    }

    /// Removes a connection's waiters and returns their number.
    pub(crate) fn disconnected(&mut self, connection: ConnectionId) -> usize {
        let before = self.waiters.len();
        self.waiters.retain(|waiter| waiter.request.connection != connection);
        before - self.waiters.len()
    }

    pub(crate) fn finish(&self) {
        assert!(self.waiters.is_empty(), "a waiter was never answered");
    }

    fn hold(&mut self, now: Instant, keys: &[Key], method: Method, token: Token, request: Acquire) {
        assert!(token.value() > self.last_token, "tokens rise (FI-6)");
        assert!(!keys.iter().any(|key| self.is_held(now, key)), "one holder (OP-6)");
        self.last_token = token.value();
        let owner = (method == Method::Once).then_some(request.id);
        let deadline = now + request.lease.duration();
        self.holds.insert(token, Hold { keys: keys.to_vec(), deadline, owner });
    }

    fn is_held(&self, now: Instant, key: &Key) -> bool {
        self.holds.values().any(|hold| now < hold.deadline && hold.keys.contains(key))
    }

    fn queue(&self, key: &Key) -> impl Iterator<Item = &Waiter> {
        self.waiters.iter().filter(move |waiter| waiter.keys.contains(key))
    }
}
