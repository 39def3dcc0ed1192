//! End-to-end tests of the `ticketing-mio` binary.
#![cfg(unix)]

mod host;
#[cfg(target_os = "linux")]
mod memory;
#[cfg(target_os = "linux")]
mod restart_memory;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use ticketing_mio::{AcquireError, AcquireOptions, Client, ClientBuilder, Released, Secret, Token};

const SECRET: &str = "sixteen bytes or more";
const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(30));

/// Returns a server's command, which has `--in-memory` unless `arguments` has `--state-dir`.
fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ticketing-mio"));
    if !arguments.contains(&"--state-dir") {
        command.arg("--in-memory");
    }
    command.args(arguments).env_clear();
    command
}

fn output(arguments: &[&str]) -> Output {
    program(arguments).output().expect("the program starts")
}

/// A server process that is killed on drop.
struct Server {
    child: Child,
    address: String,
}

impl Server {
    fn start(arguments: &[&str]) -> Self {
        Self::spawn(program(&[&["--listen", "127.0.0.1:0"], arguments].concat()).stderr(Stdio::null()))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the program starts");
        let mut line = String::new();
        let stdout = child.stdout.as_mut().expect("stdout is piped");
        BufReader::new(stdout).read_line(&mut line).expect("a line on stdout");
        let address =
            line.strip_prefix("ticketing-mio: ready on ").expect("the ready line").trim_end().to_owned();
        Self { child, address }
    }

    fn client(&self, secret: &str) -> Client {
        let client =
            ClientBuilder::new().address(self.address.as_str()).secret(Secret::new(secret.as_bytes()));
        client.build().expect("a valid configuration")
    }

    /// Returns a connection that sent requests without reading replies, until backpressure stopped the server
    /// from reading.
    fn stalled_peer(&self) -> TcpStream {
        let mut peer = TcpStream::connect(&self.address).expect("connected");
        peer.write_all(&[b'A'; 43]).expect("written");
        peer.write_all(b"\n").expect("written");
        peer.set_write_timeout(Some(Duration::from_secs(2))).expect("TCP");
        let releases = b"R\0\0\0\0\0\0\0\x01k\n".repeat(1000);
        while peer.write_all(&releases).is_ok() {}
        peer
    }

    /// Sends a signal. After SIGSTOP, waits until the process has stopped.
    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.child.id()).expect("a pid"));
        kill(pid, signal).expect("signal sent");
        if signal == Signal::SIGSTOP {
            assert_eq!(waitpid(pid, Some(WaitPidFlag::WUNTRACED)), Ok(WaitStatus::Stopped(pid, signal)));
        }
    }

    /// Acquires `key` and returns its token.
    fn granted(&self, key: &str) -> Token {
        self.client("").acquire(key, OPTIONS).expect("granted").token()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(30), "{what}");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_new_state_directory_is_logged_with_its_absolute_path() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    let mut command = program(&["--listen", "127.0.0.1:0", "--state-dir", "state"]);
    let _server = Server::spawn(command.current_dir(&dir).stderr(fs::File::create(&log).expect("a file")));
    let state = fs::canonicalize(dir.path().join("state")).expect("created");
    let is_warning = |line: &str| {
        line.contains("created a new state directory") && line.contains(state.to_str().expect("UTF-8"))
    };
    eventually("the warning", || fs::read_to_string(&log).expect("readable").lines().any(is_warning));
}

#[test]
fn only_clients_with_the_secret_are_served() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("secret");
    fs::write(&file, format!("{SECRET}\n")).expect("a file");
    let server = Server::start(&["--secret-file", file.to_str().expect("UTF-8")]);
    let ticket = server.client(SECRET).acquire("k", OPTIONS).expect("granted");
    assert_eq!(ticket.release(), Ok(Released::Released));
    let unauthorized = server.client("another secret, as long");
    assert_eq!(unauthorized.acquire("k", OPTIONS).expect_err("rejected"), AcquireError::Auth);
}

