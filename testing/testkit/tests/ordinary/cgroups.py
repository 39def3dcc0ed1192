"""Memory cgroups of either version."""

import contextlib
from pathlib import Path


@contextlib.contextmanager
def memory_cgroup(name, mib):
    _, is_version_1, rest = Path("/proc/self/cgroup").read_text().partition(":memory:/")
    if is_version_1:
        group = Path("/sys/fs/cgroup/memory", rest.splitlines()[0], name)
        limit, swap = "memory.limit_in_bytes", "memory.swappiness"
    else:
        # In version 2, a group that has processes cannot limit its children.
        group = Path("/sys/fs/cgroup", name)
        limit, swap = "memory.max", "memory.swap.max"
    group.mkdir()
    try:
        assert (group / limit).exists(), f"{group.parent} has no memory controller"
        (group / limit).write_text(str(mib << 20))
        if (group / swap).exists():
            (group / swap).write_text("0")
        yield group
    finally:
        group.rmdir()


def within(group):
    """Returns the prefix that runs a command in the group."""
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', group / "cgroup.procs"]


def peak_mib(group):
    version_1 = group / "memory.max_usage_in_bytes"
    return int((version_1 if version_1.exists() else group / "memory.peak").read_text()) >> 20
