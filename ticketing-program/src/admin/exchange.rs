//! The deadline of an admin request.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// The time allowed from accept to the last byte of the response. For an event stream, it applies to each
/// event.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The peer address and deadline of a connection, which carries one request.
#[derive(Clone)]
pub(super) struct Exchange {
    pub(super) peer: SocketAddr,
    deadline: Arc<watch::Sender<Instant>>,
}

impl Exchange {
    pub(super) fn begin(peer: SocketAddr) -> Self {
        Self { peer, deadline: Arc::new(watch::Sender::new(Instant::now() + REQUEST_TIMEOUT)) }
    }

    /// Restarts the timeout after progress, such as an event that the client has accepted.
    pub(super) fn extend_deadline(&self) {
        self.deadline.send_replace(Instant::now() + REQUEST_TIMEOUT);
    }

    /// Suspends the timeout during `work`, which must have timeouts of its own.
    pub(super) async fn without_deadline<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let result = timeout(REQUEST_TIMEOUT / 2, &mut work).await;
            self.extend_deadline();
            if let Ok(result) = result {
                return result;
            }
        }
    }

    /// Waits until the deadline has passed.
    pub(super) async fn timed_out(&self) {
        loop {
            let deadline = *self.deadline.borrow();
            if deadline <= Instant::now() {
                break;
            }
            sleep_until(deadline).await;
        }
    }
}