/// A reloaded secret applies to new connections. An invalid one is ignored.
#[test]
fn sighup_reloads_the_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("secret");
    fs::write(&file, SECRET).expect("a file");
    let log = dir.path().join("log");
    let mut command = program(&["--listen", "127.0.0.1:0", "--secret-file", file.to_str().expect("UTF-8")]);
    let server = Server::spawn(command.stderr(fs::File::create(&log).expect("a file")));
    let old = server.client(SECRET);
    drop(old.acquire("k", OPTIONS).expect("granted"));
    let is_accepted = |secret: &str| server.client(secret).acquire("k", OPTIONS).is_ok();

    fs::write(&file, "short").expect("a file");
    server.signal(Signal::SIGHUP);
    eventually("the failed reload is logged", || {
        fs::read_to_string(&log).expect("a file").contains("16 bytes or more")
    });
    assert!(is_accepted(SECRET));
    fs::write(&file, "another secret, as long").expect("a file");
    server.signal(Signal::SIGHUP);
    eventually("the new secret is accepted", || is_accepted("another secret, as long"));
    assert!(!is_accepted(SECRET));
    drop(old.acquire("k", OPTIONS).expect("existing connections stay open"));
}

#[test]
fn a_changed_secret_is_reloaded_without_a_signal() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("secret");
    fs::write(&file, SECRET).expect("a file");
    let server = Server::start(&["--reload-on-change", "--secret-file", file.to_str().expect("UTF-8")]);
    fs::write(&file, "another secret, as long").expect("a file");
    eventually("the new secret is accepted", || {
        server.client("another secret, as long").acquire("k", OPTIONS).is_ok()
    });
}

/// N12, `TR-8`
#[test]
fn first_signal_shuts_down_gracefully_and_second_exits_immediately() {
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let mut server = Server::start(&[]);
        let client = server.client("");
        let ticket = client.acquire("k", OPTIONS).expect("granted");
        server.signal(signal);
        drop(ticket);
        assert_eq!(server.child.wait().expect("the process exits").code(), Some(0));
    }
    let mut server = Server::start(&[]);
    // A peer that does not read keeps the graceful shutdown busy for 5 s.
    let _peer = server.stalled_peer();
    server.signal(Signal::SIGTERM);
    eventually("the shutdown has begun", || TcpStream::connect(&server.address).is_err());
    server.signal(Signal::SIGTERM);
    assert_eq!(
        server.child.wait().expect("the process exits").code(),
        Some(128 + 15),
        "an interrupted shutdown must not exit with 0"
    );
}

/// `AD-6`: the 10 s write timeout must not count time during which the server itself was suspended.
#[test]
#[ignore = "suspends the server for 11 s"]
fn suspended_server_does_not_time_out_a_peer_that_kept_reading() {
    let server = Server::start(&[]);
    let mut peer = server.stalled_peer();
    server.signal(Signal::SIGSTOP);
    // Drain everything that the kernel has buffered for the peer.
    let mut buf = vec![0; 1 << 16];
    peer.set_read_timeout(Some(Duration::from_secs(11))).expect("TCP");
    while peer.read(&mut buf).is_ok() {}
    peer.set_read_timeout(Some(Duration::from_secs(30))).expect("TCP");
    server.signal(Signal::SIGCONT);
    for _ in 0..10 {
        assert_ne!(peer.read(&mut buf).expect("the server keeps sending"), 0);
    }
}

/// `FR-6` for the frame timeout, and `TR-8` for the shutdown.
#[test]
fn resumed_server_reads_pending_input_before_timeout_or_shutdown() {
    const RELEASE: &[u8] = b"R\0\0\0\0\0\0\0\x01k\n";
    const REPLY: &[u8] = b"N\0\0\0\0\0\0\0\x01k\n";
    let mut server = Server::start(&[]);
    let mut peer = TcpStream::connect(&server.address).expect("connected");
    peer.set_read_timeout(Some(Duration::from_secs(30))).expect("TCP");
    let mut challenge = [0; 51];
    peer.read_exact(&mut challenge).expect("the challenge");
    // The first reply proves that the server has also read the partial frame after it.
    peer.write_all(&[&[b'A'; 43], &b"\n"[..], RELEASE, &RELEASE[..3]].concat()).expect("written");
    let mut reply = [0; 11];
    peer.read_exact(&mut reply).expect("a response");
    server.signal(Signal::SIGSTOP);
    peer.write_all(&RELEASE[3..]).expect("the kernel buffers the write");
    thread::sleep(Duration::from_secs(6));
    server.signal(Signal::SIGCONT);
    peer.read_exact(&mut reply).expect("a response");
    assert_eq!(reply, REPLY);
    server.signal(Signal::SIGSTOP);
    peer.write_all(&RELEASE.repeat(1000)).expect("the kernel buffers the write");
    server.signal(Signal::SIGTERM);
    server.signal(Signal::SIGCONT);
    let mut rest = Vec::new();
    peer.read_to_end(&mut rest).expect("EOF");
    assert_eq!(rest, [&REPLY.repeat(1000)[..], b"Enot_active\n"].concat());
    drop(peer);
    assert_eq!(server.child.wait().expect("the process exits").code(), Some(0));
}

