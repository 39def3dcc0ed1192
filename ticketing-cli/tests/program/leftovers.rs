//! The processes that a command leaves get time to finish, and are asked to exit only once.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::input::assert_exit;
use crate::support::{
    Evidence, Running, Server, Wire, concurrently, eventually, eventually_within, monitor_of, pid,
    process_state, program, reset_signals,
};

/// Logs the signals that it gets, and exits when the test says so. It forks nothing, which a signal could kill.
pub(crate) const TOOL: &str = r#"
for signal in TERM INT QUIT HUP; do trap "echo $signal >> signals" $signal; done
mkfifo idle; exec 3<> idle
echo $$ > tool.pid
while read -r order <&3; [ "$order" != exit ]; do :; done
echo clean >> signals
"#;

/// Leaves the command's group, so its SIGTERM shows that the supervisor has signalled the leftovers.
pub(crate) const SENTINEL: &str =
    "trap 'echo term > swept; exit' TERM; echo > sentinel.up; while [ -e sentinel ]; do sleep 0.2; done";

/// A script that dies of any signal while its tool runs. Unlike a shell, `env` lets a background process handle SIGINT.
const SCRIPT: &str = "
ulimit -c 0
env --default-signal sh tool &
setsid sh sentinel &
echo $$ > script.pid
exec sleep 600";

struct Stop {
    run: Running,
    server: Server,
    evidence: Evidence,
}

impl Stop {
    /// Runs `script` with `options`. `$0` is the program, and `$1` the server.
    fn start(options: &[&str], script: &str) -> Self {
        let stop = Self::start_without_tool(options, script);
        stop.evidence.line("tool.pid");
        stop
    }

    fn start_without_tool(options: &[&str], script: &str) -> Self {
        let evidence = Evidence::new();
        let server = Server::with(&["--state-dir", &evidence.text("state")]);
        for (name, text) in [("tool", TOOL), ("sentinel", SENTINEL), ("script", SCRIPT)] {
            evidence.write(name, text);
        }
        let run = server.run(&[options, &["k", "--", "sh", "-c", script]].concat());
        reset_signals();
        let mut command = Command::new("setsid");
        command.arg(run.get_program()).args(run.get_args()).arg(program()).arg(server.address());
        let run = Running::spawn_piped(command.current_dir(evidence.path("")));
        for name in ["sentinel.up", "script.pid"] {
            evidence.line(name);
        }
        Self { run, server, evidence }
    }

    fn is_alive(&self, name: &str) -> bool {
        let process = Pid::from_raw(self.evidence.line(&format!("{name}.pid")).parse().expect("a pid"));
        !matches!(process_state(process), None | Some('Z' | 'X'))
    }

    fn is_held(&self) -> bool {
        let mut wire = Wire::connect(&self.server.address(), b"");
        wire.acquire(0, 1, 1, "k");
        wire.acquired("k").0 != b'A'
    }

    /// Waits until the leftovers have been signalled. Without a process table, only the script's exit shows.
    fn wait_for_the_sweep(&self) {
        eventually("the script exits", || !self.is_alive("script"));
        self.evidence.line("signals");
        if !cfg!(portable) {
            self.evidence.line("swept");
        }
    }

    /// Asserts that the tool is killed at about the end of the lease. A busy machine can miss the margin of 0.1 s, so
    /// only the tests of `StopSchedule` check the exact time.
    fn assert_the_lease_ends_the_tool(&self) {
        eventually("the lock is free", || !self.is_held());
        eventually_within(Duration::from_secs(5), "the tool is killed", || !self.is_alive("tool"));
        assert_eq!(self.evidence.read("signals"), "TERM\n");
    }

    /// Lets the tool finish its clean-up, and returns its log.
    fn finish(&self) -> String {
        assert!(self.is_alive("tool") && self.is_held());
        self.evidence.write("idle", "exit\n");
        eventually("the tool exits", || !self.is_alive("tool"));
        self.evidence.read("signals")
    }
}

