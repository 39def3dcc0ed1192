//! `ticketing run` stops every descendant of its command before the lock can pass on.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::support::{
    Evidence, Running, Server, Wire, concurrently, eventually, monitor_of, pid, process_state, reset_signals,
    stop,
};

/// Runs as long as the test's directory exists. `$1` names the worker, and `$2` is its trap for SIGTERM.
const WORKER: &str = r#"
trap "$2" TERM
echo $$ > "$1"
[ "$1" = stopped ] && kill -STOP $$
while [ -e worker ]; do sleep 0.2; done
"#;

/// Keeps moving to a new process and session.
const HOPPER: &str = "trap '' TERM; [ -e hopper ] && setsid sh hopper &";

/// Starts workers that leave the process group, then exits with the code that it reads. All of them inherit a
/// file lock, which is therefore free exactly when the last one has exited.
const JOB: &str = r#"
exec 9> work 2> /dev/null
flock 9
timeout 600 sh worker timeout - &
setsid sh worker session 'echo term > handled; exit' &
(setsid sh worker orphan - &)
setsid sh worker stubborn '' &
setsid sh worker stopped 'echo term > resumed; exit' &
setsid sh worker forking 'sh hopper; exit' &
trap 'exit 0' TERM HUP
echo $TICKETING_FENCE > token
read code
exit $code
"#;

const WORKERS: [&str; 6] = ["timeout", "session", "orphan", "stubborn", "stopped", "forking"];

/// Returns whether a process still holds the file lock.
fn is_working(evidence: &Evidence) -> bool {
    let file = File::open(evidence.path("work")).expect("the job created it");
    Flock::lock(file, FlockArg::LockSharedNonblock).is_err()
}

/// Runs `script` with the file lock, and waits until it writes to `up`. `wrapper` starts `run`.
fn start_script(server: &Server, evidence: &Evidence, wrapper: &[&str], script: &str) -> Running {
    let run = server.run(&["--grace", "2", "k", "sh", "-c", &format!("exec 9> work; flock 9; {script}")]);
    let mut command = Command::new("env");
    command.args(wrapper).arg(run.get_program()).args(run.get_args());
    let run = Running::spawn_piped(command.current_dir(evidence.path("")).stdin(Stdio::piped()));
    evidence.line("up");
    run
}

struct Job {
    run: Running,
    server: Server,
    evidence: Evidence,
}

impl Job {
    /// The default lease outlasts a test, so a grant to a waiter shows that the lock was released.
    fn start(options: &[&str]) -> Self {
        Self::start_after("", options)
    }

    /// Starts `run` from a script that first executes `prelude`.
    fn start_after(prelude: &str, options: &[&str]) -> Self {
        let (server, evidence) = (Server::start(), Evidence::new());
        for (name, script) in [("worker", WORKER), ("hopper", HOPPER), ("job", JOB)] {
            evidence.write(name, script);
        }
        let run = server.run(&[options, &["--grace", "2", "k", "--", "sh", "job"]].concat());
        reset_signals();
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{prelude}\nexec \"$@\""), "sh"]);
        command.arg(run.get_program()).args(run.get_args());
        command.current_dir(evidence.path("")).process_group(0).stdin(Stdio::piped());
        let job = Self { run: Running::spawn_piped(&mut command), server, evidence };
        for name in WORKERS.into_iter().chain(["token"]) {
            job.evidence.line(name);
        }
        eventually("a worker stops", || process_state(job.worker("stopped")) == Some('T'));
        job
    }

    fn worker(&self, name: &str) -> Pid {
        Pid::from_raw(self.evidence.line(name).parse().expect("a pid"))
    }

    fn is_alive(&self, name: &str) -> bool {
        !matches!(process_state(self.worker(name)), None | Some('Z' | 'X'))
    }

    fn monitor(&self) -> Pid {
        monitor_of(&self.run.0)
    }

    fn exit(&mut self, code: u8) {
        writeln!(self.run.0.stdin.as_mut().expect("a pipe"), "{code}").expect("the job reads");
    }

    fn is_working(&self) -> bool {
        is_working(&self.evidence)
    }

    fn wait_for_the_lock(&self) {
        let mut waiter = Wire::connect(&self.server.address(), b"");
        waiter.acquire(60, 1, 1, "k");
        assert_eq!(waiter.acquired("k").0, b'A');
    }

    fn assert_stopped_before_the_next_grant(&self) {
        self.wait_for_the_lock();
        assert!(!self.is_working(), "the work outlived the lock");
    }

    fn assert_exits(&mut self, code: i32) {
        assert_eq!(self.run.code(), Some(code));
        assert!(!self.is_working(), "the work outlived `run`");
    }

    fn assert_daemons_survive(&self) {
        self.wait_for_the_lock();
        assert_eq!(WORKERS.map(|name| self.is_alive(name)), [true; 6]);
    }
}

