//! `ticketing serve`: configuration, startup and shutdown.

#[cfg(target_os = "linux")]
mod cgroups;
mod check_config;
mod descriptors;
mod host;
mod refusals;
mod safe_defaults;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::port::Port;

use crate::cluster::Cluster;
use crate::support::{
    Evidence, Server, TEST_TIMEOUT, Wire, eventually, in_memory_by_default, pid, quiet_serve, stderr, stdout,
    stop, ticketing,
};

/// Returns the files of a one-node cluster that has not been started.
pub(crate) fn single_node() -> Cluster {
    let cluster = Cluster::empty(1);
    // With the default election timeout, a single node bootstraps in 2 s.
    let file = cluster.evidence.read("cluster.toml");
    let lines: Vec<_> = file.lines().filter(|line| !line.starts_with("election-timeout")).collect();
    cluster.evidence.write("cluster.toml", lines.join("\n"));
    cluster
}

fn serve(arguments: &[&str]) -> Output {
    in_memory_by_default(ticketing("serve").args(arguments)).output().expect("the program starts")
}

#[test]
fn the_ready_line_lists_the_listening_addresses() {
    let server = Server::with(&["--listen", "127.0.0.2:0"]);
    assert_eq!(server.addresses.len(), 2);
    for address in &server.addresses {
        assert_ne!(address.port(), 0, "{}", server.ready_line);
        let mut client = Wire::connect(&address.to_string(), b"");
        client.acquire(0, 1, 1, &format!("k{}", address.port()));
        assert_eq!(client.acquired(&format!("k{}", address.port())).0, b'A');
    }
}

#[test]
#[ignore = "needs IPv6"]
fn ipv4_and_ipv6_can_share_a_port() {
    let reserved = Port::reserve();
    let port = reserved.address().port();
    let wildcards = format!("[::]:{port},0.0.0.0:{port}");
    let server = Server::at(&wildcards, &["--allow-no-secret"]);
    for address in [format!("127.0.0.1:{port}"), format!("[::1]:{port}"), format!("localhost:{port}")] {
        Wire::connect(&address, b"");
    }
    assert_eq!(server.addresses.len(), 2);
}

#[test]
fn sigterm_and_sigint_shut_down_gracefully() {
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let mut server = Server::start();
        let address = server.address();
        let mut quiet: Vec<Wire> = (0..100).map(|_| Wire::connect(&address, b"")).collect();
        let mut holder = Wire::connect(&address, b"");
        holder.acquire(0, 60, 1, "k");
        assert_eq!(holder.acquired("k").0, b'A');
        let mut waiting: Vec<Wire> = (1..=10)
            .map(|owner| {
                let mut waiter = Wire::connect(&address, b"");
                waiter.acquire(60, 60, owner, "k");
                // The sentinel's reply comes first, so the acquire is queued.
                waiter.release(1, "s");
                assert_eq!(waiter.released("s"), b'N');
                waiter
            })
            .collect();
        let mut half = Wire::connect(&address, b"");
        half.release(1, "s");
        assert_eq!(half.released("s"), b'N');
        let mut silent = Wire::silent(&address);
        silent.peer.challenge();
        // Ensure that all idle connections have completed the handshake.
        for wire in &mut quiet {
            wire.release(1, "s");
            assert_eq!(wire.released("s"), b'N');
        }
        half.peer.send(b"A\x00\x05");
        let start = Instant::now();
        server.signal(signal);
        eventually("it accepts no more", || TcpStream::connect(&address).is_err());
        for wire in waiting.iter_mut().chain(&mut quiet) {
            assert_eq!(wire.final_error().as_deref(), Some("not_active"));
        }
        assert_eq!(silent.final_error(), None);
        assert_eq!(half.final_error().as_deref(), Some("not_active"));
        drop((quiet, waiting, half, silent, holder));
        let status = server.child.wait().expect("it ends");
        assert_eq!(status.code(), Some(0), "{signal}");
        // Shutdown does not wait for the waits and leases to expire.
        assert!(start.elapsed() < TEST_TIMEOUT);
    }
}

