//! The guard: a small process that stops the command when its lease ends, also when `ticketing run` is killed or
//! stopped.
//!
//! It is `ticketing` itself, executed again, and is there before the lock is asked for: so there is no moment at which a
//! `run` that is killed would leave a lock behind of which nobody else knows. It makes the process group that the command
//! joins and stays its leader. So the group's number stays taken for as long as the guard lives, or
//! `run` lives and has not reaped it: whoever signals the group can't hit strangers. All signals but KILL and STOP
//! are blocked in it, so that what the group gets does not end the guard. It holds a pipe from `run`, whose end of
//! file says that `run` is gone. It sleeps in short naps and goes by the clock that counts suspend too.
//!
//! When `run` is gone it also gives the lock back, once nobody of the group is alive. For that it leaves the group
//! before it ends that, into that of a process which it starts for nothing else: whoever has killed `run` may be about to
//! kill all of `run`'s own group.
//!
//! `run` is its counterpart: it sees when the guard is killed or stopped, and then does the guard's work.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::SigSet;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, wait, waitid};
use nix::unistd::{Pid, getpgrp, getpid, setpgid};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use ticketing_tokio::Instant;

use super::give_back::{GiveBack, put, take};
use super::lease::{Act, Ends, Watch};
use super::program;
use super::target::Target;
use crate::clock::{from_argument, nap, to_argument};

/// The first argument that makes the program a guard.
pub(crate) const GUARD: &str = "__guard";
/// The first argument of the process whose group the guard goes to where there is no other.
pub(crate) const REFUGE: &str = "__refuge";
/// What the guard says when it is in place.
const READY: u8 = b'+';
/// What it says before it stops the command because of the lease, while that is alive.
const STOPPED: u8 = b'!';
/// What it says when it has swept and nothing was left of the group.
const SWEPT_CLEAN: u8 = b'0';
/// What it says when it had to end what was left of the group.
const SWEPT_OTHERS: u8 = b'1';
/// What `run` says is one number: which process the command is, or one of these. The command has ended:
const SWEEP: i32 = 0;
/// The lock is given back, and there is nothing left to do.
const OVER: i32 = -1;
/// A renewal was confirmed. The new expiry follows as a `u64` of nanoseconds.
const EXTEND: i32 = -2;
/// The lock is lost.
const STOP: i32 = -3;
const ORDER_LEN: usize = size_of::<i32>();
/// How long a guard may take to be in place, once it knows of the lock.
const START: Duration = Duration::from_secs(5);
/// How long `run` waits for the end of a guard that runs and has nothing left to do.
const END: Duration = Duration::from_secs(1);
/// How often `run` looks for that; and the least time between two looks of the guard.
const END_NAP: Duration = Duration::from_millis(1);
/// How often the guard looks whether what is left of the group has gone.
const SWEEP_NAP: Duration = Duration::from_millis(10);

/// `run`'s handle on its guard.
#[derive(Debug)]
pub(crate) struct Guard {
    /// Never reaped before all is over: so the group's number stays taken.
    child: Child,
    orders: ChildStdin,
}