#[test]
fn a_forwarded_request_to_exit_is_the_only_signal() {
    let others = [Signal::SIGINT, Signal::SIGQUIT].into_iter().filter(|_| !cfg!(portable));
    for signal in [Signal::SIGTERM].into_iter().chain(others) {
        let mut stop = Stop::start(&[], SCRIPT);
        stop.run.signal(signal);
        stop.wait_for_the_sweep();
        assert_eq!(stop.finish(), format!("{}\nclean\n", &signal.as_str()[3..]));
        assert_eq!(stop.run.code(), Some(128 + signal as i32));
    }
}

#[test]
#[cfg(not(portable))]
fn one_supervisor_alone_sends_no_second_sigterm() {
    let mut stop = Stop::start(&[], SCRIPT);
    let monitor = monitor_of(&stop.run.0);
    kill(monitor, Signal::SIGKILL).expect("the monitor exists");
    stop.run.signal(Signal::SIGTERM);
    stop.wait_for_the_sweep();
    assert_eq!(stop.finish(), "TERM\nclean\n");
    assert_eq!(stop.run.code(), Some(143));

    let stop = Stop::start(&["--grace", "60"], SCRIPT);
    stop.run.signal(Signal::SIGTERM);
    stop.evidence.line("signals");
    stop.run.signal(Signal::SIGKILL);
    stop.wait_for_the_sweep();
    assert_eq!(stop.finish(), "TERM\nclean\n");
}

#[test]
fn an_expiring_lease_sends_one_sigterm_and_ends_the_clean_up() {
    concurrently([None, Some(Signal::SIGTERM)], |signal| {
        let grace: &[&str] = if signal.is_some() { &[] } else { &["--grace", "6"] };
        let mut stop = Stop::start(&[&["--lease", "14"], grace].concat(), SCRIPT);
        signal.inspect(|&signal| stop.run.signal(signal));
        stop.assert_the_lease_ends_the_tool();
        assert_eq!(stop.run.code(), Some(if signal.is_some() { 143 } else { 79 }));
    });
}

#[test]
fn a_clean_up_keeps_renewing_the_lock() {
    let mut stop = Stop::start(&["--renew", "--lease", "9"], SCRIPT);
    stop.run.signal(Signal::SIGTERM);
    stop.wait_for_the_sweep();
    let mut waiter = Wire::connect(&stop.server.address(), b"");
    waiter.acquire(10, 1, 1, "k");
    assert_eq!(waiter.acquired("k").0, b'T');
    assert_eq!(stop.finish(), "TERM\nclean\n");
    assert_eq!(stop.run.code(), Some(143));
}

#[test]
fn a_second_request_is_forwarded_and_the_grace_ends_the_clean_up() {
    let mut stop = Stop::start(&["--grace", "8"], SCRIPT);
    stop.run.signal(Signal::SIGTERM);
    stop.wait_for_the_sweep();
    stop.run.signal(Signal::SIGINT);
    assert_eq!(stop.run.code(), Some(143));
    assert_eq!(stop.evidence.read("signals"), "TERM\nINT\n");
}

#[test]
#[cfg(not(portable))]
fn a_nested_run_passes_on_the_only_sigterm() {
    const NESTED: &str = r#"
"$0" run --server "$1" inner -- sh tool &
setsid sh sentinel &
echo $$ > script.pid
exec sleep 600"#;
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let stop = Stop::start(&["--grace", "60"], NESTED);
        stop.run.signal(signal);
        stop.wait_for_the_sweep();
        assert_eq!(stop.finish(), "TERM\nclean\n", "{signal}");
    }
}

#[test]
fn a_background_process_that_ignores_the_request_gets_sigterm() {
    let mut stop = Stop::start(&[], &SCRIPT.replace("env --default-signal", ""));
    stop.run.signal(Signal::SIGINT);
    stop.wait_for_the_sweep();
    assert_eq!(stop.finish(), "TERM\nclean\n");
    assert_eq!(stop.run.code(), Some(130));
}

#[test]
fn a_process_that_reloads_at_sighup_gets_sigterm() {
    let mut stop = Stop::start(&[], SCRIPT);
    stop.run.signal(Signal::SIGHUP);
    eventually("SIGTERM", || stop.evidence.read("signals").contains("TERM"));
    assert_eq!(stop.finish(), "HUP\nTERM\nclean\n");
    assert_eq!(stop.run.code(), Some(129));
}

