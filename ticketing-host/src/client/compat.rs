//! Deprecated names from earlier releases.

use std::sync::Arc;

use ticketing_proto::client::AcquireOptions;
use ticketing_proto::wire::auth::Secret;

use super::{Acquiring, Client, ClientBuilder, addresses, outgoing, shared};
use crate::runtime::Runtime;

/// Lets [`Client::builder`] infer its runtime.
///
/// All async adapters share one `Client` type. Each implements this trait for it, and the compiler infers `R`
/// if the program contains exactly one implementation.
#[doc(hidden)]
pub trait LinkedRuntime<R> {}

impl Client {
    /// Creates a builder for the async adapter that the program uses.
    ///
    /// If the program uses both `ticketing-tokio` and `ticketing-async-std`, the compiler cannot infer `R`.
    /// Call the adapter's `ClientBuilder::new` instead.
    #[doc(hidden)]
    #[deprecated(note = "use `ClientBuilder::new`")]
    pub fn builder<R: Runtime>() -> ClientBuilder<R>
    where
        Self: LinkedRuntime<R>,
    {
        ClientBuilder::new()
    }

    /// Calls [`acquire_unless_full`](Self::acquire_unless_full).
    #[doc(hidden)]
    #[deprecated(note = "use `acquire_unless_full`")]
    pub fn try_acquire(&self, key: &str, options: AcquireOptions) -> Acquiring {
        self.acquire_unless_full(key, options)
    }

    /// Creates the first handle of a client with a custom driver.
    #[doc(hidden)]
    #[deprecated(note = "use `client::internal::client`")]
    #[must_use]
    pub fn of(shared: Arc<shared::Shared>) -> Self {
        Self::new(shared)
    }
}

impl<R: Runtime> ClientBuilder<R> {
    /// Calls [`secret`](Self::secret).
    #[doc(hidden)]
    #[deprecated(note = "use `secret`")]
    pub fn token(self, token: Secret) -> Self {
        self.secret(token)
    }
}

// `#[deprecated]` has no effect on a re-export, and traits have no aliases.
#[doc(hidden)]
pub use outgoing::Connections;

#[doc(hidden)]
#[deprecated(note = "moved to `client::internal`")]
pub type Addresses = addresses::Addresses;

#[doc(hidden)]
#[deprecated(note = "moved to `client::internal`")]
pub type Outgoing = outgoing::Outgoing;

#[doc(hidden)]
#[deprecated(note = "moved to `client::internal`")]
pub type Shared = shared::Shared;

#[doc(hidden)]
#[deprecated(note = "moved to `client::internal`")]
pub const READS_PER_TURN: usize = outgoing::READS_PER_TURN;

#[doc(hidden)]
#[deprecated(note = "moved to `client::internal`")]
pub const WRITES_PER_TURN: usize = outgoing::WRITES_PER_TURN;
