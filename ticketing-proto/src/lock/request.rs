//! The internal form of all acquires.

use super::record::{Owner, Terms};
use super::{Acquire, Resumable};
use crate::key::KeyRef;
use crate::label::Label;
use crate::sharing::Limit;

/// An acquire in any protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    pub(super) acquire: Acquire,
    /// At least one key, in ascending order.
    pub(super) keys: &'a [KeyRef<'a>],
    pub(super) kind: Kind<'a>,
}

/// The table's method that received a request. It determines how retries are recognized and
/// how the reply is sent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind<'a> {
    Single,
    Set,
    Once,
    Resumable(&'a Resumable<'a>),
}

impl<'a> Request<'a> {
    #[inline]
    pub(super) const fn label(self) -> Option<&'a Label> {
        if let Kind::Resumable(copy) = self.kind { copy.label.as_ref() } else { None }
    }

    #[inline]
    pub(super) const fn limit(self) -> Limit {
        if let Kind::Resumable(copy) = self.kind { copy.limit } else { Limit::EXCLUSIVE }
    }

    #[inline]
    pub(super) fn terms(self) -> Terms {
        let Acquire { connection, id, lease, .. } = self.acquire;
        match self.kind {
            Kind::Single | Kind::Set => Terms::new(lease, Owner::Anonymous),
            Kind::Once => Terms::new(lease, Owner::Retryable { id, connection }),
            Kind::Resumable(copy) => {
                Terms::extended(lease, copy.request, copy.label.clone(), copy.attempt).with_limit(copy.limit)
            }
        }
    }
}
