//! `ticketing run`: the command's environment, and the exit codes.

use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::port::Port;

use crate::support::{
    Evidence, Reply, Running, Server, TEST_TIMEOUT, Wire, eventually, forked, pid, reset_signals, stderr,
    stdout, stop, ticketing,
};

#[test]
fn two_runs_never_overlap() {
    let server = Server::start();
    let evidence = Evidence::new();
    // `mkdir` fails if another job is in the critical section.
    let script = format!(
        "mkdir '{dir}' || echo overlap >> '{log}'; sleep 0.05; rmdir '{dir}'; echo done >> '{log}'",
        dir = evidence.text("inside"),
        log = evidence.text("log")
    );
    let mut runs: Vec<Running> = (0..8)
        .map(|_| Running::spawn(server.run(&["-w", "30", "deploy", "--", "sh", "-c", &script])))
        .collect();
    for run in &mut runs {
        assert_eq!(run.code(), Some(0));
    }
    assert_eq!(evidence.read("log"), "done\n".repeat(8));
}

#[test]
fn the_command_gets_the_key_token_and_expiry_but_no_secret() {
    let server = Server::start();
    let evidence = Evidence::new();
    let secret_file = evidence.write("secret", "sixteen bytes or more\n");
    let before = seconds_since_1970();
    let script = "echo $TICKETING_KEY; echo $TICKETING_FENCE; echo $TICKETING_VALID_UNTIL; env";
    let run = |key: &str| {
        let mut command = server.run(&["--lease", "20", key, "--", "sh", "-c", script]);
        command.env("TICKETING_SECRET_FILE", &secret_file).env("TICKETING_SERVERS", "unused:1");
        stdout(&command.output().expect("the program starts"))
    };
    let mut fence = 0;
    for key in ["first", "schlüssel-2"] {
        let text = run(key);
        let mut lines = text.lines();
        assert_eq!(lines.next(), Some(key));
        let next: u64 = lines.next().expect("a line").parse().expect("a token");
        assert!(next > fence, "tokens rise over all keys");
        fence = next;
        let until: u64 = lines.next().expect("a line").parse().expect("seconds");
        assert!((before + 18..=seconds_since_1970() + 20).contains(&until), "{until}");
        assert!(!text.contains("TICKETING_SECRET"), "{text}");
    }
    assert!(fence > 1 << 40, "a fresh counter is derived from the clock");

    let mut command = server.run(&["k", "--", "env"]);
    command.env("TICKETING_SECRET", "sixteen bytes or more");
    let text = stdout(&command.output().expect("the program starts"));
    assert!(text.contains("TICKETING_FENCE=") && !text.contains("sixteen"), "{text}");
}

fn seconds_since_1970() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs()
}

#[test]
fn the_exit_code_is_the_commands() {
    let server = Server::start();
    let code = |script: &str| server.run_to_end(&["k", "--", "sh", "-c", script]).status.code();
    assert_eq!(code("exit 0"), Some(0));
    assert_eq!(code("exit 3"), Some(3));
    assert_eq!(code("exit 255"), Some(255));
    assert_eq!(code("kill -TERM $$"), Some(128 + 15));
    assert_eq!(code("kill -KILL $$"), Some(128 + 9));
    // A signal without a name.
    assert_eq!(code("kill -40 $$"), Some(128 + 40));
}

#[test]
fn arguments_and_streams_are_the_commands_own() {
    let server = Server::start();
    let script = r#"cat; printf '<%s>' "$@"; echo err >&2"#;
    let mut command = server.run(&["k", "--", "sh", "-c", script, "sh", "a b", "$HOME", "", "*", "--", "-v"]);
    let mut run = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    std::io::Write::write_all(&mut run.stdin.take().expect("a pipe"), b"input ")
        .expect("read by the command");
    let output = run.wait_with_output().expect("it ends");
    assert_eq!(stdout(&output), "input <a b><$HOME><><*><--><-v>");
    assert_eq!(stderr(&output), "err\n", "run itself says nothing");
}

