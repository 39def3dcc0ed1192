//! The command never outlives the lease, whichever process is killed or stopped.

use std::assert_matches;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::support::{
    Evidence, Reply, Running, Server, Wire, alive, eventually, monitor_of, pid, process_state, stderr, stop,
    ticketing,
};

/// Returns a script that ignores SIGTERM and writes a heartbeat every 10 ms.
fn heartbeat_script(evidence: &Evidence) -> String {
    let [pid, beats] = ["pid", "beats"].map(|name| evidence.text(name));
    format!("echo $$ > '{pid}'; trap '' TERM; while :; do date +%s.%N >> '{beats}'; sleep 0.01; done")
}

/// Returns the time of the script's last heartbeat, in Unix seconds.
fn last_beat(evidence: &Evidence) -> f64 {
    let beats = evidence.read("beats");
    let whole = beats.rfind('\n').map_or_default(|end| &beats[..end]);
    whole.lines().last().expect("it has begun").parse().expect("a time")
}

fn seconds_since_1970() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs_f64()
}

/// Starts the heartbeat script under a 20 s lease, after a 5 s wait for the lock. Returns once the script
/// runs, with a lower bound on the lease expiry at the server, in Unix seconds.
///
/// On the base protocol, `run` counts its lease from the request, so it must stop the command 5 s before that
/// expiry. That leaves enough margin for a busy machine.
fn start(server: &Server, evidence: &Evidence, grace: &str, command: &[&str]) -> (Running, f64) {
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 250, 1, "k");
    let token = holder.acquired("k").1.expect("held");
    let script = heartbeat_script(evidence);
    let options =
        ["--base-protocol", "-w", "60", "--lease", "20", "--budget", "1", "--grace", grace, "k", "--"];
    let run = Running::spawn_piped(&mut server.run(&[&options, command, &["sh", "-c", &script]].concat()));
    eventually("its connections", || server.connections() == 3);
    sleep(Duration::from_secs(5));
    let released = seconds_since_1970();
    holder.release(token, "k");
    assert_eq!(holder.released("k"), b'R');
    eventually("a first beat", || evidence.read("beats").contains('\n'));
    (run, released + 20.0)
}

/// Waits for the lock, asserts that the heartbeat script is dead, and returns the grant time in Unix seconds.
fn wait_for_the_lock(server: &Server, evidence: &Evidence) -> f64 {
    let mut waiter = Wire::connect(&server.address(), b"");
    waiter.acquire(60, 1, 1, "k");
    assert_eq!(waiter.acquired("k").0, b'A');
    let granted = seconds_since_1970();
    // Match by pid, because a child that the script has just forked has the same command line.
    let command = Pid::from_raw(evidence.read("pid").trim().parse().expect("its number"));
    if alive(&evidence.text("beats")).iter().any(|(pid, _)| *pid == command) {
        kill(command, Signal::SIGKILL).expect("it is alive");
        panic!("the command outlived its lease");
    }
    granted
}

#[test]
fn lease_expiry_sends_sigterm_then_sigkill_after_a_grace_and_exits_79() {
    let server = Server::start();
    let evidence = Evidence::new();
    let log = evidence.text("log");
    let clean_up = format!("echo term >> \"{log}\"; sleep 1; echo clean >> \"{log}\"");
    let script = format!("trap '{clean_up}' TERM; while :; do sleep 0.1; done");
    let begun = Instant::now();
    let mut run = Running::spawn_piped(
        &mut server.run(&["--lease", "20", "--grace", "10", "k", "--", "sh", "-c", &script]),
    );
    evidence.line("log");
    let term = begun.elapsed().as_secs_f64();
    assert_eq!(run.code(), Some(79));
    let kill = begun.elapsed().as_secs_f64();
    assert!(term >= 9.8 && kill >= 19.8, "TERM after {term} s, the end after {kill} s");
    // One SIGTERM came, although both supervisors watch the lease, and the clean-up finished before SIGKILL.
    assert_eq!(evidence.read("log"), "term\nclean\n");
    assert!(run.stderr().contains("the lease expired and the command was stopped"));
}

