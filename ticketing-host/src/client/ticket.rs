//! Tickets, and the futures that acquire and release them.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use ticketing_proto::checkpoint::{Checkpoint, Report};
use ticketing_proto::client::internal::{
    Ending, KeySet, Notice, RELEASE_TIMEOUT, TicketEnd, TicketId, TrackedHold,
};
use ticketing_proto::client::{
    AcquireError, AcquireId, Broker, CallError, Grant, Issued, Loss, ReleaseError, ReleaseId, Released,
    ScopeInput,
};
use ticketing_proto::id::{RequestId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;

use super::call::Call;
use super::loss::LossWatch;
use super::pause::Pause;
use super::shared::Handle;
use super::wakers::Wait;
use crate::clock;

/// A granted lock, held at least until [`expires_at`](Self::expires_at).
///
/// Call [`release`](Self::release) to release the lock and learn the outcome. Dropping the ticket releases it
/// in the background (`CR-3`). Dropping never waits for the network or panics, on any thread.
///
/// **Release or drop even a lost ticket.** A renewing ticket's lock outlives the [close](super::Client::close) of its
/// client and the shutdown of its runtime, although the ticket then gains no validity. On the base protocol, a lock
/// whose client has stopped is left to expire.
///
/// A ticket keeps its client's connections open. Bind it to a variable for as long as the work runs:
/// `let _ = …` and `.is_ok()` drop the ticket immediately, without a compiler warning.
#[must_use = "dropping a ticket releases the lock"]
pub struct Ticket {
    pub(super) handle: Arc<Handle>,
    pub(super) id: TicketId,
    grant: Grant,
    slot: u16,
    /// The broker forgets the request ID at a loss, but the server's hold can outlast that and accept a job's failure.
    request: Option<RequestId>,
    set: KeySet,
    is_released: bool,
    /// Whether a report has shown that the server lacks jobs. Asking again would replace a connection.
    lacks_jobs: AtomicBool,
}

impl Ticket {
    /// Returns the lock's key, or the first of its [`keys`](Self::keys).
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

    /// Returns the lowest number from 0 that no other holder of the key had at the grant (`SH-4`).
    ///
    /// The slot is below the acquire's limit, so it is 0 for an exclusive lock. It never changes. A resource behind
    /// a semaphore should keep the highest token per slot (`SH-8`).
    #[must_use]
    pub const fn slot(&self) -> u16 {
        self.slot
    }

    /// Returns the expiry of the original grant (`CD-3`), on the clock of [`now`](clock::now).
    ///
    /// This value never changes. [`expires_at`](Self::expires_at) also reflects renewal and loss.
    ///
    /// The client counts the lease from just before it sent the request, adds any time that the server
    /// reports the request was queued (`XA-6`), and subtracts 0.1%. The guarantee
    /// holds if the server's clock runs at most 1000 ppm faster than this host's. Where the clock is
    /// host-wide, the instant is also valid in other processes on this host.
    #[must_use]
    pub const fn valid_until(&self) -> Instant {
        self.grant.valid_until
    }

    /// Returns [`expires_at`](Self::expires_at) as wall-clock time, for display and logs.
    ///
    /// Do not base decisions on it: it becomes wrong when the system time is changed.
    #[must_use]
    pub fn valid_until_estimate(&self) -> SystemTime {
        let now = clock::now();
        let date = SystemTime::now();
        let expires_at = self.expires_at();
        date + expires_at.saturating_since(now) - now.saturating_since(expires_at)
    }

    /// Returns the guaranteed remaining lease, or zero once the lock is [lost](Self::loss) (`CD-5`).
    ///
    /// Check it before each step that needs the lock. The process can still be paused right after the check,
    /// so also use the fencing [`token`](Self::token).
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.with_hold(|hold, now| hold.expires_at().saturating_since(now))
    }

    /// Returns every key of the lock, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        let others = self.set.iter().flat_map(|set| set.iter().skip(1));
        std::iter::once(self.key()).chain(others.map(AsRef::as_ref))
    }

    /// Returns the instant until which the hold is guaranteed, including confirmed renewals (`XR-4`).
    ///
    /// After a loss, the instant is in the past.
    #[must_use]
    pub fn expires_at(&self) -> Instant {
        self.with_hold(|hold, _| hold.expires_at())
    }

    /// Returns why the lock was lost, or `None` while the ticket is valid. Loss is final.
    ///
    /// The client learns that an operator broke the lock only when it next renews.
    #[must_use]
    pub fn loss(&self) -> Option<Loss> {
        self.with_hold(TrackedHold::loss)
    }

    /// Returns why renewals have been refused since the last confirmed one, such as a revoked secret or key
    /// prefix. After [`Loss::Expired`], this is the cause of the expiry.
    #[must_use]
    pub fn renewal_error(&self) -> Option<CallError> {
        self.with_hold(|hold, _| hold.renewal_error())
    }

    /// Waits until the lock is lost. Race the protected work against this future, which is cancel-safe.
    pub async fn lost(&self) -> Loss {
        self.watch().await.unwrap_or(Loss::NotHeld)
    }

    /// Like [`lost`](Self::lost), but does not borrow the ticket, so another task can await it.
    pub fn watch(&self) -> LossWatch {
        if self.with_hold(|hold, _| hold.is_base()) {
            // The broker counts the loss of a base ticket only on request.
            self.handle.call(|broker, now| broker.watch(now, &self.grant.key, self.grant.token));
        }
        self.watch_for(Notice::Loss)
    }

    pub(super) fn watch_for(&self, notice: Notice) -> LossWatch {
        LossWatch::new(Arc::clone(&**self.handle), self.id, notice)
    }

    /// Returns the reason for `notice`, once it is due.
    pub(super) fn reason(&self, notice: Notice) -> Option<Loss> {
        self.with_hold(|hold, now| hold.reason(now, notice))
    }

    /// Returns the time, and the validity that a scoped call has then.
    pub(super) fn validity(&self) -> (Instant, ScopeInput) {
        self.with_hold(|hold, now| (now, hold.validity()))
    }

    /// Returns a second handle that does not release the lock when dropped. It must not outlive this ticket,
    /// unless a guard does.
    pub(super) fn alias(&self) -> Self {
        Self {
            handle: Arc::clone(&self.handle),
            grant: self.grant.clone(),
            set: self.set.clone(),
            is_released: true,
            lacks_jobs: AtomicBool::new(false),
            ..*self
        }
    }

    pub(super) fn has_guards(&self) -> bool {
        self.with_hold(|hold, _| hold.has_guards())
    }

    /// Marks the hold as a term of a campaign.
    pub(super) fn begin_term(&self) {
        self.handle.expiry.update(|leases, _| leases.holds.begin_term(self.id));
    }

    /// Ends the ticket of work that has stopped, if the work was signalled.
    pub(super) fn end_work(&self) {
        self.handle.expiry.update(|leases, now| leases.holds.end_work(now, self.id));
    }

    fn with_hold<R>(&self, read: impl FnOnce(&TrackedHold, Instant) -> R) -> R {
        self.handle.expiry.update(|leases, now| {
            read(leases.holds.get(self.id).expect("a hold is removed only with its ticket"), now)
        })
    }

    /// Renews the original lease and returns the new expiry. The token stays the same (`XR-1`).
    ///
    /// # Errors
    /// `NotHeld` means that the lock is lost. After any other error, such as `Unsupported` on the base
    /// protocol, the ticket keeps its previous validity.
    pub fn renew(&self) -> Call<Instant> {
        self.begin_renew(None)
    }

    /// Extends the hold to at least `lease` from now: 1 to 250 s, rounded up to whole seconds.
    ///
    /// # Errors
    /// Fails like [`renew`](Self::renew).
    pub fn renew_for(&self, lease: Duration) -> Call<Instant> {
        self.begin_renew(Some(lease))
    }

    fn begin_renew(&self, lease: Option<Duration>) -> Call<Instant> {
        let Grant { key, token, .. } = &self.grant;
        Call::begin(&self.handle, Broker::claim_renew, |broker, now| broker.renew(now, key, *token, lease))
    }

    /// Raises the key's checkpoint to `number`, or only reads it if `number` is 0 (`CP-2`).
    pub(super) fn advance(&self, number: u64, time: u64) -> Call<Checkpoint> {
        let Grant { key, token, .. } = &self.grant;
        Call::begin(&self.handle, Broker::claim_advance, |broker, now| {
            broker.advance_checkpoint(now, key, *token, number, time)
        })
    }

    /// Like [`advance`](Self::advance), with a job's result and due time (`JB-15`).
    pub(super) async fn report(&self, report: Report) -> Result<Checkpoint, CallError> {
        if self.lacks_jobs.load(Relaxed) {
            return Err(CallError::Unsupported);
        }
        let Grant { key, token, .. } = &self.grant;
        let begin = |broker: &mut Broker, now| broker.report(now, key, *token, report);
        let result = Call::begin(&self.handle, Broker::claim_advance, begin).await;
        self.lacks_jobs.store(result == Err(CallError::Unsupported), Relaxed);
        result
    }

    /// Sends a report that takes at most 5 s, and cannot end this ticket (`JB-8`).
    pub(super) async fn report_briefly(&self, report: Report) -> Result<Checkpoint, CallError> {
        self.reporter()?(report).await
    }

    /// Returns a function that starts such a report, even after this ticket has been lost or dropped.
    pub(super) fn reporter(&self) -> Result<impl FnOnce(Report) -> Call<Checkpoint> + use<>, CallError> {
        if self.lacks_jobs.load(Relaxed) {
            return Err(CallError::Unsupported);
        }
        let request = self.request.ok_or(CallError::Unsupported)?;
        let handle = Arc::clone(&self.handle);
        let key = self.grant.key.clone();
        let token = self.grant.token;
        Ok(move |report| {
            Call::begin(&handle, Broker::claim_advance, |broker, now| {
                broker.report_result(now, &key, token, request, report)
            })
        })
    }

    /// Returns the secret that authorizes renewal (`XA-1`), or `None` on the base protocol or after a loss.
    #[must_use]
    pub fn request_id(&self) -> Option<RequestId> {
        self.handle.look(|broker| broker.request_id(&self.grant.key, self.grant.token))
    }

    /// Gives up the ticket without releasing the lock, and stops automatic renewal.
    ///
    /// Another process can then renew or release the lock with its key, token and
    /// [`request_id`](Self::request_id). Otherwise the lock expires with its lease. If the ticket has
    /// [guards](Self::guard), renewal stops with the last of them.
    pub fn detach(mut self) {
        self.end(Ending::Detach);
    }

    fn end(&mut self, ending: Ending) -> TicketEnd {
        self.is_released = true;
        let end = self.handle.with_holds(|broker, holds, now| holds.end_ticket(now, self.id, ending, broker));
        if end == TicketEnd::Guarded {
            self.handle.arm_expiry();
        }
        end
    }

    /// Ends one guard, and with the last one a hold whose ticket has ended.
    pub(super) fn end_guard(&self) {
        self.handle.with_holds(|broker, holds, now| holds.end_guard(now, self.id, broker));
    }

    /// Releases the lock. The release starts with this call, even if the future is never polled.
    ///
    /// # Errors
    /// Fails with [`ReleaseError::Unconfirmed`] after 5 s without a response (`CR-1`). The lock may then stay
    /// held until its lease expires. Fails with [`ReleaseError::Guarded`] if the ticket has [guards](Self::guard), the
    /// last of which then releases the lock.
    pub fn release(mut self) -> Releasing {
        let end = self.end(Ending::Release);
        Releasing::new(&self.handle, end)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.is_released {
            self.end(Ending::Discard);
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
    set: KeySet,
}

enum State {
    /// The acquire failed before anything was sent.
    Refused(AcquireError),
    Waiting(AcquireId),
    Done,
}

impl Acquiring {
    /// Starts an acquire by calling `acquire` on the broker.
    pub(super) fn begin(
        handle: &Arc<Handle>,
        set: KeySet,
        acquire: impl FnOnce(&mut Broker, Instant) -> Result<AcquireId, AcquireError>,
    ) -> Self {
        let begun = handle.call(acquire);
        let state = begun.map_or_else(State::Refused, State::Waiting);
        Self { handle: Arc::clone(handle), state, set }
    }
}

impl Future for Acquiring {
    type Output = Result<Ticket, AcquireError>;

    /// # Panics
    /// Panics if polled after completion.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let State::Waiting(id) = self.state else {
            let State::Refused(error) = std::mem::replace(&mut self.state, State::Done) else {
                panic!("acquire polled after completion");
            };
            return Poll::Ready(Err(error));
        };
        let outcome = ready!(self.handle.poll_acquire(cx, id, &self.set));
        self.state = State::Done;
        let Issued { grant, slot, request, .. } = outcome?;
        Poll::Ready(Ok(Ticket {
            slot,
            request,
            handle: Arc::clone(&self.handle),
            id: (grant.token, id.owner()),
            grant,
            set: self.set.take(),
            is_released: false,
            lacks_jobs: AtomicBool::new(false),
        }))
    }
}

