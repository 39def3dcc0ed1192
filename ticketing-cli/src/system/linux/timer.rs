//! A timerfd for sub-millisecond deadlines, which epoll's own timeout cannot express.

use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use ticketing_tokio::Instant;

pub(super) struct Timer {
    system: TimerFd,
    /// The current deadline.
    armed: Option<Instant>,
}

impl Timer {
    pub(super) fn new() -> nix::Result<Self> {
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        Ok(Self { system: TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?, armed: None })
    }

    /// Makes the timer fire no later than `at`. Returns `false` if `at` has already passed.
    pub(super) fn arm(&mut self, now: Instant, at: Instant) -> nix::Result<bool> {
        let left = at.saturating_since(now);
        if left.is_zero() {
            return Ok(false);
        }
        if self.armed.is_none_or(|armed| armed > at) {
            self.system
                .set(Expiration::OneShot(TimeSpec::from_duration(left)), TimerSetTimeFlags::empty())?;
            self.armed = Some(at);
        }
        Ok(true)
    }

    /// Consumes an expiration.
    pub(super) fn acknowledge(&mut self) -> nix::Result<()> {
        self.armed = None;
        self.system.wait()
    }
}

impl AsFd for Timer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.system.as_fd()
    }
}
