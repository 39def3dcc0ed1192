//! The part of the [`Broker`] API with which the CLI checks its configuration.

use super::Broker;
use crate::wire::extended::Features;

#[doc(hidden)]
impl Broker {
    /// Returns whether any server has offered `features`.
    #[must_use]
    pub const fn was_offered(&self, features: Features) -> bool {
        self.state.links.offers.contains(features)
    }

    /// Returns whether any node has named a leader, which a standalone server never does (`RD-3`).
    #[must_use]
    pub const fn has_leader_hint(&self) -> bool {
        self.state.links.has_leader_hint()
    }
}
