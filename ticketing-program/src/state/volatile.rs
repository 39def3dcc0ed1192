//! Detects a state directory that does not survive a reboot.

use std::path::Path;

/// Returns a warning if the directory is, or would be created, on a file system in memory.
pub(crate) fn warning(path: &Path) -> Option<&'static str> {
    is_in_memory(path).then_some(
        "the state directory is on tmpfs or ramfs, so after a reboot held locks can be granted again and \
         finished jobs can repeat; set --state-dir to a directory on persistent storage",
    )
}

#[cfg(target_os = "linux")]
fn is_in_memory(path: &Path) -> bool {
    const TMPFS_MAGIC: u32 = 0x0102_1994;
    const RAMFS_MAGIC: u32 = 0x8584_58f6;
    // The last ancestor of a relative path would otherwise be empty.
    let path = Path::new(".").join(path);
    let nearest = path.ancestors().find_map(|ancestor| rustix::fs::statfs(ancestor).ok());
    // The width and sign of `f_type` depend on the target.
    nearest.is_some_and(|found| matches!(found.f_type as u32, TMPFS_MAGIC | RAMFS_MAGIC))
}

#[cfg(not(target_os = "linux"))]
const fn is_in_memory(_: &Path) -> bool {
    false
}
