//! Keeps the waiting places that a queue has on a full node for the callers at its front.
//!
//! A long poll gives up its place whenever it ends. If any retry could keep that place, the lock would often pass to a
//! caller that is pausing after a refusal, and idle until that caller retried.

use std::collections::BTreeMap;
use std::future::pending;
use std::ops::Bound::{Excluded, Included};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ticketing_proto::id::Position;
use ticketing_proto::key::Key;
use tokio::sync::oneshot;

use crate::problem::Problem;
use crate::request::{Kind, Request};

const LAST_POSITION: Position = Position::new(u64::MAX, u64::MAX);

/// A poll's first key, its position, and a number that distinguishes copies.
type Rank = (Key, Position, u64);

/// The long polls that have a waiting place, and whose callers can restore their queue positions.
#[derive(Default)]
pub(crate) struct Polls(Mutex<Ranking>);

#[derive(Default)]
struct Ranking {
    polls: BTreeMap<Rank, oneshot::Sender<Box<Problem>>>,
    last_number: u64,
}

/// A request's entry in [`Polls`], if it has one. Dropping it removes the entry.
pub(crate) struct Entry<'a> {
    polls: &'a Polls,
    ranked: Option<(Rank, oneshot::Receiver<Box<Problem>>)>,
}

impl Polls {
    /// Adds an admitted request, if it is such a poll.
    pub(crate) fn enter(&self, request: Option<&Request>) -> Entry<'_> {
        let Some((key, position)) = request.and_then(key_and_position) else {
            return Entry { polls: self, ranked: None };
        };
        let (sender, receiver) = oneshot::channel();
        let mut ranking = self.lock();
        ranking.last_number += 1;
        let rank = (key.clone(), position, ranking.last_number);
        ranking.polls.insert(rank.clone(), sender);
        Entry { polls: self, ranked: Some((rank, receiver)) }
    }

    /// Passes the `refusal` of `request` on to the last poll that follows it in its queue. Returns the refusal if there
    /// is no such poll, or if `take_place` fails.
    pub(crate) fn displace(
        &self,
        request: &Request,
        refusal: Problem,
        take_place: impl FnOnce() -> bool,
    ) -> Result<(), Problem> {
        let Some((key, position)) = key_and_position(request) else { return Err(refusal) };
        let later =
            (Excluded((key.clone(), position, u64::MAX)), Included((key.clone(), LAST_POSITION, u64::MAX)));
        let mut ranking = self.lock();
        let Some((last, _)) = ranking.polls.range(later).next_back() else { return Err(refusal) };
        if !take_place() {
            return Err(refusal);
        }
        let last = last.clone();
        let sender = ranking.polls.remove(&last).expect("the poll was found under this lock");
        // A poll that is ending frees its place too.
        let _ = sender.send(Box::new(refusal));
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Ranking> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry<'_> {
    /// Completes once, with the poll's response, if another poll takes its place.
    pub(crate) async fn displaced(&mut self) -> Problem {
        let Some((_, receiver)) = &mut self.ranked else { return pending().await };
        let refusal = receiver.await.expect("only `displace` removes the sender of a live entry");
        self.ranked = None;
        *refusal
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        if let Some((rank, _)) = &self.ranked {
            self.polls.lock().polls.remove(rank);
        }
    }
}

fn key_and_position(request: &Request) -> Option<(&Key, Position)> {
    match &request.0 {
        Kind::Acquire { keys, terms, .. } if terms.poll.is_some() && request.may_wait() => {
            Some((keys.iter().min()?, terms.position?))
        }
        _ => None,
    }
}
