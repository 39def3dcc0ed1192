//! Finds out how much memory the process may use.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit};
use ticketing_host::server::memory::SocketCost;

/// The memory for the code in use, the touched parts of the stacks, and the page tables.
const RESIDENT: u64 = 2 << 20;
/// An allowance for the free parts of the heap, which stay mapped.
const GAPS: u64 = 3 << 20;
/// The size of the thread stacks of `ticketing-mio`.
const STACKS: u64 = 10 << 20;
/// The kernel's memory for a socket.
const SOCKET: SocketCost = SocketCost { idle: 4096, headroom: 0, http_headroom: 0 };
/// Version 1 of cgroups is charged for a socket's file, and not for its TCP state.
const SOCKET_IN_CGROUP_1: SocketCost = SocketCost { idle: 1536, ..SOCKET };
/// Version 2 is also charged at least a page for each socket that has anything queued, as when all clients exit.
const SOCKET_IN_CGROUP_2: SocketCost = SocketCost { headroom: 4096, ..SOCKET };

/// One bound on the process's memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory {
    /// The bound's name in messages.
    pub(super) source: &'static str,
    /// The bytes that the OS reports.
    pub(super) reported: u64,
    /// The part of them that is left for the heap and the sockets.
    pub(super) usable: u64,
    /// The cost of a socket. `None` for a bound on mapped memory, which counts untouched pages instead.
    pub(super) socket: Option<SocketCost>,
}

/// Returns the bounds that can be read. Only the cgroup's needs `/proc` and `/sys`. `stacks` is added to [`STACKS`].
pub(super) fn bounds(stacks: u64) -> impl Iterator<Item = Memory> {
    let bound = |source, reported: u64, taken: u64, socket| {
        // What is taken is an estimate, which must not leave a running server with nothing.
        let usable = reported.saturating_sub(taken).max(reported / 4);
        Memory { source, reported, usable, socket }
    };
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mapped = |source, resource, field| {
        let taken = mapped_bytes(&status, field).unwrap_or(RESIDENT) + GAPS + STACKS + stacks;
        getrlimit(resource).current.map(|limit| bound(source, limit, taken, None))
    };
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = cgroup_limit(&membership, Path::new("/sys/fs/cgroup"));
    let charged = if membership.contains(":memory:") { SOCKET_IN_CGROUP_1 } else { SOCKET_IN_CGROUP_2 };
    [
        cgroup.map(|limit| bound("the cgroup's memory limit", limit, RESIDENT, Some(charged))),
        // The kernel and other programs need some.
        physical().map(|total| bound("the host's memory", total, RESIDENT + total / 10, Some(SOCKET))),
        mapped("the data size limit (ulimit -d)", Resource::Data, "VmData:"),
        #[cfg(not(target_os = "openbsd"))]
        mapped("the address space limit (ulimit -v)", Resource::As, "VmSize:"),
    ]
    .into_iter()
    .flatten()
}

/// Reads a size from the text of `/proc/self/status`.
fn mapped_bytes(status: &str, field: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = value.strip_suffix("kB")?.trim_ascii().parse().ok()?;
    Some(kib << 10)
}

#[cfg(any(target_os = "linux", target_os = "android"))]
#[cfg_attr(target_pointer_width = "64", expect(clippy::useless_conversion, reason = "for 32-bit targets"))]
fn physical() -> Option<u64> {
    let info = rustix::system::sysinfo();
    u64::from(info.totalram).checked_mul(info.mem_unit.into()).filter(|&bytes| bytes > 0)
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
const fn physical() -> Option<u64> {
    None
}

/// Returns the lowest limit of the groups that `membership` lists, and of their ancestors.
///
/// A container may have its own group mounted at `root`. The listed path then does not exist, but its last
/// ancestor is that group.
fn cgroup_limit(membership: &str, root: &Path) -> Option<u64> {
    let mut lowest = u64::MAX;
    for line in membership.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        // Each file is paired with the text that precedes the limit on its line.
        let (mount, files) = match controllers {
            // Above `memory.high`, the kernel throttles a process that has nothing to reclaim almost to a halt.
            "" => ("", [("memory.max", ""), ("memory.high", "")]),
            // The second value includes the ancestors that a container cannot see.
            _ if controllers.split(',').any(|name| name == "memory") => {
                (controllers, [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")])
            }
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for (file, name) in files {
                let text = fs::read_to_string(root.join(mount).join(group).join(file)).unwrap_or_default();
                let limit = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
                lowest = lowest.min(limit.unwrap_or(u64::MAX));
            }
        }
    }
    (lowest < u64::MAX).then_some(lowest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, format!("{text}\n")).expect("written");
        }
        cgroup_limit(membership, root.path())
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        let files = [("a/b:c/memory.max", "max"), ("a/memory.max", "300"), ("other/memory.max", "1")];
        assert_eq!(limit("0::/a/b:c\n", &files), Some(300));
        assert_eq!(limit("0::/a/b:c\n", &[files[1], ("a/b:c/memory.high", "200")]), Some(200));
        let files = [
            ("memory/a/b/memory.limit_in_bytes", "9223372036854771712"),
            ("memory/a/memory.limit_in_bytes", "400"),
            ("memory/other/memory.limit_in_bytes", "1"),
        ];
        assert_eq!(limit("5:cpu,cpuacct:/other\n4:memory:/a/b\n0::/\n", &files), Some(400));
    }

    #[test]
    fn a_container_finds_its_limit_at_the_root() {
        assert_eq!(limit("0::/\n", &[("memory.max", "100")]), Some(100));
        assert_eq!(limit("4:memory:/docker/1f\n", &[("memory/memory.limit_in_bytes", "100")]), Some(100));
    }

    #[test]
    fn version_1_reports_the_limit_of_a_hidden_parent() {
        let files = [
            ("memory/memory.limit_in_bytes", "9223372036854771712"),
            ("memory/memory.stat", "rss 5\nhierarchical_memory_limit 512\nhierarchical_memsw_limit 1024"),
        ];
        assert_eq!(limit("4:memory:/ecs/task/container\n", &files), Some(512));
    }

    #[test]
    fn missing_files_set_no_limit() {
        assert_eq!(limit("", &[]), None);
        assert_eq!(limit("0::/a\nnonsense\n", &[("a/memory.max", "max")]), None);
    }
}