#[test]
fn a_second_signal_exits_immediately() {
    let mut server = Server::start();
    // This client does not read, so a graceful shutdown would spend 5 s flushing its replies.
    let mut stalled = Wire::connect(&server.address(), b"");
    stalled.fill_send_buffer();
    server.signal(Signal::SIGTERM);
    eventually("the shutdown has begun", || TcpStream::connect(server.addresses[0]).is_err());
    server.signal(Signal::SIGTERM);
    assert_eq!(
        server.child.wait().expect("it ends").code(),
        Some(128 + 15),
        "0 would mean a graceful shutdown"
    );
}

/// Time during which the server is suspended does not count towards a peer's 10 s write stall limit (`AD-6`).
#[test]
#[ignore = "suspends the server for 11 s"]
fn a_suspended_server_does_not_time_out_peers_that_kept_reading() {
    let server = Server::start();
    let mut stalled = Wire::connect(&server.address(), b"");
    stalled.fill_send_buffer();
    stop(pid(&server.child));
    let stream = &mut stalled.peer.stream;
    // Drain the kernel's socket buffers.
    let mut space = vec![0; 1 << 16];
    stream.set_read_timeout(Some(Duration::from_secs(11))).expect("TCP");
    while stream.read(&mut space).is_ok() {}
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
    server.signal(Signal::SIGCONT);
    for _ in 0..10 {
        assert_ne!(stream.read(&mut space).expect("the server keeps sending"), 0);
    }
}