#[test]
fn the_lease_expires_if_run_blocks_on_a_full_stderr() {
    let server = Server::start();
    let evidence = Evidence::new();
    // `run` blocks when it reports the background work, one of whose processes has filled the pipe.
    let script =
        format!("cat /dev/zero >&2 & sh -c \"{}\" &", heartbeat_script(&evidence).replace('$', "\\$"));
    let mut run = Running::spawn_piped(
        &mut server.run(&["-w", "60", "--renew", "--lease", "15", "k", "--", "sh", "-c", &script]),
    );
    eventually("a first beat", || evidence.read("beats").contains('\n'));
    wait_for_the_lock(&server, &evidence);
    assert_eq!(run.0.try_wait().expect("a child"), None, "run did not block");
}

#[test]
fn a_command_that_exits_0_on_sigterm_at_expiry_still_gives_79() {
    let server = Server::start();
    let script = "trap 'exit 0' TERM; while :; do sleep 0.01; done";
    let output = server.run_to_end(&["-v", "--lease", "12", "--grace", "6", "k", "--", "sh", "-c", script]);
    assert_eq!(output.status.code(), Some(79));
    assert!(
        stderr(&output).contains("k: released") && stderr(&output).contains("use --renew"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn killing_run_releases_the_lock_once_the_group_is_dead() {
    let free = |leave: &str| {
        let server = Server::start();
        let evidence = Evidence::new();
        let script = heartbeat_script(&evidence);
        let mut command = server.run(&["--grace", "0.5", "k", "--", leave, "sh", "-c", &script]);
        // `run` is alone in its process group, so the group disappears when it is killed.
        command.process_group(0);
        let mut run = Running::spawn(command);
        eventually("a first beat", || evidence.read("beats").contains('\n'));
        let monitor = monitor_of(&run.0);
        run.signal(Signal::SIGKILL);
        run.wait();
        // The lease is far longer than the test's timeout, so a grant proves a release.
        let granted = wait_for_the_lock(&server, &evidence);
        assert!(last_beat(&evidence) < granted);
        eventually("the monitor's end", || !alive("__monitor").iter().any(|(pid, _)| *pid == monitor));
    };
    free("env");
    free("setsid");
}

#[test]
fn killing_run_before_the_command_starts_releases_the_lock() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut command = ticketing("run");
    let mut run = Running::spawn_piped(command.args(["-v", "-s", &address, "k", "--", "sleep", "60"]));
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    // Stopping the monitor keeps the command from starting.
    let monitor = monitor_of(&run.0);
    stop(monitor);
    server.grant_k(7, owner);
    let mut text = BufReader::new(run.0.stderr.take().expect("a pipe")).lines();
    assert!(text.any(|line| line.expect("UTF-8").contains("k acquired")));
    run.signal(Signal::SIGKILL);
    run.wait();
    kill(monitor, Signal::SIGCONT).expect("the monitor is there");
    assert_eq!(Wire::accept_release_of_k(&listener), 7);
}

#[test]
fn the_monitor_completes_the_release_if_run_is_killed() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut command = ticketing("run");
    command.args(["--server", &address, "-w", "60", "k", "--", "true"]);
    let mut run = Running::spawn(command);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    server.grant_k(7, owner);
    server.read_release_of_k();
    run.signal(Signal::SIGKILL);
    run.wait();
    assert_eq!(Wire::accept_release_of_k(&listener), 7);
}

#[test]
fn killing_run_stops_the_command_before_the_lease_expires() {
    let server = Server::start();
    let evidence = Evidence::new();
    let script = format!(
        "trap 'echo term > \"{}\"; exit' TERM; echo up > '{}'; while :; do sleep 0.01; done",
        evidence.text("term"),
        evidence.text("up")
    );
    // Kill `run`'s whole process group, as shells and supervisors do.
    let mut command = server.run(&["--lease", "60", "k", "--", "sh", "-c", &script]);
    command.process_group(0);
    let mut run = Running::spawn(command);
    evidence.line("up");
    killpg(pid(&run.0), Signal::SIGKILL).expect("the group is there");
    run.wait();
    assert_eq!(evidence.line("term"), "term");
}

#[test]
fn the_monitor_survives_a_kill_of_the_process_group_of_run() {
    let server = Server::start();
    let evidence = Evidence::new();
    let [up, term] = ["up", "term"].map(|name| evidence.text(name));
    let work = format!("trap 'echo term > \"{term}\"' TERM; echo $$ > '{up}'; while :; do sleep 0.01; done");
    let mut command = server.run(&["--grace", "5", "k", "--", "sh", "-c", &work]);
    command.process_group(0);
    let mut run = Running::spawn(command);
    let command = Pid::from_raw(evidence.line("up").parse().expect("its number"));
    // Another member of the group stands in for the rest of a script.
    let mut rest =
        Command::new("sleep").arg("60").process_group(run.0.id().cast_signed()).spawn().expect("sleep");
    run.signal(Signal::SIGKILL);
    assert_eq!(evidence.line("term"), "term");
    killpg(pid(&run.0), Signal::SIGKILL).expect("the group is there");
    rest.wait().expect("it was killed");
    eventually("the command's end", || kill(command, None).is_err() || process_state(command) == Some('Z'));
    run.wait();
}

#[test]
fn a_monitor_killed_during_the_wait_prevents_the_command_and_frees_the_lock() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 250, 1, "k");
    let token = holder.acquired("k").1.expect("the key is free");
    let mut run =
        Running::spawn_piped(&mut server.run(&["-w", "200", "k", "--", "touch", &evidence.text("ran")]));
    let monitor = monitor_of(&run.0);
    kill(monitor, Signal::SIGKILL).expect("the monitor exists");
    eventually("the monitor exits", || process_state(monitor) == Some('Z'));
    holder.release(token, "k");
    assert_eq!(holder.released("k"), b'R');

    assert_eq!(run.code(), Some(70));
    assert!(run.stderr().contains("the monitor process failed"));
    assert!(!evidence.path("ran").exists());
    holder.acquire(0, 1, 2, "k");
    assert_eq!(holder.acquired("k").0, b'A');
}

