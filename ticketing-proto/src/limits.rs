//! Protocol constants, duration types and configurable limits.

use core::fmt;
use core::num::{NonZeroU8, NonZeroU16};
use core::time::Duration;

/// The default port (`TR-1`).
pub const DEFAULT_PORT: u16 = 5225;
/// The maximum length of a frame or handshake line in bytes, excluding the LF (`FR-5`, `AU-1`).
pub const MAX_FRAME_LEN: usize = 192;
/// The longest wait (`FI-1`).
pub const MAX_WAIT: Duration = Duration::from_secs(255);
/// The longest wait of the extended protocol (`XA-9`).
pub const MAX_LONG_WAIT: Duration = Duration::from_secs(65_535);
/// The longest lease (`FI-2`).
pub const MAX_LEASE: Duration = Duration::from_secs(250);
/// The maximum `min_work_budget` (`CD-2`).
pub const MAX_WORK_BUDGET: Duration = Duration::from_secs(250);
/// The maximum size of one server read, in bytes (`FR-11`).
pub const READ_BUFFER_LEN: usize = 4096;
/// The maximum number of replies in one server write (`FR-11`).
#[doc(hidden)]
pub const MAX_BATCH: usize = 64;
/// The time allowed from a request's first byte to its LF (`FR-6`).
pub(crate) const FRAME_PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between sweeps for expired holds on a standalone server (`EX-1`).
pub(crate) const EXPIRY_SWEEP: Duration = Duration::from_secs(5);
/// The time allowed from accept until authentication completes (`TR-7`).
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for flushing replies before a close (`TR-8`, `TR-10`).
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server discards input after shutting down its write half (`TR-9`).
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long pending output may make no progress before the server closes the connection (`AD-6`).
pub(crate) const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long sent data may go unacknowledged before the server pauses writing (`AD-6`).
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client may be silent before its waiters leave their queues (`XF-5`, `TR-11`).
pub const SILENT_WAITER_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of unsent bytes in the kernel per connection (`AD-6`).
pub const MAX_UNSENT: usize = 16 * 1024;
/// The pending output, in bytes, at which a server pauses reading. Reading resumes below half of this
/// (`AD-5`).
#[doc(hidden)]
pub const MAX_OWED: usize = 64 * 1024;
/// Replaces [`MAX_OWED`] with [small buffers](crate::server::Hub::use_small_buffers).
pub(crate) const SMALL_MAX_OWED: usize = 8 * 1024;

/// How long an acquire may queue at the server: whole seconds, 0 to 255 (`FI-1`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Wait(u8);

impl Wait {
    /// One immediate attempt that never queues.
    pub const NONE: Self = Self(0);

    /// Creates a wait of `secs` seconds.
    #[must_use]
    pub const fn from_secs(secs: u8) -> Self {
        Self(secs)
    }

    /// Creates a wait, rounded up to whole seconds (`CD-1`).
    ///
    /// # Errors
    /// Returns [`UnsupportedDuration`] above 255 s.
    pub fn new(wait: Duration) -> Result<Self, UnsupportedDuration> {
        match u8::try_from(whole_secs_up(wait)) {
            Ok(secs) => Ok(Self(secs)),
            Err(_) => Err(UnsupportedDuration { field: DurationField::Wait, given: wait }),
        }
    }

    /// Returns the number of seconds.
    #[must_use]
    pub const fn secs(self) -> u8 {
        self.0
    }

    /// Returns the value as a [`Duration`].
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0 as u64)
    }
}

/// How long a hold lasts unless it is released: whole seconds, 1 to 250 (`FI-2`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Lease(NonZeroU8);

impl Lease {
    /// The default lease of 30 s (`CD-4`).
    pub const DEFAULT: Self = match Self::from_secs(30) {
        Some(lease) => lease,
        None => panic!("30 lies in 1..=250"),
    };

    /// Creates a lease, or returns `None` if `secs` is outside `1..=250`.
    #[must_use]
    pub const fn from_secs(secs: u8) -> Option<Self> {
        if secs > 250 {
            return None;
        }
        match NonZeroU8::new(secs) {
            Some(secs) => Some(Self(secs)),
            None => None,
        }
    }

    /// Creates a lease, rounded up to whole seconds (`CD-1`).
    ///
    /// # Errors
    /// Returns [`UnsupportedDuration`] for zero or above 250 s.
    pub fn new(lease: Duration) -> Result<Self, UnsupportedDuration> {
        u8::try_from(whole_secs_up(lease))
            .ok()
            .and_then(Self::from_secs)
            .ok_or(UnsupportedDuration { field: DurationField::Lease, given: lease })
    }

