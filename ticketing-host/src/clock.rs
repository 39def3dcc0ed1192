//! The client's monotonic clock, which includes time spent in system suspend (`CD-5`).

use std::time::Duration;

use ticketing_proto::time::Instant;

/// The longest time a driver sleeps while a deadline is pending.
///
/// Runtime timers may stop during system suspend. This limit bounds how late they fire afterwards.
pub const LONGEST_SLEEP: Duration = Duration::from_secs(1);

/// Returns the current time on the client's clock.
///
/// The clock is `CLOCK_BOOTTIME` on Linux and Android, and `CLOCK_MONOTONIC_RAW` on Apple platforms. Both
/// count from boot, include system suspend, are shared by all processes and cannot be set.
///
/// Other platforms use [`std::time::Instant`] with a per-process origin. That clock counts a suspend on Windows
/// and OpenBSD, but not on FreeBSD. Where it does not, a lease may have expired although
/// [`remaining`](crate::client::Ticket::remaining) is not zero.
#[must_use]
pub fn now() -> Instant {
    // Loom replays each model, so nothing in it may depend on real time.
    if cfg!(all(test, loom)) {
        return Instant::ORIGIN;
    }
    Instant::from_origin(since_origin())
}

cfg_select! {
    any(target_os = "linux", target_os = "android") => {
        fn since_origin() -> Duration {
            let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
            // The conversion fails only for a negative time, which this clock never returns.
            Duration::try_from(time).unwrap_or_default()
        }
    }
    target_vendor = "apple" => {
        /// Apple's `CLOCK_MONOTONIC` is the wall clock less the boot time. It can step backwards, which would lengthen
        /// a lease.
        fn since_origin() -> Duration {
            let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
            // SAFETY: `time` is valid for writes.
            #[expect(unsafe_code, reason = "rustix offers CLOCK_MONOTONIC_RAW only on Linux")]
            let status = unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_RAW, &raw mut time) };
            assert_eq!(status, 0, "every supported Apple system has CLOCK_MONOTONIC_RAW");
            let nanos = u32::try_from(time.tv_nsec).unwrap_or_default();
            Duration::new(u64::try_from(time.tv_sec).unwrap_or_default(), nanos)
        }
    }
    _ => {
        fn since_origin() -> Duration {
            static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
            ORIGIN.get_or_init(std::time::Instant::now).elapsed()
        }
    }
}

#[cfg(all(test, not(loom), target_os = "linux"))]
mod tests {
    use std::fs;
    use std::time::Duration;

    /// The clock must include suspend (`CD-5`). `/proc/uptime` does, so comparing the two tests that without
    /// suspending the host.
    #[test]
    fn clock_matches_system_uptime() {
        let before = super::now().since_origin();
        let uptime = fs::read_to_string("/proc/uptime").expect("available on Linux");
        let after = super::now().since_origin();
        let seconds = uptime.split(' ').next().and_then(|text| text.parse().ok()).expect("a number");
        let uptime = Duration::from_secs_f64(seconds);
        let hundredth = Duration::from_millis(10);
        assert!(
            before <= uptime + hundredth && uptime <= after + hundredth,
            "{before:?} {uptime:?} {after:?}"
        );
    }
}
