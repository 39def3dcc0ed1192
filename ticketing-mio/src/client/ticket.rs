//! A lock that is held, and what is under way to it and from it.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use ticketing_host::client as host;
use ticketing_proto::client::{AcquireError, ReleaseError, Released};
use ticketing_proto::id::Token;
use ticketing_proto::time::Instant;

use super::block::block_on;

/// A granted lock, held at least until [`valid_until`](Self::valid_until).
///
/// Call [`release`](Self::release) to release the lock and learn the outcome. Dropping the ticket releases it
/// in the background (`CR-3`). Dropping never blocks or panics, on any thread. If the client's driver has
/// already stopped, the lock stays held until its lease expires.
///
/// A ticket keeps its client's connections open.
#[derive(Debug)]
#[must_use = "dropping a ticket releases the lock"]
pub struct Ticket(pub(crate) host::Ticket);

impl Ticket {
    /// Returns the lock's key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.0.key()
    }

    /// Returns the fencing token (`FI-6`).
    ///
    /// Pass it to the protected resource, which should reject tokens lower than the highest it has seen.
    #[must_use]
    pub const fn token(&self) -> Token {
        self.0.token()
    }

    /// Returns the instant until which the hold is guaranteed (`CD-3`), on the clock of [`now`](crate::now).
    ///
    /// The client counts the lease from just before it sent the request and subtracts 0.1%. The guarantee
    /// holds if the server's clock runs at most 1000 ppm faster than this host's.
    #[must_use]
    pub const fn valid_until(&self) -> Instant {
        self.0.valid_until()
    }

    /// Returns [`valid_until`](Self::valid_until) as wall-clock time, for display and logs.
    ///
    /// Do not base decisions on it: it becomes wrong when the system time is changed.
    #[must_use]
    pub fn valid_until_estimate(&self) -> SystemTime {
        self.0.valid_until_estimate()
    }

    /// Returns the guaranteed remaining lease, or zero if it has expired (`CD-5`).
    ///
    /// Check it before each step that needs the lock. The process can still be paused right after the check,
    /// so also use the fencing [`token`](Self::token).
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// Releases the lock and blocks until the server responds.
    ///
    /// # Errors
    /// Fails with [`ReleaseError::Unconfirmed`] after 5 s without a response (`CR-1`). The lock may then stay
    /// held until its lease expires.
    pub fn release(self) -> Result<Released, ReleaseError> {
        self.begin_release().wait()
    }

    /// Starts releasing the lock without blocking.
    pub fn begin_release(self) -> Releasing {
        Releasing(self.0.release())
    }
}

/// A pending acquire. Dropping it cancels the acquire, and a late grant is released immediately (`CA-11`).
///
/// It can also be awaited on any executor.
#[derive(Debug)]
#[must_use = "an acquire that is dropped is cancelled"]
pub struct Acquiring(pub(super) host::Acquiring);

impl Acquiring {
    /// Takes the result if it is ready, without blocking. With an [embedded](super::ClientBuilder::embed)
    /// client, call this after each turn.
    ///
    /// # Panics
    /// Panics if the result was already taken.
    pub fn claim(&mut self) -> Option<Result<Ticket, AcquireError>> {
        claim(self)
    }

    /// Blocks until the acquire completes.
    ///
    /// # Errors
    /// The [`AcquireError`] reports whether the lock is certainly not held.
    pub fn wait(self) -> Result<Ticket, AcquireError> {
        block_on(self)
    }
}

impl Future for Acquiring {
    type Output = Result<Ticket, AcquireError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(Ticket)
    }
}

/// A pending release. If it is dropped, the release continues in the background.
///
/// It can also be awaited on any executor.
#[derive(Debug)]
#[must_use = "check the result to know whether the release was confirmed"]
pub struct Releasing(pub(super) host::Releasing);

impl Releasing {
    /// Takes the result if it is ready, without blocking. With an [embedded](super::ClientBuilder::embed)
    /// client, call this after each turn.
    ///
    /// # Panics
    /// Panics if the result was already taken.
    pub fn claim(&mut self) -> Option<Result<Released, ReleaseError>> {
        claim(self)
    }

    /// Blocks until the release completes.
    ///
    /// # Errors
    /// Fails like [`Ticket::release`].
    pub fn wait(self) -> Result<Released, ReleaseError> {
        block_on(self)
    }
}

impl Future for Releasing {
    type Output = Result<Released, ReleaseError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

/// What a future has now, without anybody to be woken for it.
fn claim<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    match Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => Some(outcome),
        Poll::Pending => None,
    }
}