#[test]
fn startup_errors_have_specific_exit_codes() {
    let failed = |arguments: &[&str], code, word: &str| {
        let output = output(arguments);
        let stderr = String::from_utf8(output.stderr).expect("UTF-8");
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        let mut errors = stderr.lines().filter_map(|line| line.strip_prefix("ticketing-mio: "));
        assert!(errors.any(|error| error.contains(word)), "{stderr}");
        assert!(output.stdout.is_empty(), "no ready line is printed");
    };
    failed(&["--max-keys", "0"], 64, "--max-keys");
    failed(&["--listen", "0.0.0.0:0"], 64, "--allow-no-secret");
    failed(&["--secret-file", "/nonexistent"], 64, "/nonexistent");
    let server = Server::start(&[]);
    failed(&["--listen", &server.address], 71, &server.address);
    failed(&["--state-dir", "/dev/null"], 71, "/dev/null");
    for report in ["--check-config", "--help", "--version"] {
        let full = fs::File::options().write(true).open("/dev/full").expect("available on Linux");
        assert_eq!(
            program(&[report]).stdout(full).status().expect("the program starts").code(),
            Some(71),
            "{report}"
        );
    }
}

/// `FI-8`
#[test]
fn tokens_rise_across_restarts_with_a_state_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path().to_str().expect("UTF-8");
    let arguments = ["--state-dir", dir, "--first-token", "5", "--no-quarantine"];
    let first = Server::start(&arguments).granted("k");
    assert_eq!(first.value(), 5);
    let server = Server::start(&arguments);
    assert!(server.granted("k") > first);
    let second = output(&["--listen", "127.0.0.1:0", "--state-dir", dir]);
    assert_eq!(second.status.code(), Some(71), "one server at a time");
}

/// N07: stderr is closed, or full.
#[test]
fn server_keeps_serving_when_stderr_is_unwritable() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let mut closed = program(&["--listen", "127.0.0.1:0", "--log-level", "debug"]);
    let closed = Server::spawn(closed.stderr(writer));
    drop(reader);
    let full = fs::File::options().write(true).open("/dev/full").expect("available on Linux");
    let mut command = program(&["--listen", "127.0.0.1:0", "--log-level", "debug"]);
    let full = Server::spawn(command.stderr(full));
    for server in [closed, full] {
        for round in 0..100 {
            // Each connection produces log lines.
            drop(TcpStream::connect(&server.address).expect("connected"));
            if round % 10 == 0 {
                server.granted(&format!("k{round}"));
            }
        }
        server.granted("k");
    }
}

#[test]
fn help_version_and_check_config_succeed_without_warnings() {
    let good = |arguments: &[&str]| {
        let output = output(arguments);
        assert_eq!((output.status.code(), output.stderr), (Some(0), Vec::new()));
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    assert!(good(&["--help"]).contains("--state-dir DIR  [env: TICKETING_STATE_DIR]"));
    assert_eq!(good(&["--version"]), format!("ticketing-mio {}\n", env!("CARGO_PKG_VERSION")));
    // `/tmp` may be a tmpfs, which gets a warning.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    assert_eq!(
        good(&[
            "--check-config",
            "--max-connections=100",
            "--state-dir",
            dir.path().to_str().expect("UTF-8")
        ]),
        "ticketing-mio: the configuration is good\n"
    );
}

