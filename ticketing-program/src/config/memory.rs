//! The memory budget. Clients must get `busy` before the server runs out of memory.
//!
//! Each limit gets a fixed share of the memory, divided by the cost of its largest item. The costs include the
//! allocator's overhead, an index that has just grown, and the copy that a shutdown saves. Only connections are
//! overcommitted, and only beyond [`STRICT_BUDGET`].

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod arenas;
mod available;

use std::fmt::Write as _;

use ticketing_host::server::Footprint;
use ticketing_proto::lock::MAX_FINISHED;

use self::available::Memory;
use super::options::HttpSettings;
use super::settings::Settings;
use crate::extra_settings::ExtraSettings;

/// With this much memory, nothing is lowered. A host with a nominal 1 GB reports a little more.
const AMPLE: u64 = 900_000_000;
/// For the minimal binary, its threads and log queue, and the finished request ids that every server keeps.
const BASE: u64 = 12 << 20;
/// Keeps a server usable if its memory does not even cover the base.
const MIN_BUDGET: u64 = 2 << 20;
/// The part of the budget in which all connections may be full at once. In the rest they count as idle, or a
/// container with 512 MiB would refuse a fleet that needs a hundredth of that.
const STRICT_BUDGET: u64 = (128 << 20) - BASE;
/// The cost of an idle connection, with its socket in the kernel.
const IDLE_CONNECTION: u64 = 8 << 10;

/// A limit's share of the budget, and the cost of one item.
#[derive(Clone, Copy)]
struct Share {
    percent: u64,
    bytes: u64,
}

/// A client that does not read, with full buffers in the server and in the kernel.
const CONNECTIONS: Share = Share { percent: 48, bytes: 136 << 10 };
/// The only hold of a shared key, with the longest key and label.
const KEYS: Share = Share { percent: 24, bytes: 1400 };
/// An unsent reply with the longest key.
const ACQUIRES: Share = Share { percent: 4, bytes: 350 };
/// A waiter for 16 keys, with the longest label.
const WAITERS: Share = Share { percent: 7, bytes: 1600 };
/// The only watcher of the longest key.
const WATCHERS: Share = Share { percent: 4, bytes: 900 };
/// A checkpoint with the longest key and labels, which has yet to be synced.
const CHECKPOINTS: Share = Share { percent: 7, bytes: 1200 };
/// A finished request id beyond those in [`BASE`].
const FINISHED: Share = Share { percent: 3, bytes: 64 };
/// An event of the history with 16 of the longest keys.
const EVENTS: Share = Share { percent: 3, bytes: 8 << 10 };

impl Share {
    const fn times(self, copies: u64) -> Self {
        Self { bytes: self.bytes * copies, ..self }
    }

    fn items(self, budget: u64) -> u32 {
        u32::try_from(budget / 100 * self.percent / self.bytes).unwrap_or(u32::MAX).max(1)
    }
}

/// Returns the share of connections, with their average cost in `budget`.
const fn connection_share(budget: u64) -> Share {
    if budget <= STRICT_BUDGET {
        return CONNECTIONS;
    }
    let count = STRICT_BUDGET / CONNECTIONS.bytes + (budget - STRICT_BUDGET) / IDLE_CONNECTION;
    Share { bytes: budget / count, ..CONNECTIONS }
}

impl Settings {
    /// Lowers the default limits if the process has less than 900 MB of memory. Explicit limits stay.
    ///
    /// Adds warnings to `loaded.warnings`. Call this before [`reserve_descriptors`](Self::reserve_descriptors),
    /// and before starting a thread.
    ///
    /// `extra` is the memory that the caller needs beyond that of `ticketing-mio`, `copies` is the number of times
    /// that it stores each hold, and `http` is its HTTP API if that is enabled.
    #[doc(hidden)]
    pub fn fit_to_memory(&mut self, extra: u64, copies: u64, http: Option<&mut HttpSettings>) {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        arenas::fit_to_address_space();
        let tightest = available::bounds().min_by_key(|memory| (memory.reported >= AMPLE, memory.usable));
        if let Some(memory) = tightest {
            self.fit_to(memory, extra, copies, http);
        }
    }

    /// Returns the limits without an option, as [fitted](Self::fit_to_memory).
    #[doc(hidden)]
    #[must_use]
    pub const fn footprint(&self) -> Footprint {
        self.credentials.extra_settings.footprint
    }

