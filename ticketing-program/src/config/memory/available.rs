//! Finds out how much memory the process may use.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// One bound on the process's memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory {
    /// The bound's name in messages.
    pub(super) source: &'static str,
    /// The bytes that the OS reports.
    pub(super) reported: u64,
    /// The part of them that the server can count on.
    pub(super) usable: u64,
}

/// Returns the bounds that can be read. Only the cgroup's needs `/proc` and `/sys`.
pub(super) fn bounds() -> impl Iterator<Item = Memory> {
    let bound = |source, reported: Option<u64>, quarters: u64| {
        reported.map(|reported| Memory { source, reported, usable: reported / 4 * quarters })
    };
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    [
        bound("the cgroup's memory limit", cgroup_limit(&membership, Path::new("/sys/fs/cgroup")), 4),
        // The kernel and other programs need some.
        bound("the host's memory", physical(), 3),
        // These also count untouched pages, such as most of each thread's stack.
        bound("the data size limit (ulimit -d)", getrlimit(Resource::Data).current, 3),
        #[cfg(not(target_os = "openbsd"))]
        bound("the address space limit (ulimit -v)", getrlimit(Resource::As).current, 3),
    ]
    .into_iter()
    .flatten()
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
        let (mount, files): (_, &[_]) = match controllers {
            // Above `memory.high`, the kernel throttles a process that has nothing to reclaim almost to a halt.
            "" => ("", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (controllers, &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                let text = fs::read_to_string(root.join(mount).join(group).join(file)).unwrap_or_default();
                lowest = lowest.min(text.trim_ascii().parse().unwrap_or(u64::MAX));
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
    fn missing_files_set_no_limit() {
        assert_eq!(limit("", &[]), None);
        assert_eq!(limit("0::/a\nnonsense\n", &[("a/memory.max", "max")]), None);
    }
}
