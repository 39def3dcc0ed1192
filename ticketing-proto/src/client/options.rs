//! Options for acquires that use the extended protocol.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::AcquireOptions;
use super::error::{AcquireError, InvalidLimit};
use super::terms::{Extras, Terms};
use crate::id::{Position, RequestId};
use crate::key::{KeyRef, MAX_KEYS};
use crate::label::Label;
use crate::limits::{DurationField, MAX_LONG_WAIT, MAX_WAIT, UnsupportedDuration, whole_secs_up};
use crate::sharing::Limit;

/// The upper bound of [`default_grace`].
const MAX_DEFAULT_GRACE: Duration = Duration::from_secs(5);
/// The default response grace of a scoped call on a strict broker, where every timeout would be indeterminate (`SC-1`).
const SCOPED_RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// Returns the default [grace](LockOptions::grace) of work under `lease` (`SC-3`).
#[doc(hidden)]
#[must_use]
pub fn default_grace(lease: Duration) -> Duration {
    MAX_DEFAULT_GRACE.min(lease / 10)
}

/// Returns the longest grace of work under a renewing `lease`. The first renewal starts after a third of the lease,
/// and must be confirmed before the grace starts.
#[doc(hidden)]
#[must_use]
pub fn max_grace(lease: Duration) -> Duration {
    lease / 2
}

/// [`AcquireOptions`] plus the options of the extended protocol.
///
/// An acquire that requires the extension fails with [`AcquireError::Unsupported`] against a base server,
/// before it takes a lock (`XN-3`).
///
/// ```
/// use core::time::Duration;
/// use ticketing_proto::client::LockOptions;
///
/// let options = LockOptions::renewing()
///     .wait(Duration::from_mins(10))
///     .label("schema migration")
///     .max_hold(Duration::from_hours(1));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct LockOptions {
    base: AcquireOptions,
    /// The label, or the length of one that is too long.
    label: Result<Label, usize>,
    /// Whether the caller has set a label, which may be empty.
    has_label: bool,
    requires_label: bool,
    requires_extension: bool,
    is_auto_renewed: bool,
    allows_long_wait: bool,
    pub(super) fails_if_full: bool,
    max_hold: Option<Duration>,
    request: Option<RequestId>,
    position: Option<Position>,
    leader_timeout: Option<Duration>,
    limit: Option<u32>,
    is_shared: bool,
    explains_timeout: bool,
    is_wait_exact: bool,
    awaits_first_reply: bool,
    grace: Option<Duration>,
    is_scoped: bool,
}

impl From<AcquireOptions> for LockOptions {
    fn from(base: AcquireOptions) -> Self {
        Self { base, ..Self::new(base.min_work_budget) }
    }
}

impl LockOptions {
    /// Creates options for a lock that renews itself, with no wait and a 30 s lease. Requires the extension.
    ///
    /// Use this for `with_lock` and jobs. A plain acquire with these options returns a ticket that
    /// [renews](Self::auto_renew) until it is released or lost. Such work needs no minimum budget, because it does
    /// not have to fit in one lease.
    pub fn renewing() -> Self {
        Self::new(Duration::ZERO).auto_renew()
    }

    /// Creates options with the defaults of [`AcquireOptions::new`]: at least `min_work_budget` of the lease remains
    /// when the caller receives the ticket. See also [`renewing`](Self::renewing).
    pub const fn new(min_work_budget: Duration) -> Self {
        Self {
            base: AcquireOptions::new(min_work_budget),
            label: Ok(Label::EMPTY),
            has_label: false,
            requires_label: false,
            requires_extension: false,
            is_auto_renewed: false,
            allows_long_wait: false,
            fails_if_full: false,
            max_hold: None,
            request: None,
            position: None,
            leader_timeout: None,
            limit: None,
            is_shared: false,
            explains_timeout: false,
            is_wait_exact: false,
            awaits_first_reply: false,
            grace: None,
            is_scoped: false,
        }
    }

    /// Sets the [timeout for the whole acquire](AcquireOptions::wait). The limit is 255 s, or 65,535 s with
    /// [`auto_renew`](Self::auto_renew) or [`long_wait`](Self::long_wait) (`XA-9`).
    pub fn wait(self, wait: Duration) -> Self {
        Self { base: self.base.wait(wait), ..self }
    }

    /// Sets the [lease](AcquireOptions::lease) of the grant and of each automatic renewal.
    pub fn lease(self, lease: Duration) -> Self {
        Self { base: self.base.lease(lease), ..self }
    }

    /// Sets the [response grace period](AcquireOptions::response_grace).
    pub fn response_grace(self, response_grace: Duration) -> Self {
        Self { base: self.base.response_grace(response_grace), ..self }
    }

