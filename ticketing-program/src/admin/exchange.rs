//! The deadline of an admin request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The time allowed from accept to the last byte of the response. For an event stream, it applies to each
/// event.
pub(super) const EXCHANGE: Duration = Duration::from_secs(20);

/// The peer address and deadline of a connection, which carries one request.
#[derive(Clone)]
pub(super) struct Exchange {
    pub(super) peer: SocketAddr,
    end: Arc<watch::Sender<Instant>>,
}

impl Exchange {
    pub(super) fn begin(peer: SocketAddr) -> Self {
        Self { peer, end: Arc::new(watch::Sender::new(Instant::now() + EXCHANGE)) }
    }

    /// Restarts the timeout after the client has accepted an event.
    pub(super) fn goes_on(&self) {
        self.end.send_replace(Instant::now() + EXCHANGE);
    }

    /// Waits until the deadline has passed.
    pub(super) async fn is_overdue(&self) {
        loop {
            let end = *self.end.borrow();
            if end <= Instant::now() {
                break;
            }
            sleep_until(end).await;
        }
    }
}
