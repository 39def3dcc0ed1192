//! `ticketing run` forwards signals, and works as PID 1 of a container.

use std::fs;
use std::io::Write as _;
use std::process::Command;

use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{
    Evidence, Running, Server, Wire, eventually, parent, pid, process_state, processes, reset_signals,
};

fn forwarded() -> Vec<i32> {
    use libc::*;
    let named = [
        SIGHUP, SIGINT, SIGQUIT, SIGABRT, SIGUSR1, SIGUSR2, SIGALRM, SIGTERM, SIGURG, SIGXCPU, SIGXFSZ,
        SIGVTALRM, SIGPROF, SIGWINCH, SIGIO, SIGTSTP, SIGTTIN, SIGTTOU, SIGCONT,
    ];
    #[cfg(not(portable))]
    let of_linux = [SIGPWR, SIGRTMIN(), SIGRTMIN() + 3, SIGRTMAX()];
    #[cfg(portable)]
    let of_linux = [];
    [&named[..], &of_linux].concat()
}

fn send(process: Pid, signal: i32) {
    // SAFETY: `kill` accesses no memory.
    assert_eq!(unsafe { libc::kill(process.as_raw(), signal) }, 0);
}

/// Runs `script` under a lock, in the test's directory and without a terminal. `wrapper` starts `run`.
fn start(server: &Server, evidence: &Evidence, wrapper: &[&str], script: &str) -> Running {
    let run = server.run(&["k", "--", "sh", "-c", script]);
    reset_signals();
    let mut command = Command::new("setsid");
    command.args(wrapper).arg(run.get_program()).args(run.get_args()).current_dir(evidence.path(""));
    Running::spawn_piped(&mut command)
}

/// Records each signal in a file named after its number, until the file `done` exists.
fn recorder() -> String {
    let traps = forwarded().into_iter().map(|signal| format!("trap 'echo got > {signal}' {signal}"));
    // The shell waits without a child, which the signals would kill or stop.
    let traps = traps.collect::<Vec<_>>().join("; ");
    format!(
        "mkfifo idle; exec 3<> idle; {traps}; echo $$ > up; until [ -e done ]; do read line <&3; done; exit 5"
    )
}

fn assert_forwards(run: Pid, evidence: &Evidence) {
    let idle = fs::File::options().read(true).write(true).open(evidence.path("idle")).expect("a FIFO");
    let wake = || writeln!(&idle).expect("it has a reader");
    for signal in forwarded() {
        send(run, signal);
        eventually(&format!("signal {signal}"), || {
            // A signal that arrives just before `read` is handled only after it.
            wake();
            evidence.path(&signal.to_string()).exists()
        });
    }
    evidence.write("done", "");
    wake();
}

#[test]
fn signals_reach_the_command() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let mut run = start(&server, &evidence, &[], &recorder());
    evidence.line("up");
    assert_forwards(pid(&run.0), &evidence);
    assert_eq!(run.code(), Some(5));
}

#[test]
fn without_a_terminal_sigtstp_and_sigcont_stop_and_resume_the_command() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let run = start(&server, &evidence, &[], "echo $$ > up; exec sleep 600");
    let command = Pid::from_raw(evidence.line("up").parse().expect("a pid"));
    run.signal(Signal::SIGTSTP);
    eventually("it stops", || process_state(command) == Some('T'));
    run.signal(Signal::SIGCONT);
    eventually("it resumes", || process_state(command) != Some('T'));
}

#[test]
fn a_signal_from_the_command_to_its_parent_reaches_run() {
    let output = Server::start().run_to_end(&["k", "--", "sh", "-c", "kill $PPID; exec sleep 600"]);
    assert_eq!(output.status.code(), Some(143));
}

#[test]
fn a_signal_from_elsewhere_to_the_parent_of_the_command_reaches_run() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let mut run = start(&server, &evidence, &[], "echo $PPID > up; exec sleep 600");
    send(Pid::from_raw(evidence.line("up").parse().expect("a pid")), libc::SIGTERM);
    assert_eq!(run.code(), Some(143));
}

#[test]
fn only_terminating_signals_end_the_wait() {
    let terminating = [
        libc::SIGALRM,
        #[cfg(not(portable))]
        (libc::SIGRTMIN() + 3),
    ];
    for signal in terminating {
        let server = Server::start();
        let mut holder = Wire::connect(&server.address(), b"");
        holder.acquire(0, 250, 1, "k");
        assert_eq!(holder.acquired("k").0, b'A');
        let evidence = Evidence::new();
        let mut command = server.run(&["-v", "-w", "200", "k", "--", "true"]);
        command.stderr(fs::File::create(evidence.path("log")).expect("a file"));
        let mut run = Running::spawn(command);
        eventually("it connects", || server.connections() > 1);
        run.signal(Signal::SIGWINCH);
        eventually("it keeps waiting", || evidence.read("log").contains("waiting for k"));
        send(pid(&run.0), signal);
        assert_eq!(run.code(), Some(128 + signal));
    }
}

const CONTAINER: [&str; 5] = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Returns the pid that the container's PID 1 has outside it.
fn init_of(unshare: &Running) -> Pid {
    let mut processes = processes().into_iter().map(|(process, _)| process);
    processes.find(|&process| parent(process) == Some(pid(&unshare.0).as_raw())).expect("a child")
}

#[test]
#[ignore = "needs root and unshare"]
fn as_pid_1_run_forwards_signals() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let mut unshare = start(&server, &evidence, &CONTAINER, &recorder());
    evidence.line("up");
    assert_forwards(init_of(&unshare), &evidence);
    assert_eq!(unshare.code(), Some(5));
}

#[test]
#[ignore = "needs root, unshare and nsenter"]
fn as_pid_1_run_reaps_orphans() {
    const ORPHANS: &str = "for n in 1 2 3; do (sleep 0.1 & echo $! >> $0); done";
    for monitor_signal in [None, Some(Signal::SIGKILL)] {
        let (server, evidence) = (Server::start(), Evidence::new());
        let script = format!(
            "echo up > up; until [ -e go ]; do sleep 0.05; done; sh -c '{ORPHANS}' own; exec sleep 600"
        );
        let mut unshare = start(&server, &evidence, &CONTAINER, &script);
        evidence.line("up");
        let init = init_of(&unshare);
        let monitor = processes().into_iter().find(|(process, _)| parent(*process) == Some(init.as_raw()));
        kill(monitor.expect("the monitor").0, monitor_signal).expect("the monitor exists");
        evidence.write("go", "");
        // Like those of `docker exec`, these orphans are not descendants of the command.
        let mut enter = Command::new("nsenter");
        enter.args(["--pid", "--target", &init.to_string(), "sh", "-c", ORPHANS, &evidence.text("entered")]);
        assert!(enter.status().expect("nsenter starts").success());
        eventually("the command's orphans", || evidence.read("own").lines().count() == 3);
        for orphan in (evidence.read("own") + &evidence.read("entered")).lines() {
            eventually("it is reaped", || fs::metadata(format!("/proc/{init}/root/proc/{orphan}")).is_err());
        }
        kill(init, Signal::SIGTERM).expect("it exists");
        assert_eq!(unshare.code(), Some(143));
    }
}

#[test]
#[ignore = "needs root and unshare"]
fn the_proc_of_another_pid_namespace_is_not_trusted() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let mut unshare = start(&server, &evidence, &CONTAINER[..4], "sleep 600 & exit 3");
    assert_eq!(unshare.code(), Some(3));
    assert!(unshare.stderr().contains("/proc mounted for this PID namespace"));
}
