//! The processes that `run` and its monitor signal.

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::iter;

use nix::errno::Errno;
use nix::sys::signal::{SIGKILL, SIGTERM, kill, killpg};
use nix::unistd::{Pid, getpgid, getpid};
use rustix::process::{Signal, kill_process_group};

use super::lease::StopSignal;
use super::lifecycle::Lifecycle;
use super::processes::{MONITOR_NAME, Name, Process, ProcessTable};
use crate::system::Handle;

/// The command, its process group and its descendants.
///
/// The processes *in scope* must exit before the lock is released. After a success, those are the members of the
/// command's [groups](Self::groups), and otherwise also every descendant.
#[derive(Debug)]
pub(super) struct Target {
    /// The monitor's pid, which stays reserved because `run` reaps the monitor last.
    group: Pid,
    command: Pid,
    /// The command may leave the group, as an interactive shell does. `None` without pidfds.
    handle: Option<Handle>,
    /// The subreaper above the command: the monitor or, after its death, `run`.
    root: Pid,
    /// The pids and process groups of children of `root` that the command did not start.
    unrelated: Vec<Pid>,
    pub(super) lifecycle: Lifecycle,
    /// The member of a group that was last seen alive. Checking it saves a scan of all the host's processes.
    live_member: Cell<Option<Pid>>,
}

impl Target {
    /// `command` must be a child of `monitor` that has not yet been told to start.
    pub(super) fn new(monitor: Pid, command: Pid, lifecycle: Lifecycle) -> Self {
        let handle = Handle::open(command).ok();
        Self {
            group: monitor,
            command,
            handle,
            root: monitor,
            unrelated: Vec::new(),
            lifecycle,
            live_member: Cell::new(None),
        }
    }

    pub(super) const fn group(&self) -> Pid {
        self.group
    }

    pub(super) const fn command(&self) -> Pid {
        self.command
    }

    /// Records that the caller has inherited the monitor's children, in addition to its `unrelated` ones.
    pub(super) fn adopt(&mut self, unrelated: Vec<Pid>) {
        self.root = getpid();
        self.unrelated = unrelated;
    }

    /// Returns whether the command is known to have exited.
    pub(super) fn has_command_exited(&self) -> bool {
        self.handle.as_ref().is_some_and(Handle::has_exited)
    }

    /// Returns the group that the command started in and, after a success, the one that it led.
    fn groups(&self) -> impl Iterator<Item = Pid> {
        let has_own_group = self.spares_daemons() && self.lifecycle.has_own_group();
        iter::once(self.group).chain(has_own_group.then_some(self.command))
    }

    /// Returns whether the group that the command led has just lost its last member, which frees its ID for reuse.
    pub(super) fn has_own_group_ended(&self) -> bool {
        self.lifecycle.has_own_group() && is_gone(self.command)
    }

    /// Signals the command and its process groups.
    pub(super) fn send(&self, signal: Signal) {
        if let Some(handle) = &self.handle
            && getpgid(Some(self.command)) != Ok(self.group)
        {
            handle.send(signal);
        }
        for group in self.groups() {
            let group = rustix::process::Pid::from_raw(group.as_raw()).expect("a pid is positive");
            _ = kill_process_group(group, signal);
        }
    }

    /// After a success, kills the two leftovers that are not work: a `sleep` whose parent has exited, and git's
    /// credential cache, once no work is left that could use it.
    pub(super) fn kill_idle(&self) {
        if !self.spares_daemons() {
            return;
        }
        let is_member =
            |process: &Process| process.is_alive && self.groups().any(|group| group == process.group);
        let orphans = self.children_of_root().into_iter().filter_map(Process::read).filter(is_member);
        let (sleeps, others): (Vec<_>, Vec<_>) = orphans.partition(|orphan| orphan.is_named(c"sleep"));
        // A `sleep` cannot wait for the others, because it may hold the pipe of a logger.
        sleeps.iter().for_each(|sleep| sleep.send(Signal::KILL));
        if others.iter().all(Process::is_credential_cache) {
            others.iter().for_each(|cache| cache.send(Signal::KILL));
        }
    }

    pub(super) fn apply(&self, act: StopSignal) {
        match act {
            StopSignal::Term => self.term(),
            StopSignal::Kill => self.kill(),
        }
    }