#[test]
fn a_freeze_during_the_monitors_startup_is_no_failure_of_the_monitor() {
    for (lease, code) in [("60", 0), ("5", 79)] {
        let (server, evidence) = (Server::start(), Evidence::new());
        let mut holder = Wire::connect(&server.address(), b"");
        holder.acquire(0, 250, 1, "k");
        let token = holder.acquired("k").1.expect("the key is free");
        let arguments = ["-w", "200", "--lease", lease, "k", "--", "touch", &evidence.text("ran")];
        let mut run = Running::spawn_piped(&mut server.run(&arguments));
        let monitor = monitor_of(&run.0);
        kill(monitor, Signal::SIGSTOP).expect("the monitor exists");
        holder.release(token, "k");
        assert_eq!(holder.released("k"), b'R');
        // Nothing shows when `run` has begun to wait for the monitor.
        sleep(Duration::from_secs(1));
        run.signal(Signal::SIGSTOP);
        sleep(Duration::from_secs(6));
        run.signal(Signal::SIGCONT);
        kill(monitor, Signal::SIGCONT).expect("the monitor exists");
        assert_eq!(run.code(), Some(code), "{}", run.stderr());
        assert_eq!(evidence.path("ran").exists(), code == 0);
    }
}

#[test]
fn killing_a_waiter_frees_its_queue_slot() {
    // The queue holds one waiter, so a `busy` reply proves that another client is waiting (`AD-3`).
    let server = Server::with(&["--max-waiters-per-key", "1"]);
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 250, 1, "k");
    let token = holder.acquired("k").1.expect("held");
    let mut other = Wire::connect(&server.address(), b"");
    let start_waiter = || Running::spawn(server.run(&["-w", "250", "k", "--", "true"]));
    let mut waiter = start_waiter();
    loop {
        eventually("its connections, or its end", || server.connections() == 4 || waiter.has_ended());
        if waiter.has_ended() {
            // The probe below had taken the only queue slot.
            waiter = start_waiter();
            continue;
        }
        other.acquire(1, 250, 1, "k");
        if other.acquired("k").0 == b'B' {
            break;
        }
    }
    waiter.signal(Signal::SIGKILL);
    waiter.wait();
    eventually("the waiter's connections are gone", || server.connections() == 2);
    eventually("the server has removed the waiter", || {
        other.acquire(1, 250, 1, "k");
        other.acquired("k").0 == b'T'
    });
    other.acquire(250, 250, 2, "k");
    // The sentinel's reply comes first, so the acquire is queued.
    other.release(0, "k");
    assert_eq!(other.released("k"), b'N', "the queue slot was free");
    holder.release(token, "k");
    assert_eq!(holder.released("k"), b'R');
    assert_eq!(other.acquired("k").0, b'A');
}

