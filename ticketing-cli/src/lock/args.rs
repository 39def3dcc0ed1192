//! The lock options that `run` and `acquire` share.

use std::time::Duration;

use clap::Args;
use ticketing_tokio::Limit;

use crate::options::value_parsers::{limit, seconds};

/// Options that every acquire takes.
#[derive(Args, Debug)]
pub(crate) struct LockArgs {
    /// Also lock this key (repeatable, 16 keys in total)
    ///
    /// The keys are granted all together or not at all, with one fencing token.
    #[arg(short = 'k', long = "key", value_name = "KEY", help_heading = "Lock")]
    pub(crate) keys: Vec<String>,

    /// Let up to N clients hold the key together (semaphore)
    ///
    /// N is 1 to 65535, and defaults to 1. Each holder gets a slot from 0 to N - 1.
    #[arg(long, value_name = "N", value_parser = limit, allow_negative_numbers = true, help_heading = "Lock")]
    pub(crate) limit: Option<Limit>,

    /// Share the key with other readers (read lock)
    ///
    /// A writer uses an ordinary lock.
    #[arg(long, conflicts_with = "limit", help_heading = "Lock")]
    shared: bool,

    /// Maximum time to wait for the lock
    ///
    /// At most 255 s, or 65535 s with renewal. All durations are in seconds or have a unit: 0.5, 30s, 2m,
    /// 1h30m. --timeout is an alias, as in flock.
    #[arg(short, long, alias = "timeout", value_name = "SECS", default_value = "10", value_parser = seconds, help_heading = "Lock")]
    wait: Duration,

    /// Try once and fail if the lock is held
    ///
    /// --nonblock and --nb are aliases, as in flock.
    #[arg(short, long, aliases = ["nonblock", "nb"], conflicts_with = "wait", help_heading = "Lock")]
    no_wait: bool,

    /// Lease duration, 1 to 250 [default: 30, or 250 without renewal]
    ///
    /// `run` renews a lease that is given here only with --renew or --max-hold, or for a job.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) lease: Option<Duration>,

    /// Holder name shown to operators [default: user, host and pid]
    ///
    /// At most 128 bytes. An empty value sends no label.
    #[arg(long, value_name = "TEXT", help_heading = "Lock")]
    pub(crate) label: Option<String>,

    /// Do not use the extended protocol
    ///
    /// There is then no renewal, label, sharing or key set, and waiting uses up the lease.
    #[arg(long, help_heading = "Lock")]
    pub(crate) base_protocol: bool,
}

impl LockArgs {
    /// Returns the requested limit, and the option that set it.
    pub(crate) fn limit(&self) -> Option<(Limit, &'static str)> {
        if self.shared { Some((Limit::SHARED, "--shared")) } else { Some((self.limit?, "--limit")) }
    }

    pub(crate) const fn wait(&self) -> Duration {
        if self.no_wait { Duration::ZERO } else { self.wait }
    }
}
