//! The exit codes, messages and reports of `ticketing run`.

use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::cluster::isolated_command;

use crate::input::assert_exit;
use crate::support::{
    Evidence, Reply, Running, Server, Wire, eventually, forked, monitor_of, program, reset_signals, stderr,
    stdout, ticketing,
};

/// Binds a listener for a fake server.
fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    (listener, address)
}

/// Runs a script against a fake server that answers the release with "not held". Returns the exit code and
/// stderr.
fn lose(options: &[&str], script: &str) -> (Option<i32>, String) {
    let (listener, address) = listen();
    let mut command = ticketing("run");
    command.args(["--server", &address, "-w", "60"]).args(options).args(["k", "--", "sh", "-c", script]);
    let mut run = Running::spawn_piped(&mut command);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    server.grant_k(7, owner);
    assert_eq!(server.read_release_of_k(), 7);
    server.peer.send_reply(&Reply::NotHeld { token: 7, key: b"k".to_vec() });
    (run.code(), run.stderr())
}

#[test]
fn a_lost_lock_is_reported_and_turns_success_into_80() {
    const LOST: &str = "k: the lock was lost while the command ran; another client may have held it\n";
    let (code, text) = lose(&[], "exit 0");
    assert_eq!((code, text), (Some(80), format!("ticketing: {LOST}")));
    let (code, text) = lose(&["-v"], "exit 3");
    assert_eq!(code, Some(3), "a failed command keeps its exit code");
    assert!(text.contains(LOST) && !text.contains("lease expired"), "{text}");
    assert_eq!(lose(&["--quiet"], "exit 0"), (Some(80), String::new()));
}

/// A leader can die after committing a release but before replying. The next leader then reports that the
/// lock is not held.
#[test]
fn not_held_after_a_resent_release_is_not_reported_as_lost() {
    let (listener, address) = listen();
    let evidence = Evidence::new();
    let mut command = ticketing("run");
    command.args(["--server", &address, "-w", "60", "--report", &evidence.text("report"), "k", "--", "true"]);
    let mut run = Running::spawn_piped(&mut command);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    server.grant_k(7, owner);
    assert_eq!(server.read_release_of_k(), 7);
    drop(server);
    let mut next = Wire::greet(&listener);
    assert_eq!(next.read_release_of_k(), 7);
    next.peer.send_reply(&Reply::NotHeld { token: 7, key: b"k".to_vec() });
    assert_eq!((run.code(), run.stderr()), (Some(0), String::new()));
    assert!(evidence.read("report").contains("\"lost\":null"));
}