/// Survives a signal, and then starts the tool.
const SURVIVOR: &str = "
setsid sh sentinel &
trap 'signalled=1' TERM INT QUIT HUP
ulimit -c 0
echo $$ > script.pid
until [ $signalled ]; do sleep 0.1; done
env --default-signal sh tool &
until [ -e tool.pid ]; do sleep 0.1; done";

#[test]
fn a_process_that_starts_after_an_interrupt_or_a_hangup_gets_sigterm() {
    for signal in [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP] {
        let mut stop = Stop::start_without_tool(&[], SURVIVOR);
        stop.run.signal(signal);
        stop.wait_for_the_sweep();
        assert_eq!(stop.finish(), "TERM\nclean\n", "{signal}");
        assert_eq!(stop.run.code(), Some(0));
    }
}

#[test]
#[cfg(not(portable))]
fn a_clean_up_that_starts_after_sigterm_gets_no_signal() {
    let mut stop = Stop::start_without_tool(&[], SURVIVOR);
    stop.run.signal(Signal::SIGTERM);
    stop.evidence.line("swept");
    assert_eq!(stop.finish(), "clean\n");
    assert_eq!(stop.run.code(), Some(0));
}

#[test]
#[cfg(not(portable))]
fn one_supervisor_alone_spares_a_clean_up_that_starts_after_sigterm() {
    for kills_monitor in [false, true] {
        let stop = Stop::start_without_tool(&["--grace", "60"], SURVIVOR);
        let run = &stop.run.0;
        let supervisor = if kills_monitor { monitor_of(run) } else { pid(run) };
        stop.run.signal(Signal::SIGTERM);
        eventually("the script exits", || !stop.is_alive("script"));
        kill(supervisor, Signal::SIGKILL).expect("it exists");
        stop.evidence.line("swept");
        assert_eq!(stop.finish(), "clean\n");
    }
}

#[test]
#[cfg(not(portable))]
fn a_process_that_cleans_up_for_its_parent_gets_no_signal() {
    const PARENT: &str = r#"
setsid sh sentinel &
env --default-signal sh -c 'trap "sh tool; exit" INT; echo $PPID > script.pid; while :; do sleep 0.1; done' &
exec sleep 600"#;
    let mut stop = Stop::start_without_tool(&[], PARENT);
    stop.run.signal(Signal::SIGINT);
    stop.evidence.line("swept");
    assert_eq!(stop.finish(), "clean\n");
    assert_eq!(stop.run.code(), Some(130));
}

#[test]
fn a_script_keeps_the_end_of_its_log() {
    let server = Server::start();
    for code in [0, 3] {
        let script =
            format!("exec > >(while read -r line; do sleep 0.1; echo $line; done); echo last; exit {code}");
        let output = server.run_to_end(&["k", "--", "bash", "-c", &script]);
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(code), &b"last\n"[..]));
        // Without a process table, the logger counts as running until init has reaped it.
        assert!(cfg!(portable) || output.stderr.is_empty(), "{output:?}");
    }
}

#[test]
fn the_message_names_the_stopped_processes_after_a_success_or_a_failure() {
    let server = Server::start();
    let names = if cfg!(portable) { "" } else { " (cat, tail)" };
    let run = |options: &[&str], code| {
        let script = format!("tail -f /dev/null | cat & tail -f /dev/null & exit {code}");
        server.run_to_end(&[options, &["k", "--", "sh", "-c", &script]].concat())
    };
    let output = run(&[], 3);
    assert_exit(&output, 3, &format!("which were stopped{names}; it must wait for its work"));
    assert_exit(&output, 3, "must start outside `ticketing run`");
    let output = run(&["--grace", "5"], 0);
    assert_exit(&output, 85, &format!("which were stopped{names}, so its work may be incomplete"));
    assert_exit(&output, 85, "--stop-leftovers");
    for code in [0, 3] {
        let output = run(&["--stop-leftovers"], code);
        assert_eq!((output.status.code(), &output.stderr[..]), (Some(code), &b""[..]));
    }
}

/// A script that succeeds while its tool is still working.
const BACKGROUND: &str = "sh tool 2> /dev/null & echo > sentinel.up; echo $$ > script.pid";