    /// Sends SIGTERM to every process in scope that has not been asked to exit, because many programs abandon their
    /// clean-up at a second request. Resumes stopped processes so that they can handle the signal.
    fn term(&self) {
        // Collect first, so that the processes which signal handlers start for cleanup are not hit.
        let mut others = self.unasked_descendants();
        if !self.is_group_asked() {
            others.retain(|process| !self.is_reached_by_send(process));
            self.send(Signal::TERM);
        }
        others.iter().for_each(|other| other.send(Signal::TERM));
        self.send(Signal::CONT);
        others.iter().for_each(|other| other.send(Signal::CONT));
    }

    /// Returns whether SIGTERM must not go to the whole process group. Only the process table shows which members
    /// have ignored another request.
    fn is_group_asked(&self) -> bool {
        let requests = self.lifecycle.requests();
        requests.has(SIGTERM) || (!requests.is_empty() && ProcessTable::open().is_some())
    }

    /// Returns the descendants in scope that no request to exit covers.
    fn unasked_descendants(&self) -> Vec<Process> {
        let mut covered = HashSet::new();
        let mut unasked = Vec::new();
        self.visit_descendants(|process| {
            // A nested `run` passes its own signal on to everything below its monitor.
            if process.is_named(MONITOR_NAME) {
                return false;
            }
            if self.is_reached_by_send(process)
                && self.lifecycle.requests().cover(process, covered.contains(&process.parent))
            {
                covered.insert(process.pid);
            } else {
                unasked.push(*process);
            }
            true
        });
        unasked
    }

    const fn spares_daemons(&self) -> bool {
        self.lifecycle.state().has_succeeded()
    }

    fn is_reached_by_send(&self, process: &Process) -> bool {
        process.group == self.group || (process.pid == self.command && self.handle.is_some())
    }

    /// Sends SIGKILL to every process in scope. One that forks meanwhile can be missed, so callers repeat
    /// this.
    pub(super) fn kill(&self) {
        self.send(Signal::KILL);
        self.visit_descendants(|process| {
            process.send(Signal::KILL);
            true
        });
        // With `hidepid`, the walk misses processes such as `ssh-agent`. They end up as children of the root,
        // which alone can be sure that their pids have not been reused.
        if !self.spares_daemons() && self.root == getpid() {
            for child in self.children_of_root() {
                _ = kill(child, SIGKILL);
            }
        }
    }

    /// Returns whether nothing in scope can run any more. `is_childless` means that every descendant has
    /// exited.
    pub(super) fn confirm_finished(&self, is_childless: bool) -> bool {
        let is_finished = (is_childless || self.spares_daemons()) && self.are_groups_empty();
        if is_finished {
            // A scan can still miss a member that forks just as pids wrap around.
            self.send(Signal::KILL);
        }
        is_finished
    }

    fn are_groups_empty(&self) -> bool {
        self.groups().all(|group| self.is_empty(group))
    }

    /// Returns whether `group` is known to have no live member.
    fn is_empty(&self, group: Pid) -> bool {
        let member = self.live_member.get().and_then(Process::read);
        if member.is_some_and(|member| member.is_alive && member.group == group) {
            return false;
        }
        let zombies = || {
            let members = ProcessTable::open()?.members(group);
            self.live_member
                .set(members.iter().flatten().find(|member| member.is_alive).map(|member| member.pid));
            // A scan in which a process has vanished proves nothing.
            let zombie = |member: Option<Process>| member.filter(|it| !it.is_alive).map(|it| it.pid);
            members.into_iter().map(zombie).collect::<Option<Vec<_>>>()
        };
        // One scan can miss the child of a member that forks and exits meanwhile.
        let has_only_zombies =
            || zombies().is_some_and(|first| !first.is_empty() && zombies() == Some(first));
        is_gone(group) || has_only_zombies() || is_gone(group)
    }

    /// Returns whether the caller has a child, even a zombie, that it [adopted](Self::adopt) from the
    /// command.
    ///
    /// Unlike a walk of the tree, this cannot miss a descendant: each has an ancestor among the caller's
    /// children, which stays there until the caller reaps it.
    pub(super) fn has_adopted_children(&self) -> bool {
        !self.children_of_root().is_empty()
    }

    /// Returns whether a process in scope belongs to another user, as after `sudo`, and cannot be signalled.
    pub(super) fn has_others_out_of_reach(&self) -> bool {
        let mut processes = self.members().into_iter().chain(self.descendants());
        processes.any(|process| process.is_alive && kill(process.pid, None) == Err(Errno::EPERM))
    }

