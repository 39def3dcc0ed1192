//! What a connection hears from its peer, and says to it, whatever the wire.

use alloc::vec::Vec;
use core::convert::Infallible;
use core::time::Duration;

use super::close::CloseReason;
use super::role::Role;
use crate::key::KeyRef;
use crate::limits::LeaseSecs;
use crate::lock::{Answer, Asked, Grant, Keys, Outcome};
use crate::wire::{Reason, is_address};

/// One wire: it cuts requests out of a peer's bytes, and makes bytes of answers.
pub(super) trait Codec {
    /// Whether a single request can be told that it is not served, and that nobody knows what became of it. Else the
    /// connection ends, and speaks for all of them (`RD-1`, `CL-10`).
    const REFUSES_SINGLY: bool;
    /// Whether an acquire with the id of an earlier one is the same acquisition, see
    /// [`Locks::acquire_once`](crate::lock::Locks::acquire_once).
    const ASKS_AGAIN: bool;
    /// The keys of a set. A wire without sets has no such value, and so nothing that serves them.
    type Set<'a>: AsKeys<'a>
    where
        Self: 'a;

    /// The next request that is whole, taken off the input.
    ///
    /// # Errors
    /// Nothing behind it can be trusted (`FR-9`).
    fn next<'a, 'i: 'a>(
        &'a mut self,
        input: &mut &'i [u8],
    ) -> Result<Option<Request<'a, Self::Set<'a>>>, CloseReason>;

    /// Whether a request has begun and is not whole.
    fn is_inside_request(&self) -> bool;

    /// The stream has ended.
    ///
    /// # Errors
    /// A request was not whole.
    fn finish(&mut self) -> Result<(), CloseReason>;

    /// Appends an answer. [`Outcome::Unknown`] has none, unless the wire can say so.
    fn answer(answered: &Answered<'_>, out: &mut Vec<u8>);

    /// Appends what a request is told that is not served.
    fn refuse(refused: &Refused<'_>, out: &mut Vec<u8>);
}

/// The keys of a set.
pub(super) trait AsKeys<'a> {
    fn as_keys(&self) -> &Keys<'a>;
}

impl<'a> AsKeys<'a> for Keys<'a> {
    fn as_keys(&self) -> &Self {
        self
    }
}

impl<'a> AsKeys<'a> for Infallible {
    fn as_keys(&self) -> &Keys<'a> {
        match *self {}
    }
}

/// What a peer asks for.
pub(super) enum Request<'a, S> {
    /// The answer carries `id`. Without a `wait` it waits for ever.
    Acquire {
        id: u64,
        wait: Option<Duration>,
        lease: LeaseSecs,
        key: KeyRef<'a>,
    },
    Release {
        id: u64,
        token: u64,
        key: KeyRef<'a>,
    },
    /// The keys are one acquire: all of them or none.
    AcquireSet {
        id: u64,
        wait: Option<Duration>,
        lease: LeaseSecs,
        keys: S,
    },
    ReleaseSet {
        id: u64,
        token: u64,
        keys: S,
    },
    /// It is told why, and may go on.
    Refused(Refused<'a>),
}

/// How a request ends.
#[derive(Clone, Copy)]
pub(super) struct Answered<'a> {
    pub(super) asked: Asked,
    pub(super) id: u64,
    /// Of a set the first one.
    pub(super) key: KeyRef<'a>,
    pub(super) is_set: bool,
    pub(super) outcome: Outcome,
}

impl<'a> From<&'a Answer> for Answered<'a> {
    fn from(answer: &'a Answer) -> Self {
        let &Answer { asked, id, ref key, is_set, outcome, .. } = answer;
        Self { asked, id, key: key.as_key_ref(), is_set, outcome }
    }
}

/// Returns the grant to revoke if the reply is not delivered.
#[inline(always)]
pub(super) const fn revocable(outcome: Outcome) -> Option<Grant> {
    if let Outcome::Granted(grant) = outcome { Some(grant) } else { None }
}

/// A request that is not served: nothing of it was done, nor will be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refused<'a> {
    pub(super) why: Refusal,
    pub(super) asked: Asked,
    pub(super) id: u64,
    /// What came in the key's place.
    pub(super) key: &'a [u8],
}

/// Why a request is not served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    BadKey,
    BadLease,
    /// Longer than the operator allows.
    LongLease(LeaseSecs),
    BadKeySet,
    BadToken,
    /// The connection's credential does not cover a key.
    Forbidden,
    NotActive,
    NoLeader,
    /// Another node leads: that of this number.
    Moved(u8),
}

impl Refusal {
    /// As it is counted.
    pub(super) const fn reason(self) -> Option<Reason> {
        match self {
            Self::BadKey | Self::BadKeySet => Some(Reason::BadKey),
            Self::BadLease | Self::LongLease(_) => Some(Reason::BadLease),
            Self::BadToken => Some(Reason::BadRequest),
            Self::NotActive => Some(Reason::NotActive),
            Self::NoLeader => Some(Reason::NoLeader),
            Self::Forbidden | Self::Moved(_) => None,
        }
    }
}

/// What a node is, as one wire names it: a [`Role`] is the same for all.
#[derive(Clone, Copy, Debug)]
pub(super) enum Standing<'a> {
    Active,
    NotActive,
    NoLeader,
    Moved(Leader<'a>),
}

/// The node that leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leader<'a> {
    /// Where clients of the wire reach it.
    pub(super) address: &'a str,
    /// Its place in the list of nodes, where the wire has one.
    pub(super) slot: u8,
}

impl Standing<'_> {
    /// Why nothing is served; `None`: it is.
    pub(super) const fn refusal(self) -> Option<Refusal> {
        match self {
            Self::Active => None,
            Self::NotActive => Some(Refusal::NotActive),
            Self::NoLeader => Some(Refusal::NoLeader),
            Self::Moved(Leader { slot, .. }) => Some(Refusal::Moved(slot)),
        }
    }
}

impl From<Standing<'_>> for Role {
    fn from(standing: Standing<'_>) -> Self {
        match standing {
            Standing::Active => Self::Active,
            Standing::NotActive => Self::NotActive,
            Standing::NoLeader => Self::NoLeader,
            Standing::Moved(leader) => Self::Moved { leader: leader.address.into() },
        }
    }
}

/// What a server says that answers no request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Notice<'a> {
    /// `RD-1`: as the last frame.
    Moved { leader: &'a str },
    /// `RD-3`
    LeaderChanged { leader: Option<Leader<'a>> },
    /// As the last frame.
    Error(Reason),
}

impl<'a> Notice<'a> {
    /// That the leader is there. What is not an address is none.
    pub(super) fn moved(leader: &'a str) -> Self {
        if is_address(leader) { Self::Moved { leader } } else { Self::Error(Reason::NoLeader) }
    }

    pub(super) fn leader_changed(leader: Option<Leader<'a>>) -> Self {
        Self::LeaderChanged { leader: leader.filter(|leader| is_address(leader.address)) }
    }
}
