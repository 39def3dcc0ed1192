//! The runtime-independent client, its tickets and its futures.
//!
//! A mutex guards the sans-IO [`Broker`], and a single *driver* owns the sockets. Acquiring, releasing or
//! dropping a ticket only calls the broker and wakes the driver, so it works on any thread, with or without a
//! runtime.
//!
//! The driver in this module runs on any async [`Runtime`](crate::runtime::Runtime). `ticketing-mio` has its
//! own driver and shares the rest.

mod addresses;
mod compat;
mod connect;
mod driver;
mod handle;
#[cfg(all(test, loom))]
mod models;
mod outgoing;
mod shared;
mod ticket;
mod watch;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use ticketing_proto::client::{Broker, BrokerConfig, ConfigError};

pub use compat::*;
pub use handle::{Client, ClientBuilder};
pub use ticket::{Acquiring, Releasing, Ticket};
pub use watch::ClientClosed;

use crate::clock;

/// Building blocks for the drivers of Ticketing's own adapters.
#[doc(hidden)]
pub mod internal {
    use std::sync::Arc;

    pub use super::addresses::Addresses;
    pub use super::outgoing::{Connections, Outgoing, READS_PER_TURN, WRITES_PER_TURN};
    pub use super::shared::Shared;
    pub use super::start;

    /// Creates the first handle of the client whose driver uses `shared`.
    #[must_use]
    pub fn client(shared: Arc<Shared>) -> super::Client {
        super::Client::new(shared)
    }
}

/// How long past its deadline a sent acquire waits for a definite answer that does not say its own grace (`CA-12`): an
/// ordinary timeout is so a certain one.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// Creates the state that a client's handles share with its driver.
///
/// Overrides two fields of `config`: the jitter seed is random for each client (`CC-3`), and the default
/// response grace is 1 s (`CA-12`).
///
/// # Errors
/// Returns [`ConfigError`] if the configuration is invalid.
pub fn start(config: BrokerConfig) -> Result<Arc<shared::Shared>, ConfigError> {
    let jitter_seed = RandomState::new().hash_one(());
    let config = BrokerConfig { jitter_seed, response_grace: RESPONSE_GRACE, ..config };
    Ok(Arc::new(shared::Shared::new(Broker::new(clock::now(), config)?)))
}