#[test]
fn a_missing_or_non_executable_command_exits_127_or_126() {
    let server = Server::start();
    let missing = server.run_to_end(&["k", "--", "no-such-command-anywhere"]);
    assert_eq!(missing.status.code(), Some(127));
    assert!(stderr(&missing).contains("no-such-command-anywhere: not found"));
    let evidence = Evidence::new();
    let plain = evidence.write("plain", "not executable");
    assert_eq!(server.run_to_end(&["k", "--", &plain]).status.code(), Some(126));
    // Both runs released the lock.
    assert_eq!(server.run_to_end(&["-n", "k", "--", "true"]).status.code(), Some(0));
}

#[test]
fn a_wrong_command_line_is_64() {
    let code =
        |arguments: &[&str]| ticketing("run").args(arguments).output().expect("it starts").status.code();
    for wrong in [
        &[][..],
        &["k"],
        &["k", "--"],
        &["--unknown", "k", "--", "true"],
        &["a key", "--", "true"],
        &["", "--", "true"],
        &["k\r", "--", "true"],
        &["-w", "65536", "k", "--", "true"],
        &["-w", "256", "--lease", "250", "k", "--", "true"],
        &["-w", "-1", "k", "--", "true"],
        &["-w", "1", "-n", "k", "--", "true"],
        &["--lease", "251", "k", "--", "true"],
        &["--lease", "0", "k", "--", "true"],
        &["--lease", "5", "--budget", "6", "k", "--", "true"],
        &["--lease", "5", "--grace", "5", "k", "--", "true"],
        &["-E", "256", "k", "--", "true"],
        &["--server", "no:port:here", "k", "--", "true"],
        &["--token", "secret", "k", "--", "true"],
        &["--secret-file", "/nonexistent", "k", "--", "true"],
    ] {
        assert_eq!(code(wrong), Some(64), "{wrong:?}");
    }
    assert_eq!(code(&["--help"]), Some(0));
    assert_eq!(ticketing("no-such-subcommand").output().expect("it starts").status.code(), Some(64));
}

#[test]
fn a_held_lock_exits_75_or_the_conflict_exit_code() {
    let server = Server::start();
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 60, 1, "k");
    assert_eq!(holder.acquired("k").0, b'A');

    let output = server.run_to_end(&["-n", "k", "--", "true"]);
    assert_eq!(output.status.code(), Some(75));
    assert_eq!(stderr(&output), "", "the exit code says it");

    let start = Instant::now();
    let output = server.run_to_end(&["-v", "-w", "4.5", "-E", "9", "k", "--", "true"]);
    assert_eq!(output.status.code(), Some(9), "an ordinary timeout is certain: {}", stderr(&output));
    assert!(start.elapsed() >= Duration::from_secs(5), "a fraction is rounded up");
    assert!(stderr(&output).contains("k not acquired after "), "{}", stderr(&output));
}

#[test]
fn a_busy_server_is_75() {
    let server = Server::with(&["--max-keys", "1"]);
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 60, 1, "other");
    assert_eq!(holder.acquired("other").0, b'A');
    assert_eq!(server.run_to_end(&["-n", "k", "--", "true"]).status.code(), Some(75));
}

#[test]
fn without_a_server_it_is_69_at_the_deadline() {
    let port = Port::reserve();
    let address = port.address().to_string();
    let start = Instant::now();
    let output = ticketing("run")
        .args(["--server", &address, "-w", "1", "k", "--", "true"])
        .output()
        .expect("it starts");
    assert_eq!(output.status.code(), Some(69));
    assert!(stderr(&output).contains("no server"), "{}", stderr(&output));
    assert!((Duration::from_secs(1)..TEST_TIMEOUT).contains(&start.elapsed()), "{:?}", start.elapsed());
}