    /// Returns the names of the leftover processes that `act` would reach. The end of the lease needs none.
    pub(super) fn names_reached_by(&self, act: StopSignal) -> BTreeSet<Name> {
        let processes = match act {
            _ if self.lifecycle.status().is_none() || self.lifecycle.state().is_lease_over() => {
                return BTreeSet::new();
            }
            _ if self.spares_daemons() => self.members(),
            StopSignal::Term => self.unasked_descendants(),
            StopSignal::Kill => self.descendants(),
        };
        let mut names: BTreeSet<_> =
            processes.iter().filter(|process| process.is_alive).map(|process| process.name).collect();
        let reaches_group = act == StopSignal::Kill || !self.is_group_asked();
        if names.is_empty() && reaches_group && !self.are_groups_empty() {
            names.insert(Name::default());
        }
        names
    }

    /// Returns the live descendants in scope.
    fn descendants(&self) -> Vec<Process> {
        let mut found = Vec::new();
        self.visit_descendants(|process| {
            found.push(*process);
            true
        });
        found
    }

    /// Visits parents before their children, so that a script cannot react to the death of its child. `visit`
    /// returns whether to visit the children of its process.
    fn visit_descendants(&self, mut visit: impl FnMut(&Process) -> bool) {
        if self.spares_daemons() {
            return;
        }
        let Some(table) = ProcessTable::open() else { return };
        let children = table.children(self.root).into_iter().filter(|&child| self.is_related(child));
        let mut pending: Vec<(Pid, Option<Process>)> = children.map(|child| (child, None)).collect();
        while let Some((pid, parent)) = pending.pop() {
            let Some(process) = Process::read(pid).filter(|process| process.is_alive) else { continue };
            // Either pid may have been reused since it was listed.
            let is_descendant = process.parent == self.root
                || parent.is_some_and(|parent| process.parent == parent.pid && parent.exists());
            if is_descendant && visit(&process) {
                pending.extend(table.children(pid).into_iter().map(|child| (child, Some(process))));
            }
        }
    }

    fn children_of_root(&self) -> Vec<Pid> {
        let mut children = ProcessTable::open().map_or_default(|table| table.children(self.root));
        children.retain(|&child| self.is_related(child));
        children
    }

    /// Returns whether a child of the root is the command or one of its descendants.
    fn is_related(&self, child: Pid) -> bool {
        let is_monitor = child == self.group;
        let is_unrelated = |id: &Pid| *id == child || getpgid(Some(child)) == Ok(*id);
        !is_monitor && !self.unrelated.iter().any(is_unrelated)
    }

    fn members(&self) -> Vec<Process> {
        let Some(table) = ProcessTable::open() else { return Vec::new() };
        self.groups().flat_map(|group| table.members(group)).flatten().collect()
    }
}

/// Returns whether a process group has no members, not even zombies.
pub(super) fn is_gone(group: Pid) -> bool {
    killpg(group, None) == Err(Errno::ESRCH)
}

#[cfg(all(test, not(portable)))]
mod tests {
    use std::os::unix::process::CommandExt as _;
    use std::process::{Child, Command};
    use std::time::Duration;

    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    use ticketing_tokio::now;

    use super::*;
    use crate::run::lease::Deadlines;
    use crate::run::processes::pid;

    fn sleep_in_group(group: i32) -> Child {
        Command::new("sleep").arg("600").process_group(group).spawn().expect("sleep")
    }

    #[test]
    fn a_group_is_followed_through_one_live_member_at_a_time() {
        let leader = sleep_in_group(0);
        let group = pid(&leader);
        let mut members = [leader, sleep_in_group(group.as_raw())];
        let lease = Deadlines::of(now(), Duration::ZERO, Duration::ZERO);
        let target = Target::new(group, group, Lifecycle::new(lease, now()));
        for _ in &members {
            assert!(!target.is_empty(group));
            let member = target.live_member.get().expect("a live member");
            kill(member, SIGKILL).expect("it exists");
            waitid(Id::Pid(member), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).expect("it exits");
        }
        // A process of another test can vanish during a scan.
        assert!((0..1000).any(|_| target.is_empty(group)), "only zombies are left");
        for member in &mut members {
            member.wait().expect("it has exited");
        }
    }
}
