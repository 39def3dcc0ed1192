//! The gateway's link to the lock server.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use ticketing_host::server::{RejectedBy, Rejection};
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
    fn connect(&self) -> Connecting;

    /// Checks whether a load balancer should send requests to this gateway.
    ///
    /// # Errors
    /// Returns the reason if it should not.
    fn readiness(&self) -> Result<(), String>;

    /// Reports a rejected caller, for the server's log and metrics. The default implementation does nothing.
    ///
    /// Callers control how often this happens, so limit the rate of any logging.
    fn report(&self, peer: SocketAddr, rejection: Rejection<'_>, by: RejectedBy) {
        let _ = (peer, rejection, by);
    }
}