#[test]
fn another_service_on_the_port_is_69() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            std::io::Write::write_all(&mut stream.expect("a peer"), b"220 mail.example.net ESMTP\r\n")
                .expect("sent");
        }
    });
    let output = ticketing("run")
        .args(["--server", &address, "-w", "1", "k", "--", "true"])
        .output()
        .expect("it starts");
    assert_eq!(output.status.code(), Some(69), "{}", stderr(&output));
}

#[test]
fn a_server_that_falls_silent_after_the_request_is_76() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            std::thread::spawn(move || {
                let mut stream = stream.expect("a peer");
                let challenge = format!("sha256 {}\n", "n".repeat(43));
                std::io::Write::write_all(&mut stream, challenge.as_bytes()).expect("sent");
                // Read the response and the acquire, then close the connection.
                let mut frame = [0; 44 + 13];
                std::io::Read::read_exact(&mut stream, &mut frame).expect("a response and an acquire");
            });
        }
    });
    let evidence = Evidence::new();
    let touch = evidence.text("ran");
    let output = ticketing("run")
        .args(["--server", &address, "-w", "5", "k", "--", "touch", &touch])
        .output()
        .expect("it starts");
    assert_eq!(output.status.code(), Some(76), "{}", stderr(&output));
    assert!(!evidence.path("ran").exists(), "the command did not run");
}

#[test]
fn a_wrong_secret_is_77() {
    let evidence = Evidence::new();
    let right = evidence.write("right", "the right secret, 16+\n");
    let server = Server::with(&["--secret-file", &right]);
    let wrong = evidence.write("wrong", "the wrong secret, 16+\n");
    assert_eq!(server.run_to_end(&["--secret-file", &wrong, "k", "--", "true"]).status.code(), Some(77));
    let none = server.run_to_end(&["k", "--", "true"]);
    assert_eq!(none.status.code(), Some(77), "none at all");
    let text = stderr(&none);
    assert!(text.contains("requires a secret") && text.contains("--secret-file"), "{text}");
    assert_eq!(server.run_to_end(&["--secret-file", &right, "k", "--", "true"]).status.code(), Some(0));
}

#[test]
fn servers_and_secrets_come_from_the_environment_too() {
    let evidence = Evidence::new();
    let file = evidence.write("secret", "the right secret, 16+\r\n");
    let server = Server::with(&["--secret-file", &file]);
    let run = |configure: &dyn Fn(&mut Command)| {
        let mut command = ticketing("run");
        command.args(["-w", "20", "k", "--", "true"]);
        configure(&mut command);
        command.output().expect("it starts").status.code()
    };
    let servers = format!("{0},{0}", server.address());
    assert_eq!(
        run(&|run| _ = run.env("TICKETING_SERVERS", &servers).env("TICKETING_SECRET_FILE", &file)),
        Some(0)
    );
    let servers = servers.replace(',', " ");
    let secret = "the right secret, 16+";
    assert_eq!(
        run(&|run| _ = run.env("TICKETING_SERVERS", &servers).env("TICKETING_SECRET", secret)),
        Some(0)
    );
    let both = |run: &mut Command| {
        run.env("TICKETING_SECRET", secret).env("TICKETING_SECRET_FILE", &file);
    };
    assert_eq!(run(&both), Some(64));
    assert_eq!(run(&|run| _ = run.env("TICKETING_SECRET", "")), Some(64));
}