impl Stop {
    fn start_waiting(options: &[&str]) -> Self {
        Self::start(options, BACKGROUND).waiting()
    }

    /// Returns once `run` has said that it is waiting for the tool.
    fn waiting(mut self) -> Self {
        let mut lines = BufReader::new(self.run.0.stderr.as_mut().expect("a pipe")).lines();
        let names = if cfg!(portable) { "" } else { " (sh)" };
        let expected = format!("waiting for the processes that the command left running{names}");
        assert!(lines.any(|line| line.expect("UTF-8").ends_with(&expected)));
        self
    }
}

#[test]
fn background_work_keeps_the_lock_even_if_run_is_killed() {
    concurrently([None, Some(Signal::SIGKILL)], |signal| {
        let mut stop = Stop::start_waiting(&[]);
        signal.inspect(|&signal| stop.run.signal(signal));
        let mut waiter = Wire::connect(&stop.server.address(), b"");
        waiter.acquire(1, 1, 1, "k");
        assert_eq!(waiter.acquired("k").0, b'T');
        assert_eq!(stop.finish(), "clean\n");
        assert_eq!(stop.run.code(), signal.is_none().then_some(0));
        eventually("the lock is free", || !stop.is_held());
    });
}

#[test]
fn background_work_ends_with_a_fixed_lease_even_while_run_is_suspended() {
    concurrently([false, true], |is_suspended| {
        let mut stop = Stop::start_waiting(&["--lease", "12", "--report", "report"]);
        if is_suspended {
            stop.run.stop();
        }
        stop.assert_the_lease_ends_the_tool();
        stop.run.signal(Signal::SIGCONT);
        assert_eq!(stop.run.code(), Some(79));
        let stderr = stop.run.stderr();
        assert!(
            stderr.contains("the lease expired and the command's background work was stopped"),
            "{stderr}"
        );
        assert!(!stderr.contains("--stop-leftovers"), "{stderr}");
        assert!(stop.evidence.read("report").contains(r#""lease_over":true"#));
    });
}

#[test]
fn background_work_that_finishes_while_run_is_suspended_is_complete() {
    let mut stop = Stop::start_waiting(&["--lease", "12"]);
    stop.run.stop();
    assert_eq!(stop.finish(), "clean\n");
    eventually("the lease expires", || !stop.is_held());
    stop.run.signal(Signal::SIGCONT);
    assert_eq!(stop.run.code(), Some(0));
    assert!(!stop.run.stderr().contains("stopped"));
}

#[test]
fn a_request_to_exit_to_either_supervisor_ends_the_wait_for_background_work() {
    let cases = [(false, Signal::SIGTERM), (false, Signal::SIGHUP), (true, Signal::SIGTERM)];
    concurrently(cases, |(is_for_monitor, signal)| {
        let mut stop = Stop::start_waiting(&["--grace", "120"]);
        let supervisor = if is_for_monitor { monitor_of(&stop.run.0) } else { pid(&stop.run.0) };
        kill(supervisor, signal).expect("it exists");
        stop.evidence.line("signals");
        assert_eq!(stop.finish(), "TERM\nclean\n");
        assert_eq!(stop.run.code(), Some(85));
        let stderr = stop.run.stderr();
        assert!(stderr.contains("were stopped") && stderr.contains("after a request to exit"), "{stderr}");
    });
}

#[test]
fn background_work_that_a_service_manager_stops_is_incomplete() {
    concurrently([Signal::SIGTERM, Signal::SIGHUP], |signal| {
        let mut stop = Stop::start_waiting(&["--grace", "120"]);
        // The work is gone before `run` can react, so `run` stops nothing.
        stop.run.stop();
        stop.run.signal(signal);
        assert_eq!(stop.finish(), "clean\n");
        stop.run.signal(Signal::SIGCONT);
        assert_eq!(stop.run.code(), Some(85), "{signal}");
        let stderr = stop.run.stderr();
        assert!(
            stderr.contains("a request to exit may have reached") && !stderr.contains("stopped"),
            "{stderr}"
        );
    });
}

#[test]
fn the_monitor_records_a_failure_if_a_service_manager_stops_the_background_work() {
    let mut stop = Stop::start_waiting(&["--once", "1", "--grace", "120"]);
    let monitor = monitor_of(&stop.run.0);
    stop.run.signal(Signal::SIGKILL);
    stop.run.wait();
    kill(monitor, Signal::SIGTERM).expect("the monitor exists");
    stop.finish();
    let next = stop.server.run_to_end(&["--once", "1", "--wait", "60", "k", "--", "echo", "ran"]);
    assert_eq!(next.stdout, b"ran\n", "{next:?}");
}

#[test]
#[cfg(not(portable))]
fn the_monitor_names_the_processes_that_it_stops_while_run_is_suspended() {
    let mut stop = Stop::start_waiting(&["--lease", "250", "--grace", "10"]);
    stop.run.stop();
    stop.evidence.line("signals");
    stop.finish();
    stop.run.signal(Signal::SIGCONT);
    assert_eq!(stop.run.code(), Some(85));
    assert!(stop.run.stderr().contains("which were stopped (sh), so"));
}

/// Runs `command` as a job in the directory of `evidence`.
fn run_job(evidence: &Evidence, command: &[&str]) -> Output {
    let server = Server::with(&["--state-dir", &evidence.text("state")]);
    let mut run = server.run(&[&["--once", "1", "k", "--"], command].concat());
    run.current_dir(evidence.path("")).output().expect("the program")
}

#[test]
#[cfg(not(portable))]
fn a_sleep_whose_parent_has_exited_is_not_work() {
    const WATCHDOG: &str =
        "(sleep 600 & echo $! > pid; wait) & until [ -s pid ]; do sleep 0.1; done; kill $!";
    let cases = [("env", ""), ("env", "exec > >(tee log);"), ("timeout 600", ""), ("env", "kill -9 $PPID;")];
    concurrently(cases, |(wrapper, prelude)| {
        let evidence = Evidence::new();
        evidence.write("script", format!("{prelude} {WATCHDOG}"));
        let output = run_job(&evidence, &["sh", "-c", &format!("exec {wrapper} bash script")]);
        assert_exit(&output, 0, "");
        let sleep = Pid::from_raw(evidence.line("pid").parse().expect("a pid"));
        std::assert_matches!(process_state(sleep), None | Some('Z' | 'X'), "{wrapper} {prelude}");
    });
}

#[test]
fn a_sleep_whose_parent_is_waiting_is_work() {
    let output = run_job(&Evidence::new(), &["sh", "-c", "(sleep 1 && echo uploaded) &"]);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"uploaded\n"[..]));
}

