//! The gateway's link to the lock server.

use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::time::Duration;

use ticketing_host::server::{RejectedBy, Rejection};
use ticketing_proto::lock::HoldCheck;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream that carries the lock protocol without TLS.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// A pending [`Backend::connect`].
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn Transport>>> + Send>>;

/// The server or cluster behind a gateway.
pub trait Backend: Send + Sync + 'static {
    /// Connects to the current leader, waiting for one if necessary. The gateway applies its own timeout.
    ///
    /// The stream should close when another node becomes the leader. The gateway then connects again.
    ///
    /// The gateway opens up to six streams for each credential in use. Renewals, releases and cancels have streams of
    /// their own, so one stream should not delay another.
    fn connect(&self) -> Connecting;

    /// Checks whether a load balancer should send requests to this gateway.
    ///
    /// # Errors
    /// Returns the reason if it should not.
    fn readiness(&self) -> Result<(), String>;

    /// Returns bounds on the time by other hosts' clocks, from any origin. A cluster node must implement this,
    /// because its own clock may be wrong while it is not the leader.
    ///
    /// The time between two calls must be at least the later lower bound minus the earlier upper bound. The default,
    /// `None`, means that this host's clock also times the leases.
    fn peer_time(&self) -> Option<RangeInclusive<Duration>> {
        None
    }

    /// Applies `check` to the holds that this process knows. The result only decides whether an acquire that gets no
    /// waiting place is sent to the leader, so it may be stale. The default implementation knows no holds.
    #[doc(hidden)]
    fn check_holds(&self, check: HoldCheck<'_>) -> bool {
        matches!(check, HoldCheck::HasRoom(..))
    }

    /// Returns whether the server is not part of a cluster, which responses then tell callers (`HT-8`). The default
    /// is `false`.
    fn is_standalone(&self) -> bool {
        false
    }

    /// Reports a rejected caller, for the server's log and metrics. The default implementation does nothing.
    ///
    /// Callers control how often this happens, so limit the rate of any logging.
    fn report(&self, peer: SocketAddr, rejection: Rejection<'_>, by: RejectedBy) {
        let _ = (peer, rejection, by);
    }
}
