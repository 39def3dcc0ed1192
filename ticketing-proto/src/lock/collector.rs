//! Lets a gateway find out, without a request to the leader, whether an acquire would have to wait.

use super::Holds;
use crate::id::RequestId;
use crate::key::Key;

/// An acquire that may have come to collect its grant.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Collector<'a> {
    request: RequestId,
    keys: &'a [Key],
    /// Whether the acquire presents a queue position.
    pub was_queued: bool,
}

impl<'a> Collector<'a> {
    /// Describes an acquire.
    #[must_use]
    pub const fn new(request: RequestId, keys: &'a [Key], was_queued: bool) -> Self {
        Self { request, keys, was_queued }
    }

    /// Returns whether the acquire has a hold, or was queued for keys that have since become free.
    #[must_use]
    pub fn can_collect<X: Default>(self, holds: &Holds<X>) -> bool {
        let is_held = |key: &Key| holds.look_up(key.as_key_ref()).id().is_some_and(|id| holds.is_held(id));
        holds.find_request(self.request).is_some() || self.was_queued && !self.keys.iter().any(is_held)
    }
}