#[test]
#[cfg(not(portable))]
#[ignore = "needs git"]
fn the_credential_cache_of_git_lasts_only_as_long_as_the_work() {
    const SCRIPT: &str = r#"
cache() { git credential-cache --socket "$PWD/cache/socket" "$@"; }
printf 'url=https://example.com\nusername=u\npassword=cached\n' | cache store
(sleep 1; echo url=https://example.com | cache get) &"#;
    let output = run_job(&Evidence::new(), &["sh", "-c", SCRIPT]);
    assert_exit(&output, 0, "");
    assert!(String::from_utf8_lossy(&output.stdout).contains("password=cached"), "{output:?}");
}

#[test]
#[cfg(not(portable))]
fn the_group_that_the_command_leads_is_work_for_either_supervisor() {
    concurrently([None, Some(false), Some(true)], |kills_monitor| {
        let prelude = if kills_monitor == Some(true) { "kill -9 $PPID;" } else { "" };
        let script = format!("{prelude} exec timeout 600 sh -c '{BACKGROUND}'");
        let mut stop = Stop::start(&["--grace", "120"], &script).waiting();
        if kills_monitor == Some(false) {
            stop.run.signal(Signal::SIGKILL);
            stop.run.wait();
        }
        assert_eq!(stop.finish(), "clean\n");
        assert_eq!(stop.run.code(), (kills_monitor != Some(false)).then_some(0));
        eventually("the lock is free", || !stop.is_held());
    });
}

#[test]
#[cfg(not(portable))]
fn the_group_that_the_command_leads_is_stopped_in_the_end() {
    let mut stop = Stop::start(&["--grace", "3"], &format!("exec timeout 600 sh -c '{BACKGROUND}'"));
    assert_eq!(stop.run.code(), Some(85));
    assert!(!stop.is_alive("tool"));
    assert_eq!(stop.evidence.read("signals"), "TERM\n");
}

#[test]
fn a_session_of_the_command_and_other_groups_are_daemons() {
    const START: &str =
        "sh tool & until [ -s tool.pid ]; do sleep 0.1; done; echo > sentinel.up; echo > script.pid";
    for (before, after) in [("exec setsid", ""), ("timeout 600", "; true")] {
        let mut stop = Stop::start(&[], &format!("{before} sh -c '{START}' {after}"));
        assert_eq!(stop.run.code(), Some(0));
        assert!(stop.is_alive("tool"), "{before}");
        stop.evidence.write("idle", "exit\n");
    }
}

#[test]
#[cfg(not(portable))]
fn work_that_keeps_moving_to_a_new_process_is_awaited() {
    // The daemon never reaps a child that has stayed in the group, so only a scan can show that the group is empty.
    const SCRIPT: &str = "
sh -c 'true & echo $$ > daemon; exec setsid sleep 600' > /dev/null 2>&1 &
sh relay 0";
    for _ in 0..10 {
        let evidence = Evidence::new();
        evidence.write("relay", "if [ $1 -lt 100 ]; then sh relay $(($1 + 1)) & else echo finished; fi");
        let output = run_job(&evidence, &["sh", "-c", SCRIPT]);
        let daemon = Pid::from_raw(evidence.line("daemon").parse().expect("a pid"));
        kill(daemon, Signal::SIGKILL).expect("the daemon has survived");
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"finished\n"[..]));
    }
}