#[test]
fn a_stopped_monitor_does_not_hide_the_exit_of_the_command() {
    let (server, evidence) = (Server::start(), Evidence::new());
    let script = format!("echo up > '{}'; read line; exit 3", evidence.text("up"));
    let mut command = server.run(&["k", "sh", "-c", &script]);
    let mut run = Running::spawn_piped(command.stdin(std::process::Stdio::piped()));
    evidence.line("up");
    kill(monitor_of(&run.0), Signal::SIGSTOP).expect("the monitor is there");
    drop(run.0.stdin.take());
    assert_eq!(run.code(), Some(3));
}

#[test]
fn either_supervisor_enforces_the_lease_alone() {
    let server = Server::start();
    let runs = ["run", "monitor"].map(|stopped| {
        let evidence = Evidence::new();
        let script = format!("echo $$ > '{}'; exec sleep 600", evidence.text("pid"));
        let run =
            Running::spawn(server.run(&["--lease", "7", "--budget", "0", stopped, "sh", "-c", &script]));
        let command = Pid::from_raw(evidence.line("pid").parse().expect("a pid"));
        let supervisor = if stopped == "run" { pid(&run.0) } else { monitor_of(&run.0) };
        if cfg!(portable) && stopped == "monitor" {
            // `run` resumes it immediately, so the stop cannot be observed.
            kill(supervisor, Signal::SIGSTOP).expect("the monitor is there");
        } else {
            stop(supervisor);
        }
        (run, command)
    });
    for (mut run, command) in runs {
        eventually("the command is stopped", || matches!(process_state(command), None | Some('Z')));
        run.signal(Signal::SIGCONT);
        assert_eq!(run.code(), Some(79));
    }
}

#[test]
#[ignore = "slow: waits for a 20 s lease to expire"]
fn a_stopped_run_does_not_keep_the_command_alive() {
    let server = Server::start();
    let evidence = Evidence::new();
    let (mut run, end) = start(&server, &evidence, "0.2", &[]);
    run.stop();
    let granted = wait_for_the_lock(&server, &evidence);
    assert!(granted >= end - 0.002);
    assert!(last_beat(&evidence) < end, "the command was dead by the lease's end");
    run.signal(Signal::SIGCONT);
    assert_eq!(run.code(), Some(79));
}

#[test]
#[ignore = "slow: waits for a 20 s lease to expire"]
fn a_command_keeps_its_exit_code_if_run_notices_after_expiry() {
    let server = Server::start();
    let end_with = |code: i32| {
        let evidence = Evidence::new();
        let (go, up, key) = (evidence.text("go"), evidence.text("up"), format!("k{code}"));
        let script = format!("echo up > '{up}'; while [ ! -e '{go}' ]; do sleep 0.01; done; exit {code}");
        let arguments = ["-v", "--lease", "20", "--grace", "0.2", &key, "--", "sh", "-c", &script];
        let mut run = Running::spawn_piped(&mut server.run(&arguments));
        evidence.line("up");
        run.stop();
        evidence.write("go", "");
        let mut waiter = Wire::connect(&server.address(), b"");
        waiter.acquire(60, 1, 1, &key);
        assert_eq!(waiter.acquired(&key).0, b'A', "the lease is over");
        run.signal(Signal::SIGCONT);
        assert_eq!(run.code(), Some(code));
        let text = run.stderr();
        assert!(text.contains("exited on its own, but this was noticed after the lease expired"), "{text}");
    };
    thread::scope(|scope| [0, 3].map(|code| scope.spawn(move || end_with(code))).map(|_| ()));
}