#[test]
fn no_wait_gives_a_silent_server_at_least_5_s_and_then_gives_up() {
    let (listener, address) = listen();
    let mut command = ticketing("run");
    command.args(["--server", &address, "-n", "k", "--", "true"]);
    let start = Instant::now();
    let mut run = Running::spawn(command);
    let (_server, _) = Wire::accept_acquire_of_k(&listener);
    assert_eq!(run.code(), Some(76));
    assert!((5..15).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
}

/// Starts `run` with a wait of 3 s, and suspends it so that it reads its grant `late` after the wait.
fn grant_late(listener: &TcpListener, late: Duration) -> (Running, Wire) {
    let address = listener.local_addr().expect("an address").to_string();
    let run = Running::spawn_piped(ticketing("run").args(["-s", &address, "-w", "3", "k", "--", "true"]));
    let (mut server, owner) = Wire::accept_acquire_of_k(listener);
    run.stop();
    server.grant_k(7, owner);
    thread::sleep(Duration::from_secs(3) + late);
    run.signal(Signal::SIGCONT);
    (run, server)
}

#[test]
fn the_release_of_a_grant_just_after_the_wait_is_resent() {
    let (listener, _) = listen();
    let (mut run, mut server) = grant_late(&listener, Duration::ZERO);
    assert_eq!(server.read_release_of_k(), 7);
    drop(server);
    assert_eq!(Wire::accept_release_of_k(&listener), 7);
    assert_eq!(run.code(), Some(76));
}

#[test]
fn run_exits_without_resending_the_release_of_a_much_later_grant() {
    let (listener, _) = listen();
    let (mut run, mut server) = grant_late(&listener, Duration::from_secs(5));
    // `run` may exit before it sends the release.
    server.peer.request();
    drop(server);
    let mut resent = 0;
    eventually("run exits", || {
        if Wire::try_greet(&listener).is_some_and(|mut next| next.peer.request().is_some()) {
            resent += 1;
        }
        // Each of its two connections may complete a handshake before `run` polls its expired timer.
        assert!(resent <= 2, "run is still trying to release the grant");
        run.has_ended()
    });
    assert_eq!(run.code(), Some(76));
}

#[test]
fn a_command_stopped_at_lease_expiry_is_followed_by_a_release() {
    let (listener, address) = listen();
    let evidence = Evidence::new();
    let script = format!("echo $$ > '{}'; exec sleep 60", evidence.text("pid"));
    let mut command = ticketing("run");
    command.args(["-s", &address, "--lease", "4", "--grace", "0", "--budget", "0", "k", "sh", "-c", &script]);
    let mut run = Running::spawn_piped(&mut command);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    server.grant_k(7, owner);
    assert_eq!(server.read_release_of_k(), 7);
    assert!(!Path::new("/proc").join(evidence.line("pid")).exists(), "released under a live command");
    server.peer.send_reply(&Reply::Released { token: 7, key: b"k".to_vec() });
    assert_eq!(run.code(), Some(79));
}

#[test]
fn a_forgotten_key_is_not_replaced_by_the_command_name() {
    let server = Server::start();
    let output = server.run_to_end(&["--", "echo", "no-such-program"]);
    assert_eq!(output.status.code(), Some(64));
    assert!(stderr(&output).contains("missing KEY"), "{output:?}");
    for (arguments, key) in
        [(&["--", "-dashed"][..], "-dashed"), (&["env", "--"], "env"), (&["--key", "a", "--"], "a")]
    {
        let output = server.run_to_end(&[arguments, &["printenv", "TICKETING_KEYS"]].concat());
        assert_eq!((stdout(&output).trim(), stderr(&output).as_str()), (key, ""), "{output:?}");
    }
    assert_eq!(server.run_to_end(&["--key", "a", "--", "true"]).status.code(), Some(0));
    assert_eq!(server.run_to_end(&["--key", "a", "true"]).status.code(), Some(64));
}

#[test]
fn a_key_that_looks_like_part_of_the_command_needs_the_separator() {
    let server = Server::start();
    let run = |line: &str| {
        server.run_to_end(&line.split(' ').chain(["printenv", "TICKETING_KEYS"]).collect::<Vec<_>>())
    };
    for (line, error) in [
        ("--key a nice", "`nice` would be a key"),
        ("-k a -k b cat", "`cat` would be a key"),
        ("--key a /bin/sh", "`/bin/sh` would be a key"),
        ("--key a nice -n", "`nice` would be a key"),
        ("--key a LANG=C", "-- env LANG=C COMMAND"),
        ("--quiet --key a nice", "put `--` before it"),
        ("nice", "`nice` would be the key"),
        ("-- env", "missing KEY before `-- env`"),
        ("timeout 60", "`timeout` would be the key"),
        ("cat no-such-file", "`cat` would be the key"),
        ("a second-key --", "add keys with --key"),
    ] {
        let output = run(line);
        assert_exit(&output, 64, error);
        assert_eq!(stdout(&output), "", "{line}");
    }
    for (line, keys) in [
        ("--key a nice --", "nice a"),
        ("LANG=C --", "LANG=C"),
        ("--key a -- nice", "a"),
        ("--key a db/users", "db/users a"),
        ("--key a /etc/passwd", "/etc/passwd a"),
        ("--key a printenv", "printenv a"),
        ("sync", "sync"),
        ("tenant=7", "tenant=7"),
    ] {
        let output = run(line);
        assert_eq!((output.status.code(), stdout(&output).trim()), (Some(0), keys), "{line}");
        assert_eq!(stderr(&output), "", "{line}");
    }
}

#[test]
fn output_to_an_inherited_descriptor_keeps_its_log() {
    let server = Server::start();
    let evidence = Evidence::new();
    let log_of = |line: String| {
        let script = format!("echo yesterday > log; {{ \"$0\" {line}; echo tomorrow; }} >> log 2>&1 3>&1");
        let mut shell = isolated_command(Path::new("sh"));
        shell.args(["-c", &script]).arg(program()).env("TICKETING_SERVERS", server.address());
        assert!(shell.current_dir(evidence.path("")).status().expect("a shell").success());
        evidence.read("log")
    };
    std::os::unix::fs::symlink("/dev/stderr", evidence.path("link")).expect("a link");
    for file in ["/dev/stdout", "/dev/stderr", "/dev/fd/2", "/proc/self/fd/1", "/dev/fd/3", "link"] {
        let log = log_of(format!("run --report {file} k -- echo today"));
        assert!(
            log.starts_with("yesterday\ntoday\n{\"key\"") && log.ends_with("}\ntomorrow\n"),
            "{file}: {log}"
        );
    }
    let log = log_of("bench --duration 1 --rate 10 --plot /dev/stderr".to_owned());
    assert!(log.starts_with("yesterday\n") && log.contains("</svg>"), "{log}");

    // A service's stderr is a socket, which cannot be opened by its path.
    let (mut journal, socket) = UnixStream::pair().expect("a socket");
    let status =
        server.run(&["--report", "/dev/stderr", "k", "--", "true"]).stderr(OwnedFd::from(socket)).status();
    assert!(status.expect("it starts").success());
    assert!(io::read_to_string(&mut journal).expect("UTF-8").ends_with("\"code\":0}\n"));
}

#[test]
#[ignore = "needs root and setpriv, and waits for a 20 s lease to expire"]
fn surviving_processes_of_another_user_are_reported() {
    assert!(rustix::process::geteuid().is_root(), "only root can start a process as another user");
    let server = Server::start();
    let run = server.run(&["-v", "--lease", "20", "--grace", "0.2", "k", "--", "cat"]);
    // Without `CAP_KILL`, root cannot signal other users' processes.
    let mut command = Command::new("setpriv");
    command.args(["--inh-caps", "-kill", "--bounding-set", "-kill"]).arg(run.get_program());
    let mut run = Running::spawn_piped(command.args(run.get_args()).stdin(Stdio::piped()));
    let group = monitor_of(&run.0).as_raw();
    let mut other = Command::new("sleep");
    let mut other = Running::spawn_piped(other.arg("60").uid(65534).process_group(group));
    drop(run.0.stdin.take());
    assert_eq!(run.code(), Some(79));
    let text = run.stderr();
    assert!(text.contains("cannot stop leftover processes owned by another user"), "{text}");
    assert!(text.contains("still running without the lock") && !text.contains("have now exited"), "{text}");
    assert!(!other.has_ended());
}

#[test]
fn a_wait_that_exhausts_the_lease_is_a_usage_error() {
    let (listener, address) = listen();
    let mut command = ticketing("run");
    command.args(["--server", &address, "-w", "20", "--lease", "3", "--budget", "2", "k", "--", "true"]);
    let mut run = Running::spawn_piped(&mut command);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    // The wait uses more than 1 s of the 3 s lease, and the command needs 2 s.
    thread::sleep(Duration::from_millis(1500));
    server.grant_k(7, owner);
    assert_eq!(server.confirm_release_of_k(), 7);
    assert_eq!(run.code(), Some(64));
    let text = run.stderr();
    assert!(text.contains("the command needs 2 s") && text.contains("--lease"), "{text}");
    let numbers = text.split_whitespace().filter(|word| word.contains('.'));
    assert!(numbers.clone().all(|word| word.len() <= "12.345".len()), "rounded: {text}");
}

#[test]
fn progress_shows_the_remaining_wait() {
    let server = Server::start();
    let evidence = Evidence::new();
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 250, 1, "k");
    assert_eq!(holder.acquired("k").0, b'A');
    let log = std::fs::File::create(evidence.path("log")).expect("made");
    let mut command = server.run(&["-v", "-w", "60", "k", "--", "true"]);
    command.stderr(Stdio::from(log));
    let run = Running::spawn(command);
    let is_logged = |line: &str| line.starts_with("ticketing: waiting for k: ") && line.ends_with(" s left");
    eventually("a progress line", || evidence.read("log").lines().any(is_logged));
    drop(run);

    let (_deaf, address) = listen();
    let mut command = ticketing("run");
    command.args(["--server", &address, "-v", "-w", "60", "k", "--", "true"]);
    command.stderr(Stdio::from(std::fs::File::create(evidence.path("other")).expect("made")));
    let _run = Running::spawn(command);
    let progress = |name| {
        eventually("a line after the address", || evidence.read(name).matches('\n').count() > 1);
        evidence.read(name).lines().nth(1).expect("counted above").to_owned()
    };
    let line = progress("other");
    assert!(line.ends_with("; no server available"), "{line}");

    // With `--no-wait`, the message has no countdown.
    let mut command = ticketing("run");
    command.args(["--server", &address, "-v", "-n", "k", "--", "true"]);
    command.stderr(Stdio::from(std::fs::File::create(evidence.path("once")).expect("made")));
    let _run = Running::spawn(command);
    assert_eq!(progress("once"), "ticketing: trying to acquire k: no server available");
}