#[test]
fn a_daemon_keeps_a_logger_alive_unless_its_output_is_redirected() {
    let server = Server::start();
    for (redirection, grace, code) in [("", "1", 85), (">/dev/null 2>&1", "30", 0)] {
        let evidence = Evidence::new();
        evidence.write("daemon", "echo $$ > pid; while [ -e daemon ]; do sleep 0.1; done");
        let script = format!(
            "exec > >(tee log) 2>&1; setsid sh daemon {redirection} & until [ -e pid ]; do sleep 0.1; done"
        );
        let mut run = server.run(&["--grace", grace, "k", "--", "bash", "-c", &script]);
        let output = run.current_dir(evidence.path("")).output().expect("the program");
        assert_exit(&output, code, if code == 0 { "" } else { "redirect the daemon's output" });
        let daemon = Pid::from_raw(evidence.line("pid").parse().expect("a pid"));
        assert!(!matches!(process_state(daemon), None | Some('Z' | 'X')));
    }
}

#[test]
#[cfg(not(portable))]
fn the_name_of_a_daemon_has_no_arguments_or_control_characters() {
    const DAEMON: &str = r"printf 'db\033 -p secret' > /proc/self/comm; echo > up; read line <> idle";
    let server = Server::start();
    let evidence = Evidence::new();
    evidence.write("daemon", DAEMON);
    let script = "mkfifo up idle; setsid sh daemon secret & read line < up; exit 3";
    let mut run = server.run(&["k", "--", "sh", "-c", script]);
    let output = run.current_dir(evidence.path("")).output().expect("the program");
    assert_exit(&output, 3, r"which were stopped (db\u{1b}); ");
}

#[test]
#[cfg(not(portable))]
fn a_process_that_was_asked_to_exit_is_named_only_if_it_is_killed() {
    let script = SCRIPT.replace("sh tool", "bash tool");
    for (grace, is_killed) in [("60", false), ("4", true)] {
        let mut stop = Stop::start(&["--grace", grace], &script);
        stop.run.signal(Signal::SIGTERM);
        stop.wait_for_the_sweep();
        if !is_killed {
            stop.finish();
        }
        assert_eq!(stop.run.code(), Some(143));
        let stderr = stop.run.stderr();
        assert!(stderr.contains(if is_killed { "stopped (bash, sh" } else { "stopped (sh" }), "{stderr}");
    }
}
