//! The part of the [`Broker`] API with which the adapters and the CLI check their configuration.

use super::Broker;

#[doc(hidden)]
impl Broker {
    /// Makes the client refuse a server that asks for no secret. Call it before the first connection is made.
    pub const fn expect_secret(&mut self) {
        self.state.links.expects_secret = true;
    }

    /// Returns whether any node has named a leader, which a standalone server never does (`RD-3`).
    #[must_use]
    pub const fn has_leader_hint(&self) -> bool {
        self.state.links.has_leader_hint()
    }
}