#[test]
#[ignore = "slow: waits for a 20 s lease to expire"]
fn run_enforces_the_lease_if_the_monitor_is_killed() {
    let server = Server::start();
    let evidence = Evidence::new();
    let (mut run, end) = start(&server, &evidence, "0.2", &[]);
    kill(monitor_of(&run.0), Signal::SIGKILL).expect("the monitor is there");
    let granted = wait_for_the_lock(&server, &evidence);
    assert!(last_beat(&evidence) < end.min(granted));
    assert_eq!(run.code(), Some(79));
    assert!(run.stderr().contains("enforcing the lease without it"));
}

#[test]
#[ignore = "slow: waits for a 20 s lease to expire"]
fn run_enforces_the_lease_if_the_monitor_is_stopped() {
    let server = Server::start();
    let evidence = Evidence::new();
    let (mut run, end) = start(&server, &evidence, "0.2", &[]);
    stop(monitor_of(&run.0));
    assert_eq!(run.code(), Some(79));
    assert!(last_beat(&evidence) < end);
}

#[test]
fn the_monitor_survives_signals_to_the_command_group() {
    let server = Server::start();
    let evidence = Evidence::new();
    let script =
        format!("trap '' TERM INT HUP QUIT TSTP USR1; echo up > '{}'; exec sleep 60", evidence.text("up"));
    let mut run =
        Running::spawn(server.run(&["--lease", "250", "--grace", "0.2", "k", "--", "sh", "-c", &script]));
    evidence.line("up");
    let monitor = monitor_of(&run.0);
    let group = Pid::from_raw(-monitor.as_raw());
    for signal in
        [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGTSTP, Signal::SIGUSR1]
    {
        kill(group, signal).expect("the group is there");
    }
    run.signal(Signal::SIGKILL);
    run.wait();
    eventually("the monitor ends the command and itself", || {
        !alive("__monitor").iter().any(|(pid, _)| *pid == monitor)
    });
}

#[test]
fn descendants_in_the_group_end_with_the_lease_too() {
    let server = Server::start();
    let mark = format!("{}.25", 40_000 + std::process::id());
    let script = format!("trap '' TERM; sleep {mark} & sleep {mark}");
    let output = server
        .run_to_end(&["--lease", "8", "--grace", "0.2", "--budget", "0", "k", "--", "sh", "-c", &script]);
    assert_eq!(output.status.code(), Some(79));
    eventually("they are dead", || alive(&format!("sleep {mark}")).is_empty());
}

#[test]
fn the_lock_is_released_only_when_all_of_the_group_are_dead() {
    let server = Server::start();
    let evidence = Evidence::new();
    // A process with a lot of memory is slow to exit. `dd` fills its buffer before it writes a byte.
    let (up, hog) = (evidence.text("up"), evidence.text("hog"));
    let script = format!(
        "sh -c 'echo $$ > \"{hog}\"; exec dd if=/dev/zero bs=200000000 count=1' | \
         {{ head -c 1 > /dev/null; echo up > '{up}'; sleep 60; }} & exec sleep 60"
    );
    let mut run = Running::spawn(server.run(&["--lease", "100", "k", "--", "sh", "-c", &script]));
    evidence.line("up");
    let hog = Pid::from_raw(evidence.line("hog").parse().expect("a pid"));
    let mut waiter = Wire::connect(&server.address(), b"");
    waiter.acquire(60, 1, 1, "k");
    // Without its monitor, `run` itself terminates the leftover processes.
    kill(monitor_of(&run.0), Signal::SIGKILL).expect("the monitor is there");
    run.signal(Signal::SIGUSR2);
    assert_eq!(waiter.acquired("k").0, b'A');
    let state = process_state(hog);
    assert_matches!(state, None | Some('Z' | 'X'), "when the lock was free");
    // Only a subreaper inherits the command's status from a dead monitor.
    assert_eq!(run.code(), Some(if cfg!(portable) { 70 } else { 128 + Signal::SIGUSR2 as i32 }));
}