    fn fit_to(&mut self, memory: Memory, extra: u64, copies: u64, http: Option<&mut HttpSettings>) {
        let Memory { source, reported, usable } = memory;
        let cause = format!("{source} is {} MiB", reported >> 20);
        let is_small = reported < AMPLE;
        let budget = usable.saturating_sub(BASE + extra);
        let warnings = &mut self.loaded.warnings;
        if budget < MIN_BUDGET {
            warnings
                .push(format!("{cause}, so even the lowest limits may not fit; give the server more memory"));
        }
        let budget = budget.max(MIN_BUDGET);
        let ExtraSettings { max_watchers, max_checkpoints, footprint, given, .. } =
            &mut self.credentials.extra_settings;
        let mut lowered = String::new();
        let mut fit = |name: &str, limit: &mut u32, is_given: bool, share: Share| {
            // With ample memory, only a limit that would need all of it by itself is worth a warning.
            let fitting = if is_small { share } else { Share { percent: 100, ..share } }.items(budget);
            if *limit <= fitting {
                return;
            }
            if is_given {
                warnings.push(format!(
                    "--{name} {limit} may not fit in memory: {cause}; lower it to {fitting} or add memory"
                ));
            } else if is_small {
                *limit = fitting;
                // Writing to a string cannot fail.
                let _ = write!(lowered, " --{name} {fitting}");
            }
        };
        let layers = if self.loaded.tls.is_some() { 2 } else { 1 };
        // The two APIs get half of the share each.
        let apis = if http.is_some() && is_small { 2 } else { 1 };
        let connections = connection_share(budget).times(layers * apis);
        for (name, limit, share) in [
            ("max-connections", &mut self.limits.connections, connections),
            ("max-keys", &mut self.limits.keys, KEYS.times(copies)),
            ("max-acquires", &mut self.limits.acquires, ACQUIRES),
            ("max-waiters", &mut self.limits.waiters, WAITERS),
            ("max-watchers", max_watchers, WATCHERS),
            ("max-checkpoints", max_checkpoints, CHECKPOINTS.times(copies)),
        ] {
            fit(name, limit, given.contains(&name), share);
        }
        if let Some(http) = http {
            fit("http-max-connections", &mut http.max_connections, http.is_limit_given, connections);
        }
        if is_small {
            footprint.max_finished = MAX_FINISHED as u32 + FINISHED.times(copies).items(budget);
            footprint.max_events = footprint.max_events.min(EVENTS.items(budget));
            footprint.full_connections = CONNECTIONS.times(layers * apis).items(budget);
            footprint.has_small_buffers = true;
        }
        if !lowered.is_empty() {
            warnings.push(format!("{cause}, so the default limits are lowered to{lowered}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use ticketing_proto::limits::Limits;

    use super::*;
    use crate::{ServerOption, Source, resolve};

    fn fitted(bytes: u64, flags: &[(&str, &str)], http: Option<&mut HttpSettings>) -> Settings {
        let mut arguments = Source::default();
        for (name, value) in flags {
            arguments.add(ServerOption::find(name).expect("an option"), value, *name);
        }
        let mut settings = resolve(&arguments, |_| None, &Source::default()).expect("valid");
        settings.fit_to(Memory { source: "the cap", reported: bytes, usable: bytes }, 0, 1, http);
        settings
    }

    #[test]
    fn the_shares_add_up_to_the_budget() {
        let shares = [CONNECTIONS, KEYS, ACQUIRES, WAITERS, WATCHERS, CHECKPOINTS, FINISHED, EVENTS];
        assert_eq!(shares.iter().map(|share| share.percent).sum::<u64>(), 100);
    }

    #[test]
    fn ample_memory_changes_nothing() {
        for bytes in [AMPLE, u64::MAX] {
            let mut http = HttpSettings::default();
            let settings = fitted(bytes, &[], Some(&mut http));
            assert_eq!(format!("{settings:?}"), format!("{:?}", Settings::default()));
            assert_eq!(http, HttpSettings::default());
        }
    }

    #[test]
    fn defaults_are_lowered_and_reported() {
        let settings = fitted(32 << 20, &[], None);
        let Limits { connections, keys, .. } = settings.limits;
        let [warning] = &settings.loaded.warnings[..] else { panic!("{:?}", settings.loaded.warnings) };
        let expected = format!("lowered to --max-connections {connections} --max-keys {keys} ");
        assert!(warning.starts_with("the cap is 32 MiB") && warning.contains(&expected), "{warning}");
        let mut http = HttpSettings::default();
        let shared = fitted(32 << 20, &[], Some(&mut http)).limits.connections;
        assert_eq!([shared, http.max_connections], [connections / 2; 2]);
    }

    #[test]
    fn ordinary_containers_keep_thousands_of_connections() {
        let connections = |mib: u64| fitted(mib << 20, &[], None).limits.connections;
        assert_eq!([32, 128, 256, 512].map(connections), [72, 419, 8283, 10_000]);
        assert_eq!(fitted(512 << 20, &[], None).footprint().full_connections, 1807);
    }

    #[test]
    fn explicit_limits_stay_with_a_warning_if_they_may_not_fit() {
        let settings = fitted(32 << 20, &[("max-keys", "1000000"), ("max-waiters", "5")], None);
        assert_eq!((settings.limits.keys, settings.limits.waiters), (1_000_000, 5));
        let [keys, lowered] = &settings.loaded.warnings[..] else { panic!("{:?}", settings.loaded.warnings) };
        assert!(keys.starts_with("--max-keys 1000000 may not fit"), "{keys}");
        assert!(!lowered.contains("--max-keys") && !lowered.contains("--max-waiters"), "{lowered}");
        assert!(fitted(4 << 30, &[("max-keys", "2000000")], None).loaded.warnings.is_empty());
        assert_eq!(fitted(4 << 30, &[("max-keys", "20000000")], None).loaded.warnings.len(), 1);
    }

    #[test]
    fn too_little_memory_leaves_usable_limits_and_a_warning() {
        let settings = fitted(0, &[], None);
        assert!(settings.limits.connections > 1 && settings.limits.keys > 100);
        assert!(settings.loaded.warnings[0].contains("even the lowest limits"));
    }
}