/// Covers `FR-6` and `TR-7`, and `TR-8` for the shutdown signal.
#[test]
#[ignore = "suspends the server for 11 s"]
fn a_resumed_server_reads_pending_input_before_timeouts_and_shutdown() {
    let mut server = Server::start();
    let mut framing = Wire::connect(&server.address(), b"");
    framing.acquire(0, 60, 1, "k");
    let token = framing.acquired("k").1.expect("it is free").to_be_bytes();
    // The reply to the first request shows that the partial frame after it was read too.
    framing.peer.send(&[b"R\0\0\0\0\0\0\0\x01s\nR", &token[..2]].concat());
    assert_eq!(framing.released("s"), b'N');
    let mut unauthenticated = Wire::silent(&server.address());
    // The challenge shows that the server has accepted the connection.
    unauthenticated.peer.challenge();
    stop(pid(&server.child));
    framing.peer.send(&[&token[2..], b"k\n"].concat());
    unauthenticated.peer.send(&[b'A'; 43]);
    unauthenticated.peer.send(b"\n");
    thread::sleep(Duration::from_secs(11));
    server.signal(Signal::SIGCONT);
    assert_eq!(framing.released("k"), b'R');
    unauthenticated.release(1, "s");
    assert_eq!(unauthenticated.released("s"), b'N');
    stop(pid(&server.child));
    unauthenticated.release(1, "s");
    server.signal(Signal::SIGTERM);
    server.signal(Signal::SIGCONT);
    assert_eq!(unauthenticated.released("s"), b'N');
    assert_eq!(unauthenticated.final_error().as_deref(), Some("not_active"));
    drop((framing, unauthenticated));
    assert_eq!(server.child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn an_address_in_use_is_an_error_that_names_it() {
    let server = Server::start();
    let output = serve(&["--listen", &server.address()]);
    assert_eq!(output.status.code(), Some(71));
    assert!(stderr(&output).contains(&server.address()), "{}", stderr(&output));
    assert_eq!(stdout(&output), "", "it was never ready");
}

#[test]
fn a_killed_server_restarts_immediately_on_the_same_port() {
    let port = Port::reserve();
    let address = port.address().to_string();
    let mut server = Server::at(&address, &[]);
    // The server closes these connections first, which leaves its sockets in TIME_WAIT.
    for _ in 0..50 {
        let mut wire = Wire::connect(&address, b"");
        wire.peer.send(b"?");
        assert_eq!(wire.final_error().as_deref(), Some("bad_op"));
    }
    let mut open = Wire::connect(&address, b"");
    server.signal(Signal::SIGKILL);
    server.child.wait().expect("it ends");
    let again = Server::at(&address, &[]);
    assert_eq!(again.address(), address);
    let mut end = Vec::new();
    // The old connection ends with either a reset or EOF.
    let _ = open.peer.stream.read_to_end(&mut end);
    assert_eq!(
        serve(&["--listen", &address]).status.code(),
        Some(71),
        "and a second one does not share the port"
    );
}

#[test]
fn a_non_loopback_address_requires_a_secret_or_an_opt_out() {
    for address in ["0.0.0.0:0", "[::]:0"] {
        let output = serve(&["--listen", address]);
        assert_eq!(output.status.code(), Some(64));
        assert!(stderr(&output).contains("--allow-no-secret"), "{}", stderr(&output));
        assert_eq!(
            serve(&["--listen", address, "--allow-no-secret", "--check-config"]).status.code(),
            Some(0)
        );
    }
    let evidence = Evidence::new();
    let secret = evidence.write("secret", "sixteen bytes or more");
    assert_eq!(
        serve(&["--listen", "0.0.0.0:0", "--secret-file", &secret, "--check-config"]).status.code(),
        Some(0)
    );
}

#[test]
fn an_empty_short_or_oversized_secret_is_rejected() {
    let evidence = Evidence::new();
    for (name, content) in [
        ("empty", &b""[..]),
        ("lf", b"\n"),
        ("crlf", b"\r\n"),
        ("short", b"fifteen bytes..\r\n"),
        ("huge", &[b'x'; 5000]),
    ] {
        let file = evidence.write(name, content);
        assert_eq!(serve(&["--secret-file", &file]).status.code(), Some(64), "{name}");
    }
    assert_eq!(serve(&["--secret-file", "/nonexistent"]).status.code(), Some(64));
    let with = |name: &str, value: &str| {
        ticketing("serve").arg("--in-memory").env(name, value).output().expect("it starts")
    };
    for (name, value) in
        [("TICKETING_SECRET", ""), ("TICKETING_SECRET_FILE", ""), ("TICKETING_SECRET", "short")]
    {
        assert_eq!(with(name, value).status.code(), Some(64), "{name}={value}");
    }
    // A secret is arbitrary bytes. Both client and server strip one trailing LF or CRLF.
    let raw = evidence.write("raw", b"\xff\xfe not UTF-8 at all\r\n");
    let server = Server::with(&["--secret-file", &raw]);
    let same = evidence.write("same", b"\xff\xfe not UTF-8 at all");
    assert_eq!(server.run_to_end(&["--secret-file", &same, "k", "--", "true"]).status.code(), Some(0));
    let mut wire = Wire::connect(&server.address(), b"\xff\xfe not UTF-8 at all");
    wire.acquire(0, 1, 1, "raw");
    assert_eq!(wire.acquired("raw").0, b'A');
}

#[test]
fn without_a_secret_any_well_formed_response_passes() {
    let server = Server::start();
    let mut wire = Wire::connect(&server.address(), b"whatever");
    wire.acquire(0, 1, 1, "k");
    assert_eq!(wire.acquired("k").0, b'A');
}

#[test]
fn precedence_is_flag_then_environment_then_file_then_default() {
    let evidence = Evidence::new();
    let config =
        |listen: &str| evidence.write("config.toml", format!("listen = [\"{listen}\"]\nmax-keys = 5\n"));
    let start = |file: &str, variable: Option<&str>, flag: Option<&str>| {
        let mut command = quiet_serve();
        command.args(["--in-memory", "--config", file]);
        if let Some(variable) = variable {
            command.env("TICKETING_LISTEN", variable);
        }
        if let Some(flag) = flag {
            command.args(["--listen", flag]);
        }
        Server::spawn(command).addresses[0].ip().to_string()
    };
    let file = config("127.0.0.2:0");
    assert_eq!(start(&file, None, None), "127.0.0.2");
    assert_eq!(start(&file, Some("127.0.0.3:0"), None), "127.0.0.3");
    assert_eq!(start(&file, Some("127.0.0.3:0"), Some("127.0.0.4:0")), "127.0.0.4");

    // Limits follow the same precedence. With a limit of 1, a second key is rejected.
    let denied = |variable: Option<&str>, flag: &[&str]| {
        let file = evidence.write("limits.toml", "listen = [\"127.0.0.1:0\"]\nmax-keys = 1\n");
        let mut command = quiet_serve();
        command.args(["--in-memory", "--config", &file]).args(flag);
        if let Some(variable) = variable {
            command.env("TICKETING_MAX_KEYS", variable);
        }
        let server = Server::spawn(command);
        let mut wire = Wire::connect(&server.address(), b"");
        wire.acquire(0, 60, 1, "a");
        assert_eq!(wire.acquired("a").0, b'A');
        wire.acquire(0, 5, 2, "b");
        wire.acquired("b").0 == b'B'
    };
    assert!(denied(None, &[]));
    assert!(!denied(Some("10"), &[]));
    assert!(denied(Some("10"), &["--max-keys", "1"]));
}

#[test]
fn a_path_in_the_file_is_relative_to_the_file() {
    let evidence = Evidence::new();
    evidence.write("secret", "sixteen bytes or more");
    let config = evidence
        .write("config.toml", "listen = \"127.0.0.1:0\"\nsecret-file = \"secret\"\nstate-dir = \"state\"\n");
    let mut command = quiet_serve();
    command.args(["--config", &config]).current_dir("/");
    let server = Server::spawn(command);
    assert!(evidence.path("state").is_dir());
    Wire::connect(&server.address(), b"sixteen bytes or more").release(1, "k");
    // A path in a flag is relative to the working directory.
    let output = ticketing("serve")
        .args(["--config", &config, "--check-config", "--secret-file", "secret"])
        .current_dir("/")
        .output()
        .expect("it starts");
    assert_eq!(output.status.code(), Some(64), "{}", stderr(&output));
}

#[test]
fn an_unknown_key_or_a_bad_value_is_an_error_that_names_it() {
    let evidence = Evidence::new();
    let error = |text: &str| {
        let file = evidence.write("config.toml", text);
        let output = serve(&["--config", &file, "--check-config"]);
        assert_eq!(output.status.code(), Some(64), "{text}");
        stderr(&output)
    };
    assert!(error("max-kyes = 5").contains("max-kyes"));
    let zero = error("max-waiters = 0");
    assert!(zero.contains("max-waiters") && zero.contains("from 1 to"), "{zero}");
    assert!(error("listen = 5").contains("listen"));
    assert!(error("not toml").contains("config.toml"));
    assert_eq!(serve(&["--config", "/nonexistent"]).status.code(), Some(64));

    let flag = serve(&["--max-keys", "0"]);
    assert_eq!(flag.status.code(), Some(64));
    assert!(stderr(&flag).contains("--max-keys") && stderr(&flag).contains("from 1 to"), "{}", stderr(&flag));
    let variable = ticketing("serve").env("TICKETING_MAX_KEYS", "many").output().expect("it starts");
    assert_eq!(variable.status.code(), Some(64));
    assert!(stderr(&variable).contains("many"), "{}", stderr(&variable));
}

#[test]
fn check_config_checks_and_does_not_serve() {
    let evidence = Evidence::new();
    let server = Server::start();
    let state = evidence.text("state");
    // The check passes while the address is in use, and does not create the state directory.
    let output = serve(&["--listen", &server.address(), "--state-dir", &state, "--check-config"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert!(!evidence.path("state").exists());
    // The check validates the state directory's contents, and that the directory can be created.
    let used_up = evidence.path("used up");
    fs::create_dir(&used_up).expect("made");
    fs::write(used_up.join("tokens"), format!("tokens up to {}\n", u64::MAX)).expect("written");
    let missing = evidence.text("missing/state");
    for (dir, code, why) in [(evidence.text("used up"), 64, "exhausted"), (missing, 71, "cannot be created")]
    {
        for check in [&["--check-config"][..], &[]] {
            let listen = ["--listen", "127.0.0.1:0", "--state-dir", &dir];
            let output = serve(&[&listen, check].concat());
            assert_eq!(output.status.code(), Some(code), "{dir} {check:?}");
            assert!(stderr(&output).contains(why), "{}", stderr(&output));
        }
    }
    let variable = ticketing("serve")
        .arg("--in-memory")
        .env("TICKETING_CHECK_CONFIG", "true")
        .output()
        .expect("it starts");
    assert_eq!(variable.status.code(), Some(0));
}

#[test]
fn a_blocked_closed_or_full_log_does_not_affect_serving() {
    let outage = |configure: &dyn Fn(&mut Command)| {
        let mut command = ticketing("serve");
        command.args(["--listen", "127.0.0.1:0", "--log-level", "trace"]);
        configure(&mut command);
        let server = Server::spawn(command);
        serves_a_hundred(&server);
    };
    outage(&|command| _ = command.stderr(fs::File::options().write(true).open("/dev/full").expect("Linux")));
    outage(&|command| _ = command.stderr(Stdio::null()).env("TICKETING_LOG_FORMAT", "json"));

    // A reader that closes the pipe after one line.
    let mut command = ticketing("serve");
    command.args(["--listen", "127.0.0.1:0", "--log-level", "trace"]).stderr(Stdio::piped());
    let mut server = Server::spawn(command);
    let mut line = String::new();
    let reader = server.child.stderr.take().expect("a pipe");
    BufReader::new(reader).read_line(&mut line).expect("a line");
    serves_a_hundred(&server);

    // A reader that never reads, so that the pipe fills up.
    let mut command = ticketing("serve");
    command.args(["--listen", "127.0.0.1:0", "--log-level", "trace"]).stderr(Stdio::piped());
    let server = Server::spawn(command);
    for _ in 0..1500 {
        let mut wire = Wire::connect(&server.address(), b"");
        wire.peer.send(b"?");
        assert_eq!(wire.final_error().as_deref(), Some("bad_op"));
    }
    serves_a_hundred(&server);
}

fn serves_a_hundred(server: &Server) {
    let mut wire = Wire::connect(&server.address(), b"");
    for owner in 1..=100 {
        wire.acquire(0, 1, owner, &format!("{owner:03}"));
        assert_eq!(wire.acquired(&format!("{owner:03}")).0, b'A');
    }
}

#[test]
fn the_open_file_limit_is_raised_for_max_connections() {
    // The server raises the soft open file limit, which is often only 1024.
    let limited = format!(
        "ulimit -Sn 64; exec '{}' serve --in-memory --listen 127.0.0.1:0 --max-connections 400",
        env!("CARGO_BIN_EXE_ticketing")
    );
    let mut command = Command::new("sh");
    command.args(["-c", &limited]).stderr(Stdio::null());
    let server = Server::spawn(command);
    let mut all: Vec<Wire> = (0..300).map(|_| Wire::connect(&server.address(), b"")).collect();
    for wire in &mut all {
        wire.release(1, "s");
        assert_eq!(wire.released("s"), b'N');
    }
}

#[test]
fn one_connection_too_many_is_closed() {
    let server = Server::with(&["--max-connections", "2"]);
    let _open = [Wire::connect(&server.address(), b""), Wire::connect(&server.address(), b"")];
    assert_eq!(Wire::silent(&server.address()).final_error(), None);
    let job = ticketing("run")
        .args(["--server", &server.address(), "--wait=3", "k", "--", "true"])
        .output()
        .expect("it runs");
    assert!(String::from_utf8_lossy(&job.stderr).contains("before its challenge"), "{job:?}");
}

#[test]
fn json_logs_are_one_object_a_line() {
    let evidence = Evidence::new();
    let log = fs::File::create(evidence.path("log")).expect("made");
    let mut command = ticketing("serve");
    command.args(["--listen", "127.0.0.1:0", "--log-format", "json"]).stderr(log);
    let mut server = Server::spawn(command);
    eventually("some lines", || evidence.read("log").lines().count() >= 2);
    server.signal(Signal::SIGTERM);
    assert_eq!(server.child.wait().expect("it ends").code(), Some(0));
    for line in evidence.read("log").lines() {
        assert!(line.starts_with("{\"time\":\"") && line.ends_with('}'), "{line}");
    }
}

#[test]
fn a_port_used_by_another_program_is_an_error() {
    let foreign = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address: SocketAddr = foreign.local_addr().expect("an address");
    assert_eq!(serve(&["--listen", &address.to_string()]).status.code(), Some(71));
}