/// Normalizes a report by removing its quotes and the values that vary between runs.
fn report(text: &str) -> String {
    assert!(text.ends_with("}\n") && text.lines().count() == 1, "{text}");
    let (start, rest) = text.split_once("\"waited_for\":").expect("a field");
    let end = rest.strip_prefix("null,").or_else(|| Some(rest.split_once("},")?.1)).expect("a blocker");
    let text = format!("{start}{end}");
    let fields = text.trim_end().trim_matches(['{', '}']).split(',');
    let steady = fields.filter(|field| {
        let number = field.split(':').next_back().expect("a value");
        let differs =
            ["\"waited\"", "\"lease_left\"", "\"token\""].iter().any(|name| field.starts_with(name));
        assert!(!differs || number == "null" || number.parse::<f64>().is_ok(), "{field}");
        !(differs && number != "null")
    });
    steady.collect::<Vec<_>>().join(",").replace('"', "")
}

#[test]
fn the_report_distinguishes_the_command_status_from_the_exit_code() {
    let server = Server::start();
    let evidence = Evidence::new();
    let file =
        evidence.write("report", "what an earlier run has left, which was longer than a report\n".repeat(9));
    let run = |arguments: &[&str]| {
        let output = server.run_to_end(&[&["--report", &file], arguments].concat());
        (output.status.code(), report(&evidence.read("report")))
    };
    assert_eq!(
        run(&["a,b", "--", "sh", "-c", "exit 75"]),
        (
            Some(75),
            "key:a,b,acquired:true,lost:false,lease_over:false,command_code:75,command_signal:null,code:75"
                .to_owned()
        )
    );
    assert_eq!(
        run(&["k", "--", "sh", "-c", "kill -9 $$"]),
        (
            Some(137),
            "key:k,acquired:true,lost:false,lease_over:false,command_code:null,command_signal:9,code:137"
                .to_owned()
        )
    );
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 250, 1, "k");
    assert_eq!(holder.acquired("k").0, b'A');
    assert_eq!(
        run(&["-n", "k", "--", "true"]),
        (
            Some(75),
            "key:k,acquired:false,token:null,lease_left:null,lost:null,lease_over:null,command_code:null,\
             command_signal:null,code:75"
                .to_owned()
        )
    );
    let lost = evidence.text("lost");
    assert_eq!(lose(&["--report", &lost], "exit 0").0, Some(80));
    assert_eq!(
        report(&evidence.read("lost")),
        "key:k,acquired:true,lost:true,lease_over:false,command_code:0,command_signal:null,code:80"
    );
}