impl Guard {
    /// Starts a guard that knows of no lock yet, and so has nothing to do but to end with `run`.
    pub(crate) fn start() -> io::Result<Self> {
        let mut child = Command::new(program())
            .arg0("ticketing")
            .args([GUARD, &getpgrp().to_string()])
            .env_clear()
            .envs(GiveBack::environment())
            .current_dir("/")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let orders = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { child, orders })
    }

    /// Tells it of the lock. From here on it gives that back if `run` can't.
    pub(crate) fn entrust(&mut self, ends: Ends, lock: &GiveBack) {
        let Ends { term_at, kill_at, grace } = ends;
        let mut bytes = Vec::new();
        for at in [term_at, kill_at, Instant::from_origin(grace)] {
            put(&mut bytes, to_argument(at).as_bytes());
        }
        bytes.extend(lock.encode());
        // One that is not there to hear it is missed before the command starts.
        match self.orders.write_all(&bytes) {
            Ok(()) | Err(_) => {}
        }
    }

    /// Waits until it is in place.
    pub(crate) fn wait_until_ready(&mut self) -> io::Result<()> {
        // Renewals eventually fill the pipe of a stopped guard. That must not block `run`, which takes over.
        fcntl(&self.orders, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let stdout = self.child.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut fds = [PollFd::new(stdout.as_fd(), PollFlags::POLLIN)];
        let until = ticketing_tokio::now() + START;
        loop {
            match poll(&mut fds, timeout(until.saturating_since(ticketing_tokio::now()))) {
                Ok(0) => return Err(io::Error::new(io::ErrorKind::TimedOut, "startup timed out")),
                Ok(_) => break,
                // A signal came, which is for the command.
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let mut byte = [0];
        match stdout.read(&mut byte)? {
            1 if byte == [READY] => Ok(()),
            _ => Err(io::Error::other("it exited during startup")),
        }
    }

    /// Whether it has stopped the command because of the lease: sent TERM or KILL before that had ended by itself.
    pub(crate) fn has_stopped_command(&mut self) -> bool {
        self.hear() == Some(STOPPED)
    }

    /// Whether it has swept, and then whether anybody was left of the group. One that is gone has not.
    pub(crate) fn has_swept(&mut self) -> Option<bool> {
        while let Some(said) = self.hear() {
            match said {
                SWEPT_CLEAN => return Some(false),
                SWEPT_OTHERS => return Some(true),
                // The command ended by itself before what this announces.
                _ => {}
            }
        }
        None
    }

    /// What it has said.
    fn hear(&mut self) -> Option<u8> {
        let stdout = self.child.stdout.as_mut()?;
        let mut fds = [PollFd::new(stdout.as_fd(), PollFlags::POLLIN)];
        if !matches!(poll(&mut fds, PollTimeout::ZERO), Ok(1..)) {
            return None;
        }
        let mut byte = [0];
        matches!(stdout.read(&mut byte), Ok(1)).then_some(byte[0])
    }

    /// The process group that it leads.
    pub(crate) fn group(&self) -> Pid {
        pid(&self.child)
    }

    /// Whether it is there and runs: not ended, not stopped.
    pub(crate) fn is_well(&self) -> bool {
        is_well(self.group())
    }

    /// Says which process the command is.
    pub(crate) fn watch(&mut self, command: Pid) -> io::Result<()> {
        self.orders.write_all(&command.as_raw().to_ne_bytes())
    }

    /// Reports a confirmed renewal. If the write fails, the guard keeps its earlier deadline, which is safe.
    pub(crate) fn extend(&mut self, valid_until: Instant) {
        let nanos = u64::try_from(valid_until.since_origin().as_nanos()).unwrap_or_default();
        // One atomic write, so that the guard never blocks on half a message from a frozen `run`.
        drop(self.orders.write_all(&[&EXTEND.to_ne_bytes()[..], &nanos.to_ne_bytes()].concat()));
    }

    /// Makes the guard stop the command now. If the guard is gone, `run` sends the signals itself.
    pub(crate) fn stop(&mut self) {
        drop(self.orders.write_all(&STOP.to_ne_bytes()));
    }

    /// Says that the command has ended: the rest of the group is to end too.
    pub(crate) fn sweep(&mut self) -> io::Result<()> {
        self.orders.write_all(&SWEEP.to_ne_bytes())
    }

    /// Says that there is nothing left to do, and waits until it has ended.
    pub(crate) fn end(mut self) {
        let until = ticketing_tokio::now() + END;
        let (group, told) = (self.group(), self.orders.write_all(&OVER.to_ne_bytes()));
        // One that knows of no lock waits for that, or for the pipe's end.
        drop(self.orders);
        while told.is_ok() && is_well(group) && ticketing_tokio::now() < until {
            std::thread::sleep(END_NAP);
        }
        // Nobody signals the group any more, and in a container the first process may reap no strangers.
        let _ = self.child.try_wait();
    }
}

/// Whether a child is there and runs.
fn is_well(child: Pid) -> bool {
    let look = WaitPidFlag::WEXITED | WaitPidFlag::WSTOPPED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(Id::Pid(child), look) == Ok(WaitStatus::StillAlive)
}

/// A child's number.
pub(crate) fn pid(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).expect("a pid is a positive i32"))
}