#[test]
fn signals_are_passed_on_to_the_whole_group() {
    let server = Server::start();
    for (signal, name) in [
        (Signal::SIGTERM, "TERM"),
        (Signal::SIGINT, "INT"),
        (Signal::SIGHUP, "HUP"),
        (Signal::SIGQUIT, "QUIT"),
        (Signal::SIGUSR1, "USR1"),
        (Signal::SIGUSR2, "USR2"),
    ] {
        let evidence = Evidence::new();
        // Two nested shells, each with its own trap.
        let script = format!(
            "trap 'echo outer >> \"{log}\"; exit 42' {name}
             sh -c 'trap \"echo inner >> {log}; exit 0\" {name}; echo ready >> {log}; while :; do sleep 0.02; done'",
            log = evidence.text("log")
        );
        let mut run = Running::spawn(server.run(&[name, "--", "sh", "-c", &script]));
        eventually("both are ready", || evidence.read("log").contains("ready"));
        run.signal(signal);
        assert_eq!(run.code(), Some(42), "{name}");
        let log = evidence.read("log");
        assert!(log.contains("outer") && log.contains("inner"), "{name}: {log}");
    }
}

#[test]
fn death_by_a_forwarded_signal_exits_128_plus_its_number() {
    let server = Server::start();
    let evidence = Evidence::new();
    let script = format!("echo up > '{}'; exec sleep 60", evidence.text("up"));
    let mut run = Running::spawn(server.run(&["k", "--", "sh", "-c", &script]));
    evidence.line("up");
    run.signal(Signal::SIGHUP);
    let status = run.wait();
    assert_eq!((status.code(), status.signal()), (Some(128 + 1), None));
}

#[test]
fn a_signal_ignored_at_startup_stays_ignored() {
    let server = Server::start();
    let evidence = Evidence::new();
    let script = format!("echo up > '{}'; kill -HUP $$; sleep 0.3; exit 5", evidence.text("up"));
    // Ignore SIGHUP, as `nohup` does.
    let run = format!(
        "trap '' HUP; exec '{}' run --server {} k -- sh -c \"$0\"",
        env!("CARGO_BIN_EXE_ticketing"),
        server.address()
    );
    let mut command = Command::new("sh");
    command.args(["-c", &run, &script]);
    let mut run = Running::spawn(command);
    evidence.line("up");
    run.signal(Signal::SIGHUP);
    assert_eq!(run.code(), Some(5));
}

#[test]
fn a_signal_ends_the_wait_and_leaves_the_queue() {
    let server = Server::start();
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 60, 1, "k");
    let (_, token) = holder.acquired("k");
    for (signal, code) in [(Signal::SIGTERM, 143), (Signal::SIGINT, 130), (Signal::SIGUSR1, 138)] {
        let mut command = server.run(&["-v", "-w", "60", "k", "--", "true"]);
        let mut run = Running::spawn_piped(&mut command);
        wait_for_waiters(&server, 1);
        run.signal(signal);
        assert_eq!(run.code(), Some(code), "{signal}");
    }
    // The interrupted waiters have left the queue, so the next acquire succeeds.
    holder.release(token.expect("held"), "k");
    assert_eq!(holder.released("k"), b'R');
    assert_eq!(server.run_to_end(&["-w", "20", "k", "--", "true"]).status.code(), Some(0));
}

/// Waits until the server has `count` connections besides the test's own.
fn wait_for_waiters(server: &Server, count: usize) {
    eventually("connections", || server.connections() > count);
}

#[test]
fn leftover_processes_are_terminated_before_the_release() {
    let server = Server::start();
    let evidence = Evidence::new();
    let mark = format!("{}.5", 30_000 + std::process::id());
    let script = format!("sleep {mark} & echo up > '{}'; exit 7", evidence.text("up"));
    let output = server.run_to_end(&["k", "--", "sh", "-c", &script]);
    assert_eq!(output.status.code(), Some(7));
    assert!(crate::support::alive(&format!("sleep {mark}")).is_empty());
    assert!(stderr(&output).contains("left processes running"), "{}", stderr(&output));

    // Otherwise a forgotten `wait` would pass for a success.
    let output = server.run_to_end(&["--grace", "1", "k", "--", "sh", "-c", "(sleep 60; echo late) &"]);
    assert_eq!(output.status.code(), Some(85));
    assert!(stderr(&output).contains("left processes running, which were stopped"), "{}", stderr(&output));

    // A leftover process that ignores SIGTERM gets the grace period.
    let script = format!(
        "(trap '' TERM; echo up > '{up}'; while :; do sleep 0.02; done) &
         while [ ! -e '{up}' ]; do sleep 0.01; done; exit 7",
        up = evidence.text("stubborn")
    );
    let start = Instant::now();
    let output = server.run_to_end(&["--grace", "0.5", "k", "--", "sh", "-c", &script]);
    assert_eq!(output.status.code(), Some(7));
    assert!(start.elapsed() >= Duration::from_millis(500));
    assert_eq!(evidence.line("stubborn"), "up");
}