#[test]
#[ignore = "slow: waits for a 20 s lease to expire"]
fn a_command_that_leaves_its_group_is_still_terminated() {
    let end = |kill_run: bool| {
        let server = Server::start();
        let evidence = Evidence::new();
        // `setsid` does not fork here, so the command itself leaves the group.
        let (mut run, end) = start(&server, &evidence, "0.2", &["setsid"]);
        if kill_run {
            run.signal(Signal::SIGKILL);
            run.wait();
        } else {
            assert_eq!(run.code(), Some(79));
        }
        wait_for_the_lock(&server, &evidence);
        assert!(last_beat(&evidence) < end, "run killed: {kill_run}");
        assert_eq!(server.run_to_end(&["-w", "20", "k", "--", "true"]).status.code(), Some(0));
    };
    thread::scope(|scope| [false, true].map(|kill_run| scope.spawn(move || end(kill_run))).map(|_| ()));
}

#[test]
fn a_suspended_command_is_still_terminated() {
    let server = Server::start();
    let evidence = Evidence::new();
    let script = format!(
        "trap 'echo term > \"{}\"; exit 1' TERM; echo up > '{}'; kill -STOP $$; while :; do sleep 0.01; done",
        evidence.text("term"),
        evidence.text("up")
    );
    let output = server.run_to_end(&["--lease", "14", "--grace", "6", "k", "--", "sh", "-c", &script]);
    assert_eq!(output.status.code(), Some(79));
    assert_eq!(evidence.line("term"), "term", "the command resumes and handles SIGTERM");
}

#[test]
fn a_server_suspended_past_a_lease_grants_the_waiter_immediately() {
    const LEASE: u8 = 6;
    let server = Server::start();
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, LEASE, 1, "k");
    let token = holder.acquired("k").1.expect("held");
    holder.acquire(0, LEASE + 2, 2, "longer");
    let longer = holder.acquired("longer").1.expect("held");
    let mut waiter = Wire::connect(&server.address(), b"");
    waiter.acquire(60, 60, 1, "k");
    // The sentinel's reply comes first, so the acquire is queued.
    waiter.acquire(0, 5, 2, "s");
    assert_eq!(waiter.acquired("s").0, b'A');
    stop(pid(&server.child));
    sleep(Duration::from_secs(u64::from(LEASE) + 2));
    server.signal(Signal::SIGCONT);
    let next = waiter.acquired("k").1.expect("granted");
    // If the server's clock had paused, this lease would outlast the grant by 2 s.
    holder.release(longer, "longer");
    assert_eq!(holder.released("longer"), b'N');
    assert!(next > token);
    holder.release(token, "k");
    assert_eq!(holder.released("k"), b'N', "the old hold has expired");
    waiter.release(next, "k");
    assert_eq!(waiter.released("k"), b'R');
}

#[test]
fn a_grant_that_went_stale_while_run_was_suspended_does_not_start_the_command() {
    let evidence = Evidence::new();
    let ran = evidence.text("ran");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut run = ticketing("run");
    run.args(["--server", &address, "-w", "20", "--lease", "3", "--budget", "2", "k", "--", "touch", &ran]);
    let mut run = Running::spawn(run);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    run.stop();
    server.grant_k(7, owner);
    sleep(Duration::from_millis(1500));
    run.signal(Signal::SIGCONT);
    assert_eq!(server.confirm_release_of_k(), 7, "it is released, not left to its lease");
    assert_eq!(run.code(), Some(64), "too little of the lease is left");
    assert!(!evidence.path("ran").exists());
}

#[test]
fn run_leaves_no_process_behind() {
    let server = Server::start();
    let evidence = Evidence::new();
    let script = format!("echo up > '{}'; exec sleep 60", evidence.text("up"));
    let mut run = Running::spawn(server.run(&["k", "--", "sh", "-c", &script]));
    evidence.line("up");
    let monitor = monitor_of(&run.0);
    run.signal(Signal::SIGTERM);
    assert_eq!(run.code(), Some(143));
    eventually("the monitor exits", || matches!(process_state(monitor), None | Some('Z')));
}