#[test]
fn a_report_can_go_into_a_pipe_and_is_empty_until_the_end() {
    let server = Server::start();
    let output = server.run_to_end(&["--report", "-", "k", "--", "echo", "output"]);
    assert_eq!(output.status.code(), Some(0));
    let text = stdout(&output);
    let rest = text.strip_prefix("output\n").expect("the command's output first");
    assert!(rest.starts_with("{\"key\":\"k\"") && rest.ends_with("}\n"), "{rest}");

    let evidence = Evidence::new();
    let file = evidence.write("report", "old");
    let output = server.run_to_end(&["--report", &file, "k", "--", "cat", &file]);
    assert_eq!(stdout(&output), "", "the report is empty while the command runs");
}

#[test]
fn an_unwritable_report_is_an_error() {
    let server = Server::start();
    let evidence = Evidence::new();
    let output =
        server.run_to_end(&["--report", "/nonexistent/report", "k", "--", "touch", &evidence.text("ran")]);
    assert_eq!(output.status.code(), Some(64));
    assert!(stderr(&output).contains("/nonexistent/report"), "{}", stderr(&output));
    assert!(!evidence.path("ran").exists());
    let output = server.run_to_end(&["--report", "/dev/full", "k", "--", "true"]);
    assert_eq!(output.status.code(), Some(70));
    assert!(stderr(&output).contains("cannot write the report"), "{}", stderr(&output));
}

