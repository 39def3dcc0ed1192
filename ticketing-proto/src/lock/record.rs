//! The record of one hold.

use super::Grant;
use super::encoding::Millis;
use super::slab::NONE;
use crate::id::{ConnectionId, RequestId, Token};
use crate::label::Label;
use crate::limits::LeaseSecs;
use crate::sharing::Limit;

/// Identifies a key while it has an entry in [`Holds`](super::Holds).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct KeyId(pub(super) u32);

impl KeyId {
    pub(super) const NONE: Self = Self(NONE);
}

/// Identifies a hold until it ends. It is the index of the entry that stores the hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct HoldId(pub(super) u32);

/// A copy of a hold's fixed-size fields. [`Holds`](super::Holds) resolves its keys, owner and label.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) id: HoldId,
    /// The entry that stores the hold, which has the name of its first key.
    pub(super) key: KeyId,
    pub(super) token: Token,
    pub(super) lease: LeaseSecs,
    /// The index of the hold's details, or `NONE` for an anonymous hold of one key.
    pub(super) details: u32,
}

impl Record {
    pub(super) const fn grant(self) -> Grant {
        Grant { token: self.token, place: self.id.0 }
    }
}

/// The identity by which a later request can refer to a hold, apart from its token.
#[derive(Clone, Copy, Debug)]
pub(super) enum Owner {
    Anonymous,
    /// Granted to [`acquire_once`](super::Backend::acquire_once). Not replicated.
    Retryable {
        id: u64,
        connection: ConnectionId,
    },
    Extended(Extension),
}

/// The state of a hold that was acquired with the extended protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extension {
    pub(super) request: RequestId,
    /// The number of the latest renewal.
    pub(super) renewal: Option<Token>,
    /// The time from the grant to the current deadline.
    pub(super) total: Millis,
    /// Whether other copies of the request may exist, so that its id is finished when the hold ends (`XA-4`).
    /// Not replicated.
    pub(super) is_resumed: bool,
}

/// The contents of a new hold, apart from its keys and token.
#[derive(Debug)]
pub(super) struct Terms {
    pub(super) lease: LeaseSecs,
    pub(super) owner: Owner,
    pub(super) label: Option<Label>,
    pub(super) limit: Limit,
    /// The slot of a restored hold. A new hold gets the lowest free one.
    pub(super) slot: Option<u16>,
}

impl Terms {
    #[inline]
    pub(super) const fn new(lease: LeaseSecs, owner: Owner) -> Self {
        Self { lease, owner, label: None, limit: Limit::EXCLUSIVE, slot: None }
    }

    #[inline]
    pub(super) fn extended(lease: LeaseSecs, request: RequestId, label: Option<Label>, attempt: u16) -> Self {
        let total = Millis::new(lease.duration());
        let extension = Extension { request, renewal: None, total, is_resumed: attempt > 0 };
        Self { label, ..Self::new(lease, Owner::Extended(extension)) }
    }

    #[inline]
    pub(super) fn with_limit(self, limit: Limit) -> Self {
        Self { limit, ..self }
    }
}
