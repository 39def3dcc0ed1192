//! Results in a form that the real and the naive table share. It omits the index in a grant.

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::lock::{self, Acquire, Outcome, RequestKind};

/// The `Locks` method that an acquire uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    Single,
    Set,
    /// `acquire_once`: a retry takes over the hold or queue position of the same id.
    Once,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    Granted(Token),
    TimedOut,
    Busy,
    TakenOver,
    /// An [`Answer`] follows.
    Queued,
}

impl Reply {
    pub(crate) fn of(outcome: Option<Outcome>) -> Self {
        match outcome {
            None => Self::Queued,
            Some(Outcome::Granted(grant)) => Self::Granted(grant.token),
            Some(Outcome::TimedOut) => Self::TimedOut,
            Some(Outcome::Busy) => Self::Busy,
            Some(Outcome::TakenOver) => Self::TakenOver,
            Some(other) => panic!("not a result of an acquire: {other:?}"),
        }
    }
}

/// The answer to a waiter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Answer {
    pub(crate) connection: ConnectionId,
    pub(crate) id: u64,
    /// The first key.
    pub(crate) key: Key,
    pub(crate) is_set: bool,
    pub(crate) reply: Reply,
}

impl Answer {
    pub(crate) fn new(request: Acquire, method: Method, keys: &[Key], reply: Reply) -> Self {
        let Acquire { connection, id, .. } = request;
        Self { connection, id, key: keys[0].clone(), is_set: method == Method::Set, reply }
    }

    pub(crate) fn of(answer: lock::Answer) -> Self {
        let lock::Answer { connection, asked, id, key, is_set, outcome } = answer;
        assert_eq!(asked, RequestKind::Waiter);
        Self { connection, id, key, is_set, reply: Reply::of(Some(outcome)) }
    }
}