impl Drop for Acquiring {
    fn drop(&mut self) {
        if let State::Waiting(id) = self.state {
            self.handle.cancel_wait(Wait::Acquire(id));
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
    state: Release,
}

enum Release {
    Sent {
        id: ReleaseId,
        was_lost: bool,
    },
    /// The standby sends the release, because the driver has stopped.
    Late {
        id: TicketId,
        was_lost: bool,
        pause: Pause,
    },
    Failed(ReleaseError),
    Done,
}

impl Releasing {
    pub(super) fn begin(handle: &Arc<Handle>, key: &Key, token: Token) -> Self {
        let end = handle.with_holds(|broker, holds, now| holds.release(now, key, token, broker));
        Self::new(handle, end)
    }

    fn new(handle: &Arc<Handle>, end: TicketEnd) -> Self {
        let state = match end {
            TicketEnd::Releasing { id, was_lost } => Release::Sent { id, was_lost },
            TicketEnd::ReleasingLate { id, was_lost } => {
                let pause = Pause::until(handle, clock::now() + RELEASE_TIMEOUT);
                Release::Late { id, was_lost, pause }
            }
            TicketEnd::Guarded => Release::Failed(ReleaseError::Guarded),
            TicketEnd::Done => Release::Failed(ReleaseError::Unconfirmed),
        };
        Self { handle: Arc::clone(handle), state }
    }
}

impl Future for Releasing {
    type Output = Result<Released, ReleaseError>;

    /// # Panics
    /// Panics if polled after completion.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = match self.state {
            Release::Sent { id, was_lost } => after_loss(ready!(self.handle.poll_release(cx, id)), was_lost),
            Release::Late { id, was_lost, ref pause } => {
                let result = ready!(pause.poll(cx, |holds| holds.late_releases.result(id)));
                self.handle.forget_late_release(id);
                after_loss(result.unwrap_or(Err(ReleaseError::Unconfirmed)), was_lost)
            }
            Release::Failed(error) => Err(error),
            Release::Done => panic!("release polled after completion"),
        };
        self.state = Release::Done;
        Poll::Ready(outcome)
    }
}

/// After a loss, an unanswered attempt is no sign of success.
fn after_loss(outcome: Result<Released, ReleaseError>, was_lost: bool) -> Result<Released, ReleaseError> {
    outcome.map(|it| if was_lost && it == Released::Over { Released::NotHeld } else { it })
}

impl Drop for Releasing {
    fn drop(&mut self) {
        match self.state {
            Release::Sent { id, .. } => self.handle.cancel_wait(Wait::Release(id)),
            Release::Late { id, .. } => self.handle.forget_late_release(id),
            Release::Failed(_) | Release::Done => {}
        }
    }
}

impl fmt::Debug for Releasing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Releasing").finish_non_exhaustive()
    }
}
