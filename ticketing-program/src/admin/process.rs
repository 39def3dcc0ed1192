//! The standard Prometheus process metrics.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use super::page::Page;

/// The kernel's start time is relative to the boot time in `/proc/stat`, which `ProcSubset=pid` hides.
static START_TIME: LazyLock<Duration> = LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default());

/// Records the current time as the process start time. Only the first call has an effect.
pub(crate) fn record_start_time() {
    LazyLock::force(&START_TIME);
}

/// Appends the metrics that are available on this system.
pub(super) fn write(page: &mut Page) {
    let help = "Process start time, in seconds since the Unix epoch.";
    page.gauge("process_start_time_seconds", help, START_TIME.as_secs_f64());
    #[cfg(target_os = "linux")]
    write_usage(page);
}

#[cfg(target_os = "linux")]
fn write_usage(page: &mut Page) {
    use procfs::process::Process;
    use procfs::{WithCurrentSystemInfo as _, ticks_per_second};

    let Ok(process) = Process::myself() else { return };
    if let Ok(stat) = process.stat() {
        let second = ticks_per_second() as f64;
        let busy = (stat.utime + stat.stime) as f64 / second;
        page.counter("process_cpu_seconds_total", "User and system CPU time used.", busy);
        let resident = stat.rss_bytes().get();
        page.gauge("process_resident_memory_bytes", "Resident memory size.", resident);
        page.gauge("process_virtual_memory_bytes", "Virtual memory size.", stat.vsize);
        page.gauge("process_threads", "Number of OS threads.", stat.num_threads);
    }
    if let Ok(open) = process.fd_count() {
        page.gauge("process_open_fds", "Open file descriptors.", open);
    }
    if let Ok(limits) = process.limits()
        && let procfs::process::LimitValue::Value(most) = limits.max_open_files.soft_limit
    {
        page.gauge("process_max_fds", "Limit on open file descriptors.", most);
    }
}