impl Drop for Job {
    /// Resumes a stopped worker that is left, so that it exits with the others.
    fn drop(&mut self) {
        if let Ok(worker) = self.evidence.read("stopped").trim().parse().map(Pid::from_raw)
            && process_state(worker) == Some('T')
        {
            _ = kill(worker, Signal::SIGCONT);
        }
    }
}

#[test]
fn a_failed_command_leaves_nothing_and_its_descendants_get_sigterm_first() {
    let mut job = Job::start(&[]);
    job.exit(3);
    job.assert_stopped_before_the_next_grant();
    job.assert_exits(3);
    assert_eq!(["handled", "resumed"].map(|name| job.evidence.line(name)), ["term"; 2]);
}

#[test]
fn an_interrupted_command_leaves_nothing_even_if_it_exits_0() {
    for (signal, code) in [(Signal::SIGTERM, 0), (Signal::SIGHUP, 0), (Signal::SIGUSR1, 138)] {
        let mut job = Job::start(&[]);
        job.run.signal(signal);
        job.assert_stopped_before_the_next_grant();
        job.assert_exits(code);
    }
}

#[test]
fn max_hold_stops_all_descendants() {
    let mut job = Job::start(&["--renew", "--lease", "250", "--max-hold", "10"]);
    job.assert_exits(79);
    job.wait_for_the_lock();
}

#[test]
fn lease_expiry_stops_all_descendants_without_either_supervisor() {
    let faults: [fn(&Job); 4] = [
        |_| (),
        |job| job.run.stop(),
        |job| stop(job.monitor()),
        |job| kill(job.monitor(), Signal::SIGKILL).expect("the monitor exists"),
    ];
    concurrently(faults, |fault| {
        let mut job = Job::start(&["--lease", "12"]);
        fault(&job);
        eventually("the work stops", || !job.is_working());
        job.run.signal(Signal::SIGCONT);
        job.assert_exits(79);
    });
}

#[test]
fn a_lost_lock_stops_all_descendants() {
    let mut job = Job::start(&["--renew", "--lease", "15"]);
    let mut wire = Wire::connect(&job.server.address(), b"");
    wire.release(job.evidence.line("token").parse().expect("a token"), "k");
    assert_eq!(wire.released("k"), b'R');
    job.assert_exits(79);
}

#[test]
fn killing_run_or_whole_process_groups_stops_all_descendants() {
    for (kills_run, kills_command) in [(true, false), (false, true), (true, true)] {
        let job = Job::start(&[]);
        for (group, is_killed) in [(job.monitor(), kills_command), (pid(&job.run.0), kills_run)] {
            if is_killed {
                killpg(group, Signal::SIGKILL).expect("the group exists");
            }
        }
        job.assert_stopped_before_the_next_grant();
    }
}

#[test]
fn a_failed_command_leaves_nothing_after_its_monitor_was_killed_or_stopped() {
    for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
        let mut job = Job::start(&[]);
        kill(job.monitor(), signal).expect("the monitor exists");
        job.exit(3);
        job.assert_stopped_before_the_next_grant();
        job.assert_exits(3);
    }
}

/// A monitor that is exiting adopts no orphans, so they reach `run` before it can wait for the monitor. That
/// interval is short, hence the repetition.
#[test]
fn a_command_that_fails_while_its_monitor_exits_leaves_nothing() {
    // Each round takes the 2 s for which leftover processes may finish by themselves.
    concurrently(0..5, |_| {
        let server = Server::start();
        for _ in 0..10 {
            let evidence = Evidence::new();
            let script = "setsid sh -c 'echo up > up; exec sleep 60' & read line; exit 3";
            let mut run = start_script(&server, &evidence, &[], script);
            kill(monitor_of(&run.0), Signal::SIGKILL).expect("the monitor exists");
            drop(run.0.stdin.take());
            assert_eq!(run.code(), Some(3));
            assert!(!is_working(&evidence), "the work outlived `run`");
        }
    });
}