#[test]
fn progress_is_printed_only_with_verbose() {
    let server = Server::start();
    let text = stderr(&server.run_to_end(&["-v", "--lease", "20", "deploy", "--", "true"]));
    assert!(text.contains("ticketing: deploy acquired after "), "{text}");
    assert!(text.contains(", token ") && text.contains(" s of the lease left"), "{text}");
    assert!(text.contains("deploy: released"), "{text}");
    assert_eq!(stderr(&server.run_to_end(&["deploy", "--", "true"])), "");
}

#[test]
fn help_says_when_a_command_is_stopped_and_how_to_renew() {
    let help = stdout(&ticketing("run").arg("--help").output().expect("it starts"));
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let first = help.find("The lease is renewed").expect("the default");
    assert!(first < 150, "in the first lines");
    let fixed = "--lease WITHOUT --renew IS A FIXED LEASE";
    for text in [fixed, "TICKETING_VALID_UNTIL", "leave", "75", "76", "79", "80", "85", "127"] {
        assert!(help.contains(text), "{text} is missing in:\n{help}");
    }
}

#[test]
fn the_command_inherits_no_extra_descriptors_or_signal_state() {
    let server = Server::start();
    // The command's descriptors and signal state are the same as without `run`.
    let script = "ls /proc/self/fd; grep -E '^Sig(Ign|Blk|Cgt)' /proc/self/status";
    reset_signals();
    let mut direct = Command::new("sh");
    let direct = forked(&mut direct).args(["-c", script]).stdin(Stdio::null()).output().expect("it starts");
    let locked = forked(&mut server.run(&["k", "--", "sh", "-c", script])).output().expect("it starts");
    assert_eq!(stdout(&locked), stdout(&direct));
}

#[test]
fn an_unconfirmed_release_is_reported_and_keeps_the_exit_code() {
    let server = Server::start();
    let evidence = Evidence::new();
    let script = format!(
        "echo up > '{}'; while [ ! -e '{}' ]; do sleep 0.01; done; exit 4",
        evidence.text("up"),
        evidence.text("go")
    );
    let mut run = Running::spawn_piped(&mut server.run(&["k", "--", "sh", "-c", &script]));
    evidence.line("up");
    stop(pid(&server.child));
    evidence.write("go", "");
    assert_eq!(run.code(), Some(4));
    assert!(run.stderr().contains("k: release not confirmed; the lock may stay held"));
}

/// A timeout reply (`T`) that arrived while `run` was stopped is definite, however late it is read (`CA-8`).
#[test]
#[ignore = "slow: suspends the client for 13 s"]
fn a_timeout_that_arrived_while_run_was_stopped_is_definite() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let mut command = ticketing("run");
    command.args(["--server", &address, "-w", "2", "k", "--", "false"]);
    let mut run = Running::spawn(command);
    let (mut wire, owner) = Wire::accept_acquire_of_k(&listener);
    run.stop();
    wire.peer.send_reply(&Reply::TimedOut { owner, key: b"k".to_vec() });
    // Longer than the wait plus the response grace period.
    std::thread::sleep(Duration::from_secs(13));
    run.signal(Signal::SIGCONT);
    assert_eq!(run.code(), Some(75));
}