/// `WA-7`
#[test]
fn a_watcher_over_the_limit_is_refused() {
    let server = Server::start(&["--max-watchers", "1"]);
    let mut peer = TcpStream::connect(&server.address).expect("connected");
    peer.set_read_timeout(Some(Duration::from_secs(60))).expect("TCP");
    let mut replies = BufReader::new(peer.try_clone().expect("a socket"));
    replies.read_line(&mut String::new()).expect("the challenge");
    let query = |id: u64| [&b"O\0\x1c"[..], &id.to_be_bytes(), b"\0\xff\x01k", &[0; 16]].concat();
    peer.write_all(&[&[b'A'; 43][..], b" AF\n", &query(1), &query(2)].concat()).expect("written");
    let mut reply = [0; 11];
    replies.read_exact(&mut reply).expect("a reply");
    assert_eq!(&reply, b"B\0\x08\0\0\0\0\0\0\0\x02");
}

/// `CP-3`, `CP-4`
#[test]
fn confirmed_checkpoint_survives_a_kill() {
    let dir = tempfile::tempdir().expect("a directory");
    for number in 0..3_u64 {
        let server = Server::start(&["--no-quarantine", "--state-dir", dir.path().to_str().expect("UTF-8")]);
        let mut peer = TcpStream::connect(&server.address).expect("connected");
        peer.set_read_timeout(Some(Duration::from_secs(60))).expect("TCP");
        let mut replies = BufReader::new(peer.try_clone().expect("a socket"));
        replies.read_line(&mut String::new()).expect("the challenge");
        peer.write_all(&[&[b'A'; 43][..], b" AV\n"].concat()).expect("written");
        // Returns the first field after the reply's id: a token or a number.
        let mut call = |op: u8, fields: &[&[u8]]| {
            let body = [&[1; 8][..], &fields.concat()].concat();
            peer.write_all(&[&[op, 0, body.len() as u8][..], &body].concat()).expect("written");
            let mut head = [0; 3];
            replies.read_exact(&mut head).expect("a reply");
            let mut body = vec![0; head[2].into()];
            replies.read_exact(&mut body).expect("a reply");
            assert_eq!(head[0], op, "{body:?}");
            body[8..16].to_vec()
        };
        let token = call(b'A', &[&[0; 4], &[7; 16], &[0, 0, 0, 250, 250], b"\0\x01\x01k"]);
        for (sent, stored) in [(0, number), (number + 1, number + 1)] {
            let reply = call(b'V', &[&[7; 16], &token, &sent.to_be_bytes(), &[0; 8], b"\x01k"]);
            assert_eq!(reply, stored.to_be_bytes());
        }
    }
}

/// `FI-8`
#[test]
fn lock_is_granted_after_a_crash_only_when_the_old_lease_has_expired() {
    let dir = tempfile::tempdir().expect("a directory");
    let arguments = ["--state-dir", dir.path().to_str().expect("UTF-8")];
    let lease = Duration::from_secs(4);
    let options = OPTIONS.lease(lease).wait(Duration::from_secs(60));
    let mut server = Server::start(&arguments);
    let before = Instant::now();
    let ticket = server.client("").acquire("k", options).expect("granted");
    server.signal(Signal::SIGKILL);
    server.child.wait().expect("the process exits");
    let next = Server::start(&arguments).client("").acquire("k", options).expect("granted");
    assert!(before.elapsed() >= lease, "the lock was granted before the old lease expired");
    assert!(next.token() > ticket.token());
}

/// `AD-2`: a longer lease must be persisted, which needs a free descriptor.
#[test]
fn idle_clients_cannot_starve_the_state_directory_of_descriptors() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n 128; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_ticketing-mio")]);
    command.args(["--listen", "127.0.0.1:0", "--state-dir"]).arg(dir.path());
    let server = Server::spawn(command.stderr(Stdio::null()));
    let client = server.client("");
    let _short = client.acquire("short", OPTIONS).expect("granted");
    let connect = |_| {
        let mut stream = TcpStream::connect(&server.address).expect("connected");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("TCP");
        let is_admitted = stream.read(&mut [0]).expect("a challenge or EOF") > 0;
        is_admitted.then_some(stream)
    };
    let idle: Vec<_> = (0..128).filter_map(connect).collect();
    assert!(idle.len() < 128, "excess connections are closed");
    drop(client.acquire("long", OPTIONS.lease(Duration::from_secs(200))).expect("granted"));
}