    /// Returns the number of seconds.
    #[must_use]
    pub const fn secs(self) -> u8 {
        self.0.get()
    }

    /// Returns the value as a [`Duration`].
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0.get() as u64)
    }
}

impl Default for Lease {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A lease as the lock table stores it: 1 to 65,535 whole seconds. Each protocol variant sets its own bounds;
/// [`Lease`] has those of the text protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LeaseSecs(NonZeroU16);

impl LeaseSecs {
    pub(crate) const MIN: Self = Self(NonZeroU16::MIN);

    /// Creates a lease, or returns `None` for 0.
    #[must_use]
    pub const fn new(secs: u16) -> Option<Self> {
        match NonZeroU16::new(secs) {
            Some(secs) => Some(Self(secs)),
            None => None,
        }
    }

    /// Returns the number of seconds.
    #[must_use]
    pub const fn secs(self) -> u16 {
        self.0.get()
    }

    /// Returns the value as a [`Duration`].
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0.get() as u64)
    }

    /// Returns the lease in nanoseconds.
    pub(crate) const fn nanos(self) -> u64 {
        self.0.get() as u64 * 1_000_000_000
    }
}

impl From<Lease> for LeaseSecs {
    fn from(lease: Lease) -> Self {
        Self(lease.0.into())
    }
}

/// The lease time that a caller needs for its work (`CD-2`): 0 to 250 s, not rounded and never sent.
///
/// It covers the critical section, expected pauses, and the database commit or rollback.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WorkBudget(Duration);

impl WorkBudget {
    /// Creates a work budget.
    ///
    /// # Errors
    /// Returns [`UnsupportedDuration`] above 250 s.
    pub const fn new(budget: Duration) -> Result<Self, UnsupportedDuration> {
        if budget.as_nanos() > MAX_WORK_BUDGET.as_nanos() {
            return Err(UnsupportedDuration { field: DurationField::MinWorkBudget, given: budget });
        }
        Ok(Self(budget))
    }

    /// Returns the value as a [`Duration`].
    #[must_use]
    pub(crate) const fn duration(self) -> Duration {
        self.0
    }
}

/// The argument that an [`UnsupportedDuration`] refers to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum DurationField {
    /// How long an acquire may take.
    Wait,
    /// How long the hold lasts.
    Lease,
    /// The lease time that must remain at the grant.
    MinWorkBudget,
    /// How long past its deadline a sent acquire waits for a definite answer (`CA-12`).
    ResponseGrace,
    /// How long an acquire may take when long waits are allowed (`XA-9`).
    LongWait,
}

impl DurationField {
    const fn name(self) -> &'static str {
        match self {
            Self::Wait | Self::LongWait => "wait",
            Self::Lease => "lease",
            Self::MinWorkBudget => "min_work_budget",
            Self::ResponseGrace => "response_grace",
        }
    }

    const fn allowed(self) -> (&'static str, Duration) {
        match self {
            Self::Wait => ("0 s", MAX_WAIT),
            Self::LongWait => ("0 s", MAX_LONG_WAIT),
            Self::Lease => ("1 s", MAX_LEASE),
            Self::MinWorkBudget => ("0 s", MAX_WORK_BUDGET),
            Self::ResponseGrace => ("0 s", Duration::from_secs(10)),
        }
    }
}

/// A duration is outside the protocol's range (`CD-1`, `CD-2`). Nothing was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsupportedDuration {
    /// The invalid argument.
    pub field: DurationField,
    /// The rejected value.
    pub given: Duration,
}

impl UnsupportedDuration {
    /// Returns the maximum allowed value.
    #[must_use]
    pub const fn max(&self) -> Duration {
        self.field.allowed().1
    }
}

impl fmt::Display for UnsupportedDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (min, max) = self.field.allowed();
        write!(f, "{} is {:?}; it must be from {min} to {} s", self.field.name(), self.given, max.as_secs())
    }
}

impl core::error::Error for UnsupportedDuration {}

/// Returns `span` in seconds, rounded up and saturating.
pub(crate) const fn whole_secs_up(span: Duration) -> u64 {
    if span.subsec_nanos() == 0 { span.as_secs() } else { span.as_secs().saturating_add(1) }
}