/// After a usage error, a reader must not mistake an earlier run's report for the current one.
#[test]
fn a_usage_error_leaves_an_empty_report() {
    let evidence = Evidence::new();
    for refused in [&["k", "--secret-file", "/nonexistent/secret"][..], &["no key"], &["k", "--lease", "0"]] {
        let file = evidence.write("report", "of an earlier run\n");
        let mut command = ticketing("run");
        command.args(["--report", &file]).args(refused).arg("true");
        assert_eq!(command.output().expect("it starts").status.code(), Some(64));
        assert_eq!(evidence.read("report"), "", "{refused:?}");
    }
}

#[test]
fn a_missing_interpreter_is_reported() {
    let server = Server::start();
    let evidence = Evidence::new();
    // A file written here could still be open in another test's fork, and exec would fail with ETXTBSY.
    let source = evidence.write("source", "#!/no/such/interpreter -x\ntrue\n");
    let script = evidence.text("script");
    assert!(Command::new("cp").args([&source, &script]).status().expect("cp starts").success());
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).expect("ours");
    let by_path =
        |path: &str| server.run(&["k", "--", "script"]).env("PATH", path).output().expect("it starts");
    let directory = evidence.path("").to_str().expect("UTF-8").to_owned();
    for output in [server.run_to_end(&["k", "--", &script]), by_path(&directory)] {
        assert_eq!(output.status.code(), Some(126), "{}", stderr(&output));
        assert!(stderr(&output).contains("script: interpreter /no/such/interpreter not found"));
    }
}

#[test]
fn the_command_may_follow_the_key_without_dashes() {
    let server = Server::start();
    let output =
        server.run_to_end(&["k", "sh", "-c", "printf '<%s>' \"$@\"", "sh", "-v", "--", "-n", "--lease"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output), "<-v><--><-n><--lease>");
}

#[test]
fn the_command_inherits_signal_dispositions() {
    let server = Server::start();
    for trap in ["", "trap '' PIPE;", "trap '' INT USR2 PIPE;"] {
        let show = "grep -E '^Sig(Ign|Blk)' /proc/self/status";
        let script = format!(
            "{trap} {show}; exec '{}' run --server {} k -- {show}",
            env!("CARGO_BIN_EXE_ticketing"),
            server.address()
        );
        reset_signals();
        let mut command = Command::new("sh");
        let output = forked(&mut command).args(["-c", &script]).output().expect("it starts");
        let text = stdout(&output);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        assert_eq!(lines[..2], lines[2..], "{trap}");
    }
}

#[test]
fn a_signal_that_ends_the_wait_is_in_the_report() {
    let server = Server::start();
    let evidence = Evidence::new();
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 250, 1, "k");
    assert_eq!(holder.acquired("k").0, b'A');
    let file = evidence.text("report");
    let mut run = Running::spawn(server.run(&["--report", &file, "-w", "60", "k", "--", "true"]));
    eventually("it waits", || server.connections() > 1);
    run.signal(Signal::SIGTERM);
    assert_eq!(run.code(), Some(143));
    assert!(report(&evidence.read("report")).ends_with("code:143"));
}