    /// Sets the holder label that operators see: up to 128 bytes (`XA-8`). Requires the extension unless the
    /// label is empty.
    ///
    /// The clients of the adapters give a lock that renews itself the default label `HOST pid N`.
    pub fn label(self, label: impl Into<String>) -> Self {
        let text = label.into();
        let label = Label::new(&text).map_err(|_| text.len());
        Self { label, has_label: true, requires_label: !text.is_empty(), ..self }
    }

    /// Sets a label that never fails the acquire. It is truncated to 128 bytes, and omitted on a base server.
    pub fn label_if_supported(self, label: impl Into<String>) -> Self {
        Self { label: Ok(Label::truncated(&label.into())), has_label: true, requires_label: false, ..self }
    }

    /// Renews the hold after each third of its lease, until the ticket is released or lost (`XR-5`). Requires
    /// the extension.
    pub fn auto_renew(self) -> Self {
        Self { is_auto_renewed: true, ..self.long_wait() }
    }

    /// Limits the ticket's total validity, counted from when the caller receives it. The ticket is then lost
    /// with [`Loss::MaxHold`](super::Loss::MaxHold). Requires the extension.
    pub fn max_hold(self, max_hold: Duration) -> Self {
        Self { max_hold: Some(max_hold), ..self.renewable() }
    }