/// A server's admission limits (`AD-3`, `AD-4`, `AU-8`). Each must be at least 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Limits {
    /// The maximum number of connections. Further ones are closed on accept.
    pub connections: u32,
    /// The maximum number of unauthenticated connections. Further ones are closed on accept.
    pub unauthenticated: u32,
    /// The limit on held keys. Admission stops at 90% of the limit and resumes below 75% (`AD-1`). The same
    /// watermarks apply to `acquires` and `waiters`.
    pub keys: u32,
    /// The limit on in-flight acquires, counted from receipt until the reply is written.
    pub acquires: u32,
    /// The limit on waiters across all keys.
    pub waiters: u32,
    /// The maximum number of waiters for one key.
    pub waiters_per_key: u32,
    /// The maximum number of in-flight acquires on one connection.
    pub acquires_per_connection: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            unauthenticated: 1024,
            keys: 1_000_000,
            acquires: 200_000,
            waiters: 100_000,
            waiters_per_key: 10_000,
            acquires_per_connection: 4096,
        }
    }
}

impl Limits {
    /// Returns the number of sockets that a [reserve](crate::server::Hub::enable_reserve) adds to
    /// [`connections`](Self::connections): a sixteenth of them, and at least 16.
    #[must_use]
    pub fn reserved_connections(&self) -> u32 {
        (self.connections / 16).max(16)
    }

    /// Returns each limit with the name used in options and errors.
    #[must_use]
    pub const fn named(&self) -> [(&'static str, u32); 7] {
        [
            ("connections", self.connections),
            ("unauthenticated", self.unauthenticated),
            ("keys", self.keys),
            ("acquires", self.acquires),
            ("waiters", self.waiters),
            ("waiters_per_key", self.waiters_per_key),
            ("acquires_per_connection", self.acquires_per_connection),
        ]
    }

    /// Checks that no limit is 0 (`AD-1`).
    ///
    /// # Errors
    /// Returns [`ZeroLimit`] for the first limit that is 0.
    pub fn check(&self) -> Result<(), ZeroLimit> {
        match self.named().into_iter().find(|&(_, limit)| limit == 0) {
            Some((name, _)) => Err(ZeroLimit { name }),
            None => Ok(()),
        }
    }
}

/// The error for a limit of 0, which would reject everything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the limit `{name}` is 0; set it to at least 1")]
pub struct ZeroLimit {
    /// The limit's name, as in [`Limits::named`].
    pub name: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn fractions_round_up_and_nothing_is_clamped() {
        assert_eq!(Wait::new(Duration::ZERO).map(Wait::secs), Ok(0));
        assert_eq!(Wait::new(Duration::from_nanos(1)).map(Wait::secs), Ok(1));
        assert_eq!(Wait::new(Duration::from_secs(255)).map(Wait::secs), Ok(255));
        assert!(Wait::new(Duration::from_millis(255_001)).is_err());
        assert_eq!(Lease::new(Duration::from_millis(249_500)).map(Lease::secs), Ok(250));
        assert!(Lease::new(Duration::from_millis(250_001)).is_err());
        assert!(Lease::new(Duration::ZERO).is_err());
        assert!(WorkBudget::new(Duration::from_secs(250)).is_ok());
        assert!(WorkBudget::new(Duration::from_nanos(250_000_000_001)).is_err());
    }

    #[test]
    fn huge_durations_are_refused_without_a_panic() {
        for huge in [Duration::MAX, Duration::from_secs(u64::MAX), Duration::from_millis(1 << 36)] {
            assert_eq!(Wait::new(huge), Err(UnsupportedDuration { field: DurationField::Wait, given: huge }));
            assert_eq!(
                Lease::new(huge),
                Err(UnsupportedDuration { field: DurationField::Lease, given: huge })
            );
            assert!(WorkBudget::new(huge).is_err());
        }
    }

    #[test]
    fn the_message_names_the_field_the_value_and_the_range() {
        let error = Lease::new(Duration::from_secs(300)).expect_err("above 250 s");
        assert_eq!(error.to_string(), "lease is 300s; it must be from 1 s to 250 s");
        assert_eq!(error.max(), MAX_LEASE);
    }

    #[test]
    fn zero_limit_error_names_the_limit() {
        assert_eq!(Limits::default().check(), Ok(()));
        let limits = Limits { waiters_per_key: 0, ..Limits::default() };
        assert_eq!(limits.check(), Err(ZeroLimit { name: "waiters_per_key" }));
    }
}
