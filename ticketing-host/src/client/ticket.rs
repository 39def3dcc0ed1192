//! A lock that is held, and the futures that end in one or give one back.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use ticketing_proto::client::{
    AcquireError, AcquireId, AcquireOptions, Broker, Grant, ReleaseError, ReleaseId, Released,
};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;

use super::shared::{Handle, Wait};
use crate::clock;

/// A granted lock, held at least until [`valid_until`](Self::valid_until).
///
/// Call [`release`](Self::release) to release the lock and learn the outcome. Dropping the ticket releases it
/// in the background (`CR-3`). Dropping never blocks or panics, on any thread. If the client's driver has
/// already stopped, the lock stays held until its lease expires.
///
/// A ticket keeps its client's connections open.
#[must_use = "dropping a ticket releases the lock"]
pub struct Ticket {
    handle: Arc<Handle>,
    grant: Grant,
    is_released: bool,
}

impl Ticket {
    /// Returns the lock's key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.grant.key.as_str()
    }

    /// Returns the fencing token (`FI-6`).
    ///
    /// Pass it to the protected resource, which should reject tokens lower than the highest it has seen.
    #[must_use]
    pub const fn token(&self) -> Token {
        self.grant.token
    }

    /// Returns the instant until which the hold is guaranteed (`CD-3`), on the clock of [`now`](clock::now).
    ///
    /// The client counts the lease from just before it sent the request and subtracts 0.1%. The guarantee
    /// holds if the server's clock runs at most 1000 ppm faster than this host's. Where the clock is
    /// host-wide, the instant is also valid in other processes on this host.
    #[must_use]
    pub const fn valid_until(&self) -> Instant {
        self.grant.valid_until
    }

    /// Returns [`valid_until`](Self::valid_until) as wall-clock time, for display and logs.
    ///
    /// Do not base decisions on it: it becomes wrong when the system time is changed.
    #[must_use]
    pub fn valid_until_estimate(&self) -> SystemTime {
        let (now, date) = (clock::now(), SystemTime::now());
        date + self.grant.valid_until.saturating_since(now) - now.saturating_since(self.grant.valid_until)
    }

    /// Returns the guaranteed remaining lease, or zero if it has expired (`CD-5`).
    ///
    /// Check it before each step that needs the lock. The process can still be paused right after the check,
    /// so also use the fencing [`token`](Self::token).
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.grant.valid_until.saturating_since(clock::now())
    }

    /// Releases the lock. The release starts with this call, even if the future is never polled.
    ///
    /// # Errors
    /// Fails with [`ReleaseError::Unconfirmed`] after 5 s without a response (`CR-1`). The lock may then stay
    /// held until its lease expires.
    pub fn release(mut self) -> Releasing {
        self.is_released = true;
        let Grant { key, token, .. } = &self.grant;
        Releasing::begin(&self.handle, key, *token)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_released {
            let Grant { key, token, .. } = &self.grant;
            self.handle.call(|broker, now| broker.discard(now, key.clone(), *token));
        }
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket")
            .field("key", &self.key())
            .field("token", &self.token())
            .field("remaining", &self.remaining())
            .finish()
    }
}

/// A pending acquire. Dropping it cancels the acquire, and a late grant is released immediately (`CA-11`).
#[must_use = "an acquire is cancelled when its future is dropped"]
pub struct Acquiring {
    handle: Arc<Handle>,
    state: State,
}

enum State {
    /// Nothing was sent.
    Refused(AcquireError),
    Waiting(AcquireId),
    Over,
}

impl Acquiring {
    /// Begins an acquire, in one of the ways that a broker has for that.
    pub(super) fn begin(
        handle: &Arc<Handle>,
        key: &str,
        options: AcquireOptions,
        acquire: fn(&mut Broker, Instant, &str, AcquireOptions) -> Result<AcquireId, AcquireError>,
    ) -> Self {
        let begun = handle.call(|broker, now| acquire(broker, now, key, options));
        let state = begun.map_or_else(State::Refused, State::Waiting);
        Self { handle: Arc::clone(handle), state }
    }
}

impl Future for Acquiring {
    type Output = Result<Ticket, AcquireError>;

    /// # Panics
    /// Panics if polled after completion.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = match std::mem::replace(&mut self.state, State::Over) {
            State::Refused(error) => Err(error),
            State::Waiting(id) => match self.handle.poll_acquire(cx, id) {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => {
                    self.state = State::Waiting(id);
                    return Poll::Pending;
                }
            },
            State::Over => panic!("acquire polled after completion"),
        };
        let handle = Arc::clone(&self.handle);
        Poll::Ready(outcome.map(|grant| Ticket { handle, grant, is_released: false }))
    }
}

impl Drop for Acquiring {
    fn drop(&mut self) {
        if let State::Waiting(id) = self.state {
            self.handle.leave(Wait::Acquire(id));
        }
    }
}

impl fmt::Debug for Acquiring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquiring").finish_non_exhaustive()
    }
}

/// A pending release. If it is dropped, the release continues in the background.
#[must_use = "check the result to know whether the release was confirmed"]
pub struct Releasing {
    handle: Arc<Handle>,
    id: Option<ReleaseId>,
}

impl Releasing {
    pub(super) fn begin(handle: &Arc<Handle>, key: &Key, token: Token) -> Self {
        let id = handle.call(|broker, now| broker.release(now, key, token));
        Self { handle: Arc::clone(handle), id: Some(id) }
    }
}

impl Future for Releasing {
    type Output = Result<Released, ReleaseError>;

    /// # Panics
    /// Panics if polled after completion.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let id = self.id.expect("release polled after completion");
        let outcome = self.handle.poll_release(cx, id);
        if outcome.is_ready() {
            self.id = None;
        }
        outcome
    }
}

impl Drop for Releasing {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.handle.leave(Wait::Release(id));
        }
    }
}

impl fmt::Debug for Releasing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Releasing").finish_non_exhaustive()
    }
}
