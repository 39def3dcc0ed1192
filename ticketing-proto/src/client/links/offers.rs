//! Refuses servers whose description of themselves does not fit the configuration (`XN-5`, `XN-6`).

use super::Links;
use crate::client::error::{Failure, WrongService};
use crate::wire::extended::Features;

impl Links {
    /// Checks the offer in a challenge.
    pub(in crate::client) const fn check_offer(&self, offered: Features) -> Result<(), WrongService> {
        WrongService::check(offered, self.addresses.len(), self.expects_secret)
    }

    /// Returns the error for new acquires and queries, while the latest attempt at some address was refused.
    pub(in crate::client) fn wrong_service(&self) -> Option<WrongService> {
        self.links.iter().find_map(|link| match link.failure {
            Some(Failure::WrongService(error)) => Some(error),
            _ => None,
        })
    }

    /// Returns whether any node has named a leader, which a standalone server never does (`RD-3`).
    pub(in crate::client) const fn has_leader_hint(&self) -> bool {
        self.hint.is_some()
    }
}