/// What the program does as a guard. Returns its exit code.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> u8 {
    // First of all: from here on only KILL and STOP get through. And no core and no debugger shows the secret.
    if SigSet::all().thread_block().is_err() || set_dumpable_behavior(DumpableBehavior::NotDumpable).is_err()
    {
        return 1;
    }
    let elsewhere = arguments.next().and_then(|group| group.to_str()?.parse().ok());
    let Some(elsewhere) = elsewhere.map(Pid::from_raw) else { return 1 };
    // Without a buffer: what is read ahead would not show as readable.
    let orders = io::stdin().as_fd().try_clone_to_owned().map(File::from);
    let Ok(mut orders) = orders else { return 1 };
    // Without a lock `run` needs no guard.
    let Some((ends, mut lock)) = read_ends(&mut orders).zip(GiveBack::read(&mut orders)) else { return 1 };
    // `run` has made it a leader; by hand it would signal the shell's group.
    if getpgrp() != getpid() {
        return 1;
    }
    // That `run` is gone already shows in what comes from it.
    match say(READY) {
        Ok(()) | Err(_) => {}
    }
    let target = Target::new(getpgrp());
    let mut guarding = Guarding { target, orders: Some(orders), elsewhere };
    if guarding.watch(ends, &mut lock.until) {
        lock.give_back();
    }
    // The refuges, which have gone: in a container the first process may reap no strangers.
    while wait().is_ok() {}
    0
}

/// The counterpart of what [`Guard::entrust`] says first.
fn read_ends(from: &mut File) -> Option<Ends> {
    let mut next = || from_argument(&String::from_utf8(take(from)?).ok()?);
    Some(Ends { term_at: next()?, kill_at: next()?, grace: next()?.since_origin() })
}

/// What the program does as a refuge: it is there until the guard is gone.
pub(crate) fn refuge() -> u8 {
    match io::copy(&mut io::stdin(), &mut io::sink()) {
        Ok(_) | Err(_) => 0,
    }
}

/// Says something to `run`. One that is gone does not hear.
fn say(what: u8) -> io::Result<()> {
    let mut stdout = io::stdout();
    stdout.write_all(&[what])?;
    stdout.flush()
}

/// The guard at work.
struct Guarding {
    target: Target,
    /// `None` when `run` is gone.
    orders: Option<File>,
    /// `run`'s own group.
    elsewhere: Pid,
}

