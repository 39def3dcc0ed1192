//! Lets a gateway find out, without a request to the leader, whether an acquire would have to wait.

use super::Holds;
use crate::id::RequestId;
use crate::key::Key;
use crate::sharing::Limit;

/// A condition on the holds of a table or a replica.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum HoldCheck<'a> {
    /// This request has a hold.
    IsGranted(RequestId),
    /// Each key has room for a hold with this limit. Earlier waiters may still block that hold.
    HasRoom(&'a [Key], Limit),
}

impl HoldCheck<'_> {
    /// Returns whether `holds` meet the condition.
    #[must_use]
    pub fn passes<X: Default>(self, holds: &Holds<X>) -> bool {
        match self {
            Self::IsGranted(request) => holds.find_request(request).is_some(),
            Self::HasRoom(keys, limit) => {
                let mut known = keys.iter().filter_map(|key| holds.look_up(key.as_key_ref()).id());
                known.all(|key| holds.admits(key, limit))
            }
        }
    }
}