#[test]
fn named_secrets_are_scoped_and_reloaded() {
    let (old, new) = ("the-old-secret-of-a", "the-new-secret-of-a");
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, format!("a {old} a/")).expect("written");
    let server = Server::start(&["--credentials-file", file.path().to_str().expect("UTF-8")]);
    let may_lock = |secret, key| {
        server.client(secret).acquire(key, OPTIONS).is_ok_and(|ticket| ticket.release().is_ok())
    };
    assert!(may_lock(old, "a/k") && !may_lock(old, "b/k") && !may_lock("", "a/k"));

    fs::write(&file, format!("a {old} a/\na {new} a/")).expect("written");
    server.signal(Signal::SIGHUP);
    eventually("the new secret works", || may_lock(new, "a/k"));
    assert!(may_lock(old, "a/k"));
    let client = server.client(new);
    let ticket = client.acquire("a/job", OPTIONS).expect("granted");

    fs::write(&file, format!("a {new} a/")).expect("written");
    server.signal(Signal::SIGHUP);
    eventually("the old secret is rejected", || !may_lock(old, "a/k"));
    assert_eq!(ticket.release(), Ok(Released::Released));
}

#[test]
fn base_protocol_flag_disables_the_extension() {
    for (arguments, is_offered) in [(&[][..], true), (&["--base-protocol"], false)] {
        let (server, mut challenge) = (Server::start(arguments), String::new());
        let stream = TcpStream::connect(&server.address).expect("connected");
        BufReader::new(stream).read_line(&mut challenge).expect("a challenge");
        assert_eq!(challenge.contains("Tkt-Ext_"), is_offered);
    }
}

/// `FI-8`
#[test]
fn a_restored_backup_repeats_no_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let arguments = ["--state-dir", dir.path().to_str().expect("UTF-8"), "--no-quarantine"];
    drop(Server::start(&arguments));
    let backup = fs::read(dir.path().join("tokens")).expect("a state file");
    let last = Server::start(&arguments).granted("k");
    fs::write(dir.path().join("tokens"), backup).expect("restored");
    assert!(Server::start(&arguments).granted("k") > last);
}

#[test]
fn a_shutdown_that_cannot_save_its_holds_fails() {
    let (dir, log) =
        (tempfile::tempdir().expect("a directory"), tempfile::NamedTempFile::new().expect("a file"));
    let mut command =
        program(&["--listen", "127.0.0.1:0", "--state-dir", dir.path().to_str().expect("UTF-8")]);
    let mut server = Server::spawn(command.stderr(log.reopen().expect("a file")));
    let holds = dir.path().join("holds");
    fs::create_dir(&holds).expect("an obstacle");
    server.signal(Signal::SIGTERM);
    assert_eq!(server.child.wait().expect("the process exits").code(), Some(71));
    assert!(fs::read_to_string(log).expect("a log").contains(holds.to_str().expect("UTF-8")));
}

#[test]
fn empty_and_mistyped_settings_are_reported() {
    for (variable, value, code, message) in [
        ("TICKETING_STATE_DIR", "", 64, "TICKETING_STATE_DIR: the path is empty"),
        ("TICKETING_STATEDIR", "state", 0, "did you mean TICKETING_STATE_DIR?"),
        ("TICKETING_CLUSTER", "cluster.toml", 0, "unknown environment variable TICKETING_CLUSTER"),
    ] {
        let output = program(&["--check-config"]).env(variable, value).output().expect("the program starts");
        let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
        assert!(output.status.code() == Some(code) && has_message, "{output:?}");
    }
}

#[test]
fn a_closed_pipe_is_no_error() {
    for flag in ["-h", "--help", "--version", "--check-config"] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        assert!(
            program(&[flag]).stdout(writer).output().expect("the program starts").status.success(),
            "{flag}"
        );
    }
}