impl Guarding {
    /// Sees to it that the group ends. Tells whether the lock is still to be given back: `run` is gone and the
    /// group is empty. Renewals advance `until`.
    fn watch(&mut self, ends: Ends, until: &mut Instant) -> bool {
        let mut watch = Watch::new(ends);
        let mut outside = false;
        let mut others = false;
        let mut swept = false;
        loop {
            let now = ticketing_tokio::now();
            if outside && !swept && self.target.is_nobody_alive() {
                swept = true;
                match say(if others { SWEPT_OTHERS } else { SWEPT_CLEAN }) {
                    Ok(()) | Err(_) => {}
                }
            }
            if self.orders.is_none() && (swept || now >= *until) {
                return swept;
            }
            let act = if swept { None } else { watch.act(now) };
            // Said before it acts: `run` that sees the command's end then knows why.
            if act.is_some() && !outside && !self.target.has_command_ended() {
                match say(STOPPED) {
                    Ok(()) | Err(_) => {}
                }
            }
            match act {
                Some(Act::Term) => self.target.term(),
                // It ends the guard too, unless that has left the group.
                Some(Act::Kill) => self.target.kill(),
                None => {}
            }
            let pause = match (swept, outside) {
                // There is nothing to do but to hear how it goes on.
                (true, _) => None,
                (false, true) => Some(nap(now, watch.next()).clamp(END_NAP, SWEEP_NAP)),
                (false, false) => Some(nap(now, watch.next())),
            };
            let mut order = next_order(self.orders.as_mut(), pause);
            // After a pause, apply every queued renewal before checking the deadline.
            while let Order::Extend(valid_until) = order {
                watch.extend(valid_until.saturating_since(*until));
                *until = valid_until.max(*until);
                order = next_order(self.orders.as_mut(), Some(Duration::ZERO));
            }
            match order {
                Order::None | Order::Extend(_) => {}
                Order::Stop => watch.end_now(ticketing_tokio::now()),
                Order::Watch(command) => self.target.watch(command),
                Order::Over => return false,
                Order::Sweep => {
                    outside = self.join_run().is_ok() || leave_for_refuge().is_ok();
                    if !outside {
                        self.target.kill();
                    }
                    others = !self.target.is_nobody_alive();
                    if others {
                        // It may take its time, in which `run` and its group may be killed.
                        match leave_for_refuge() {
                            Ok(()) | Err(_) => {}
                        }
                        watch.end_now(ticketing_tokio::now());
                    }
                }
                Order::Orphaned => {
                    self.orders = None;
                    outside = leave_for_refuge().is_ok() || outside || self.join_run().is_ok();
                    watch.end_now(ticketing_tokio::now());
                }
            }
        }
    }

    /// Leaves for `run`'s group. Outside of its own the guard can end that and live, and can see when it is empty. The
    /// group's number stays taken all the same, for it is the guard's.
    fn join_run(&self) -> nix::Result<()> {
        setpgid(getpid(), self.elsewhere)
    }
}

/// Leaves for the group of a process of its own.
fn leave_for_refuge() -> io::Result<()> {
    let refuge = Command::new(program())
        .arg0("ticketing")
        .arg(REFUGE)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()?;
    // From here on the group is the guard's, and the refuge may go.
    Ok(setpgid(getpid(), pid(&refuge))?)
}

/// What `run` says to its guard.
enum Order {
    None,
    /// This is the command.
    Watch(Pid),
    /// The lease now lasts until this instant.
    Extend(Instant),
    /// The lock is lost.
    Stop,
    /// The command has ended.
    Sweep,
    /// There is nothing left to do.
    Over,
    /// Nothing more: it is gone.
    Orphaned,
}

/// The next order, waited for at most so long, or until it comes.
fn next_order(orders: Option<&mut File>, pause: Option<Duration>) -> Order {
    let Some(orders) = orders else {
        std::thread::sleep(pause.unwrap_or(END_NAP));
        return Order::None;
    };
    let mut fds = [PollFd::new(orders.as_fd(), PollFlags::POLLIN)];
    if !matches!(poll(&mut fds, pause.map_or(PollTimeout::NONE, timeout)), Ok(1..)) {
        return Order::None;
    }
    let mut order = [0; ORDER_LEN];
    match orders.read_exact(&mut order) {
        Ok(()) => match i32::from_ne_bytes(order) {
            SWEEP => Order::Sweep,
            OVER => Order::Over,
            STOP => Order::Stop,
            EXTEND => {
                let mut nanos = [0; size_of::<u64>()];
                orders.read_exact(&mut nanos).map_or(Order::Orphaned, |()| {
                    Order::Extend(Instant::from_origin(Duration::from_nanos(u64::from_ne_bytes(nanos))))
                })
            }
            command => Order::Watch(Pid::from_raw(command)),
        },
        Err(_) => Order::Orphaned,
    }
}

/// At least as long as `span`: a poll that ends early would spin.
fn timeout(span: Duration) -> PollTimeout {
    let millis = span.as_nanos().div_ceil(1_000_000);
    PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX)
}
