//! Resource usage of this process, read from Linux's `/proc`.

use std::fs;
use std::io;

/// Returns the resident memory in KiB.
pub(crate) fn resident_kib() -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.and_then(|line| line.trim().strip_suffix(" kB")).and_then(|text| text.parse().ok());
    number.ok_or_else(|| io::Error::other("/proc/self/status has no VmRSS field"))
}

/// Returns the number of open file descriptors.
pub(crate) fn descriptors() -> io::Result<usize> {
    // Exclude the descriptor used to read the directory.
    Ok(fs::read_dir("/proc/self/fd")?.count() - 1)
}