    /// For `with_lock` and jobs: sets how long before the end of the ticket's validity the work is told to stop, if
    /// no renewal is confirmed.
    ///
    /// The default is a tenth of the lease, and at most 5 s. The range is 0 to half the lease. The grace shrinks
    /// where it would cut into `min_work_budget`, and does not bring the signal at [`max_hold`](Self::max_hold)
    /// forward: the server keeps the hold for up to the grace after that instead. A plain acquire has no work to stop,
    /// and fails with [`AcquireError::UnusedGrace`].
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace: Some(grace), ..self }
    }

    /// Marks the acquire as that of a scoped call, which renews its ticket and has a [grace](Self::grace).
    #[doc(hidden)]
    pub fn scoped(self) -> Self {
        Self { is_scoped: true, ..self.auto_renew().await_first_reply() }
    }

    /// Lets up to `limit` holders, 1 to 65,535, have the key at the same time, as in a semaphore (`SH-1`).
    ///
    /// The default is 1. If callers disagree, the lowest limit among the holders applies (`SH-3`). A limit above 1
    /// requires a single key, and a server with the sharing feature (`SH-10`).
    pub fn limit(self, limit: u32) -> Self {
        Self { limit: Some(limit), ..self }
    }

    /// Takes the read side of a read-write lock, whose write side is an ordinary acquire. This is the highest
    /// [`limit`](Self::limit), and cannot be combined with that option.
    pub fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// Fails with [`AcquireError::Blocked`], which names the key, its holder and the number of waiters, in place
    /// of [`AcquireError::Timeout`] (`SH-13`). This costs no extra round trip.
    ///
    /// The error is still `Timeout` if no server reported a cause. [`AcquireError::is_timeout`] covers both.
    pub fn explain_timeout(self) -> Self {
        Self { explains_timeout: true, ..self }
    }

    /// Requires the extension, so that the caller can rely on manual renewal.
    pub fn renewable(self) -> Self {
        Self { requires_extension: true, ..self }
    }

    /// Allows a wait of up to 65,535 s without automatic renewal. Requires the extension.
    pub fn long_wait(self) -> Self {
        Self { allows_long_wait: true, ..self.renewable() }
    }

    /// Gives up when the wait ends, without rounding it up to whole seconds. Requires the extension.
    #[doc(hidden)]
    pub fn exact_wait(self, wait: Duration) -> Self {
        Self { is_wait_exact: true, ..self.renewable().wait(wait) }
    }

    /// Gives a short wait the 5 s of an immediate attempt until a server has queued it (`XA-3`). Scoped calls, the CLI
    /// and the HTTP API do this.
    #[doc(hidden)]
    pub fn await_first_reply(self) -> Self {
        Self { awaits_first_reply: true, ..self }
    }

    /// Fails with [`AcquireError::ClientCapacity`] instead of queueing at the in-flight limit (`CC-5`).
    pub fn unless_full(self) -> Self {
        Self { fails_if_full: true, ..self }
    }

    /// Uses a request ID that a gateway's caller chose (`XA-2`). Requires the extension.
    ///
    /// Other acquires, in this client or another, may use the same ID. This acquire therefore gives up by
    /// withdrawing its own copies (`XA-5`) and never cancels the ID. It can fail with
    /// [`AcquireError::Superseded`] or [`AcquireError::Finished`].
    ///
    /// Only the server's timeout finishes the ID, and it may come up to 1 s after the deadline. Use a longer
    /// [grace period](Self::response_grace) than that, or a contended wait can end as `Indeterminate`.
    pub fn request_id(self, request: RequestId) -> Self {
        Self { request: Some(request), ..self.renewable() }
    }

    /// Rejoins the queue at the [position](super::Broker::position) of an earlier acquire (`XA-7`). Requires
    /// the extension.
    pub fn position(self, position: Position) -> Self {
        Self { position: Some(position), ..self.renewable() }
    }

    /// Fails with [`AcquireError::Indeterminate`] once no leader has had the acquire in its queue for this
    /// long. Requires the extension.
    ///
    /// The client sends no copy after that time, even if its own process was paused. A gateway needs this
    /// bound, because the cluster eventually forgets that a request ID was cancelled through another gateway
    /// (`XA-4`). A silent connection is only checked every 2 s (`XF-4`), so use at least 5 s.
    pub fn leader_timeout(self, timeout: Duration) -> Self {
        Self { leader_timeout: Some(timeout), ..self.renewable() }
    }

    /// Returns the options that the base protocol shares.
    #[must_use]
    pub const fn acquire_options(&self) -> AcquireOptions {
        self.base
    }

    /// Returns whether [`auto_renew`](Self::auto_renew) is set.
    #[must_use]
    pub const fn is_auto_renewed(&self) -> bool {
        self.is_auto_renewed
    }

    /// Returns these options with the label `default`, if they renew the lock and have no label.
    #[doc(hidden)]
    #[must_use]
    pub fn with_default_label(&self, default: &Label) -> Cow<'_, Self> {
        match self.is_auto_renewed && !self.has_label {
            true => Cow::Owned(Self { label: Ok(default.clone()), ..self.clone() }),
            false => Cow::Borrowed(self),
        }
    }

    /// Returns whether the options are valid for an exclusive lock.
    #[doc(hidden)]
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.max_holders(false) == Ok(Limit::EXCLUSIVE)
    }

    fn max_holders(&self, is_set: bool) -> Result<Limit, InvalidLimit> {
        let limit = match (self.limit, self.is_shared) {
            (Some(_), true) => return Err(InvalidLimit::WithShared),
            (Some(limit), false) => {
                u16::try_from(limit).ok().and_then(Limit::new).ok_or(InvalidLimit::OutOfRange { limit })?
            }
            (None, true) => Limit::SHARED,
            (None, false) => Limit::EXCLUSIVE,
        };
        if is_set && !limit.is_exclusive() { Err(InvalidLimit::KeySet) } else { Ok(limit) }
    }

    fn checked_grace(&self, lease: Duration) -> Result<Option<Duration>, AcquireError> {
        match self.grace {
            None if !self.is_scoped => Ok(None),
            Some(_) if !self.is_scoped => Err(AcquireError::UnusedGrace),
            Some(grace) if grace > max_grace(lease) => Err(AcquireError::InvalidGrace { grace, lease }),
            Some(grace) => Ok(Some(grace)),
            None => Ok(Some(default_grace(lease))),
        }
    }

    /// Validates the options for `keys`, which may be unsorted and contain duplicates.
    pub(super) fn terms(
        &self,
        keys: &[impl AsRef<str>],
        response_grace: Duration,
    ) -> Result<Terms, AcquireError> {
        let mut keys =
            keys.iter().map(|key| KeyRef::for_client(key.as_ref())).collect::<Result<Vec<_>, _>>()?;
        keys.sort_unstable();
        keys.dedup();
        let Some((first, rest)) = keys.split_first().filter(|_| keys.len() <= MAX_KEYS) else {
            return Err(AcquireError::InvalidKeyCount { count: keys.len() });
        };
        let mut base = self.base;
        if self.allows_long_wait {
            if base.wait > MAX_LONG_WAIT {
                return Err(UnsupportedDuration { field: DurationField::LongWait, given: base.wait }.into());
            }
            base.wait = base.wait.min(MAX_WAIT);
        }
        if self.is_scoped && response_grace.is_zero() {
            base.response_grace.get_or_insert(SCOPED_RESPONSE_GRACE);
        }
        let mut terms = Terms::new(first.as_str(), base, response_grace)?;
        if let Some(max_hold) = self.max_hold.filter(|&max| max < terms.budget || max.is_zero()) {
            return Err(AcquireError::InvalidMaxHold { max_hold, needed: terms.budget });
        }
        let max_holders = self.max_holders(!rest.is_empty())?;
        let extras = Extras {
            max_holders,
            explains_timeout: self.explains_timeout,
            more_keys: rest.iter().map(|key| key.to_key()).collect(),
            label: self.label.clone().map_err(|len| AcquireError::InvalidLabel { len })?,
            wait: if self.is_wait_exact {
                self.base.wait
            } else {
                Duration::from_secs(whole_secs_up(self.base.wait))
            },
            awaits_first_reply: self.awaits_first_reply,
            is_auto_renewed: self.is_auto_renewed,
            max_hold: self.max_hold,
            work_grace: self.checked_grace(terms.lease.duration())?,
            request: self.request,
            position: self.position,
            leader_timeout: self.leader_timeout,
            requires_extension: self.requires_extension
                || self.requires_label
                || !rest.is_empty()
                || !max_holders.is_exclusive(),
        };
        terms.extras = Some(extras.into());
        Ok(terms)
    }
}