#[test]
fn a_successful_command_may_leave_daemons() {
    for monitor_signal in [None, Some(Signal::SIGKILL), Some(Signal::SIGSTOP)] {
        let mut job = Job::start(&[]);
        kill(job.monitor(), monitor_signal).expect("the monitor exists");
        job.exit(0);
        assert_eq!(job.run.code(), Some(0));
        job.assert_daemons_survive();
    }
}

#[test]
fn daemons_survive_if_run_is_killed_after_the_command_succeeded() {
    let mut job = Job::start_after("exec 2> log", &["-v", "--hold-at-least", "200"]);
    job.exit(0);
    eventually("the minimum hold", || job.evidence.read("log").contains("holding the lock"));
    job.run.signal(Signal::SIGKILL);
    job.assert_daemons_survive();
}

#[test]
fn children_that_run_inherited_from_a_script_are_not_signalled() {
    for monitor_signal in [None, Some(Signal::SIGKILL)] {
        let mut job = Job::start_after("sh worker sibling - & setsid sh worker service - &", &[]);
        assert!(job.is_alive("sibling") && job.is_alive("service"));
        kill(job.monitor(), monitor_signal).expect("the monitor exists");
        job.exit(3);
        job.assert_exits(3);
        assert!(job.is_alive("sibling") && job.is_alive("service"), "{monitor_signal:?}");
    }
}

#[test]
fn the_monitor_does_not_match_a_kill_by_the_name_of_the_program() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let run = start_script(&server, &evidence, &[], "echo up > up; read line");
    for file in ["comm", "cmdline"] {
        let name = fs::read_to_string(format!("/proc/{}/{file}", monitor_of(&run.0))).expect("it exists");
        assert!(name.starts_with("lock-guard") && !name.contains("ticketing"), "{name:?}");
    }
}

#[test]
fn the_process_group_dies_if_both_supervisors_are_killed() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let run = start_script(&server, &evidence, &[], "trap '' HUP IO TERM; sleep 600 & echo up > up; wait");
    run.stop();
    kill(monitor_of(&run.0), Signal::SIGKILL).expect("the monitor exists");
    run.signal(Signal::SIGKILL);
    eventually("the work stops", || !is_working(&evidence));
}

#[test]
fn a_stopped_monitor_resumes_when_run_is_killed() {
    let (server, evidence) = (Server::start(), Evidence::new());
    // The outer monitor adopts the inner one, so the kernel sees no orphaned process group to resume.
    let outer = server.run(&["outer", "sh", "-c", r#""$@" & echo $! > inner; read line"#, "sh"]);
    let outer = [outer.get_program()].into_iter().chain(outer.get_args());
    let outer: Vec<&str> = outer.map(|word| word.to_str().expect("UTF-8")).collect();
    let _outer = start_script(&server, &evidence, &outer, "echo $PPID > up; exec sleep 600");
    let [monitor, run] =
        ["up", "inner"].map(|name| Pid::from_raw(evidence.line(name).parse().expect("a pid")));
    stop(monitor);
    kill(run, Signal::SIGKILL).expect("it exists");
    eventually("the work stops", || !is_working(&evidence));
}

#[test]
fn a_group_member_that_keeps_forking_is_stopped_if_run_is_killed_after_a_success() {
    let (server, evidence) = (Server::start(), Evidence::new());
    evidence.write("hopper", "[ -e hopper ] && sh hopper &");
    let mut run = start_script(&server, &evidence, &[], "trap '' TERM; sh hopper; echo $$ > up; cat");
    let command = Pid::from_raw(evidence.line("up").parse().expect("a pid"));
    run.stop();
    drop(run.0.stdin.take());
    eventually("the command exits", || process_state(command).is_none());
    run.signal(Signal::SIGKILL);
    eventually("the work stops", || !is_working(&evidence));
}

#[test]
#[ignore = "needs root, unshare and setpriv"]
fn descendants_that_proc_hides_are_stopped() {
    const HIDE: &str =
        r#"mount -t proc -o hidepid=2,gid=7 proc /proc && exec setpriv --bounding-set -sys_ptrace "$@""#;
    let (server, evidence) = (Server::start(), Evidence::new());
    let script =
        "echo 'echo up > up; exec sleep 600' | setsid setpriv --regid 1 --clear-groups sh & cat; exit 3";
    let mut run = start_script(&server, &evidence, &["unshare", "--mount", "sh", "-c", HIDE, "sh"], script);
    drop(run.0.stdin.take());
    assert_eq!(run.code(), Some(3));
    assert!(!is_working(&evidence), "the work outlived `run`");
}