#[test]
fn run_waits_a_second_for_its_monitor_to_exit() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut run = Running::spawn_piped(ticketing("run").args(["-s", &address, "-w", "60", "k", "true"]));
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    let monitor = monitor_of(&run.0);
    server.grant_k(7, owner);
    let token = server.read_release_of_k();
    stop(monitor);
    let confirmed = Instant::now();
    server.peer.send_reply(&Reply::Released { token, key: b"k".to_vec() });
    let code = run.code();
    let waited = confirmed.elapsed();
    // The kernel may have resumed the orphan already.
    _ = kill(monitor, Signal::SIGCONT);
    assert_eq!(code, Some(0));
    assert!(waited >= Duration::from_secs(1), "{waited:?}");
}

#[test]
#[cfg(target_os = "linux")]
fn run_reaps_its_monitor() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let evidence = Evidence::new();
    let [run_file, monitor_file] = ["run", "monitor"].map(|name| evidence.text(name));
    // Like PID 1 of many containers, `sleep` adopts orphans and never reaps them.
    let mut init = ticketing_testkit::cluster::isolated_command("sh".as_ref());
    init.args(["-c", &format!("\"$0\" \"$@\" & echo $! > '{run_file}'; exec sleep 600")]);
    init.arg(crate::support::program()).args(["run", "-s", &address, "-w", "60", "k", "sh", "-c"]);
    init.arg(format!("echo $PPID > '{monitor_file}'"));
    // SAFETY: `prctl` is async-signal-safe.
    unsafe { init.pre_exec(|| Ok(nix::sys::prctl::set_child_subreaper(true)?)) };
    let _init = Running::spawn(init);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    server.grant_k(7, owner);
    let token = server.read_release_of_k();
    let [run, monitor] =
        ["run", "monitor"].map(|name| Pid::from_raw(evidence.line(name).parse().expect("a pid")));
    // A monitor that is already dead cannot outlast the time for which `run` waits.
    kill(monitor, Signal::SIGKILL).expect("the monitor exists");
    eventually("the monitor exits", || process_state(monitor) == Some('Z'));
    server.peer.send_reply(&Reply::Released { token, key: b"k".to_vec() });
    eventually("run exits", || process_state(run) == Some('Z'));
    assert_eq!(process_state(monitor), None);
}

#[test]
fn internal_subcommands_fail_when_invoked_directly() {
    for role in ["__monitor", "__start"] {
        let status = Command::new(env!("CARGO_BIN_EXE_ticketing")).arg(role).status().expect("it starts");
        assert!(!status.success(), "{role}");
    }
}

#[test]
#[cfg(not(portable))]
#[ignore = "needs root, for a mount namespace and another user"]
fn a_monitor_that_cannot_start_names_the_step_and_its_error() {
    let server = Server::start();
    let evidence = Evidence::new();
    // The copy is for a user who cannot reach the build directory. No other process has that user's ID.
    let limited = |count: u32| {
        let user = format!("--reuid={}", 2_000_000 + std::process::id() * 4 + count);
        let copy = r#"mount -t tmpfs tmpfs /mnt && cp "$1" /mnt/ticketing && shift"#;
        format!(r#"{copy} && setpriv {user} prlimit --nproc={count} /mnt/ticketing "$@""#)
    };
    for (script, message) in [
        (r#"mount -t tmpfs tmpfs /dev && "$@""#.to_owned(), "cannot open /dev/null: No such file"),
        (r#"mount -t tmpfs tmpfs /proc && "$@""#.to_owned(), "/proc must be mounted"),
        (limited(2), "a limit on the number of processes is reached"),
        (limited(3), "a limit on the number of processes is reached"),
    ] {
        let run = server.run(&["k", "--", "touch", &evidence.text("ran")]);
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "sh", "-c", &script, "sh"]).arg(run.get_program()).args(run.get_args());
        crate::input::assert_exit(&unshare.output().expect("unshare"), 70, message);
        assert!(!evidence.path("ran").exists());
    }
}
