//! `ticketing ping`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Output;
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use ticketing_testkit::port::Port;

use crate::support::{Evidence, Running, Server, stderr, stdout, ticketing};

fn ping(arguments: &[&str]) -> Output {
    ticketing("ping").args(arguments).output().expect("the program starts")
}

/// Starts a fake server that passes its first connection to `serve`.
fn fake(serve: impl FnOnce(&mut std::net::TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a peer");
        serve(&mut stream);
    });
    address
}

/// Sends the challenge and reads the response and an acquire with a key of 31 bytes.
fn until_acquire(stream: &mut std::net::TcpStream) -> [u8; 8] {
    send_challenge(stream);
    take_acquire(stream)
}

fn send_challenge(stream: &mut std::net::TcpStream) {
    stream.write_all(format!("sha256 {}\n", "n".repeat(43)).as_bytes()).expect("sent");
}

fn take_acquire(stream: &mut std::net::TcpStream) -> [u8; 8] {
    let mut bytes = [0; 44 + 11 + 31 + 1];
    stream.read_exact(&mut bytes).expect("a response and an acquire");
    bytes[44 + 3..44 + 11].try_into().expect("8 bytes")
}

#[test]
fn ping_prints_the_duration_of_each_step() {
    let server = Server::start();
    let output = ping(&["--server", &server.address()]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let line = stdout(&output);
    assert!(line.starts_with(&format!("{}: connect ", server.address())), "{line}");
    for step in ["authenticate ", "acquire ", "release "] {
        assert!(line.contains(step), "{line}");
    }
    assert!(line.ends_with(" ms\n"), "{line}");
    let line = stdout(&ping(&["--verbose", "--server", &server.address()]));
    assert!(line.ends_with(" ms, extended protocol\n"), "{line}");
    // One of several servers is down.
    let closed = Port::reserve();
    let output = ping(&["--server", &server.address(), "--server", &closed.address().to_string()]);
    assert_eq!(output.status.code(), Some(69));
    assert_eq!(stdout(&output).lines().count(), 1);
}

#[test]
fn a_line_that_cannot_be_written_is_an_error() {
    let server = Server::start();
    for arguments in [&["-s", &server.address()][..], &["--help"]] {
        let full = fs::File::options().write(true).open("/dev/full").expect("Linux");
        let output = ticketing("ping").args(arguments).stdout(full).output().expect("it starts");
        assert_eq!(output.status.code(), Some(71), "{arguments:?}");
        assert!(stderr(&output).contains("standard output"), "{}", stderr(&output));
    }
}

#[test]
fn the_exit_code_says_which_step_failed() {
    let code = |address: &str| ping(&["-t", "5", "--server", address]).status.code();
    // Connect.
    let closed = Port::reserve();
    assert_eq!(code(&closed.address().to_string()), Some(69));
    // The resolver rejects an empty label without sending a query.
    assert_eq!(code("no-such-host..invalid"), Some(69));
    // Authenticate: no challenge, a malformed challenge, EOF, and a rejected secret.
    assert_eq!(code(&fake(|stream| drop(stream.read(&mut [0])))), Some(77));
    assert_eq!(code(&fake(|stream| stream.write_all(b"220 mail.example.net\r\n").expect("sent"))), Some(77));
    assert_eq!(code(&fake(|_| ())), Some(77));
    let refusing = fake(|stream| {
        until_acquire(stream);
        stream.write_all(b"Eauth_failed\n").expect("sent");
    });
    assert_eq!(code(&refusing), Some(77));
    // Acquire: an inactive server, and a closed connection.
    let busy = fake(|stream| {
        until_acquire(stream);
        stream.write_all(b"Enot_active\n").expect("sent");
    });
    assert_eq!(code(&busy), Some(75));
    let cut = fake(|stream| _ = until_acquire(stream));
    assert_eq!(code(&cut), Some(75));
    // Usage.
    let unknown =
        ticketing("ping").arg("--no-such-flag").env("TICKETING_SERVERS", "a:1").output().expect("it starts");
    assert_eq!(unknown.status.code(), Some(64));
    assert!(stderr(&unknown).contains("Usage: ticketing ping [OPTIONS]\n"), "{}", stderr(&unknown));
    for wrong in ["0", "3601", "2h"] {
        let output = ping(&["--timeout", wrong]);
        assert_eq!(output.status.code(), Some(64), "{wrong}");
        let text = stderr(&output);
        assert!(text.contains(wrong) && text.contains("at most 3600 s"), "{text}");
    }
}

#[test]
fn a_follower_passes_only_if_the_leader_is_listed() {
    // Like a leader, this server does not say that it is standalone.
    let server = Server::with(&["--base-protocol"]);
    let follower = || {
        fake(|stream| {
            until_acquire(stream);
            stream.write_all(b"Mleader.example:5225\n").expect("sent");
        })
    };
    let both = ping(&["-s", &follower(), "-s", &server.address()]);
    assert_eq!(both.status.code(), Some(0), "{}", stderr(&both));
    assert!(stdout(&both).contains("follower (the leader is leader.example:5225)"), "{}", stdout(&both));
    let alone = ping(&["-s", &follower()]);
    assert_eq!(alone.status.code(), Some(75));
    assert!(stderr(&alone).contains("none of these servers is the leader"), "{}", stderr(&alone));
}

#[test]
fn a_reply_that_arrived_while_ping_was_stopped_is_used() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut command = ticketing("ping");
    let mut ping = Running::spawn_piped(command.args(["-t", "5", "-s", &address]));
    let (mut stream, _) = listener.accept().expect("a peer");
    ping.stop();
    send_challenge(&mut stream);
    thread::sleep(TIMEOUT);
    ping.signal(Signal::SIGCONT);
    take_acquire(&mut stream);
    stream.write_all(b"Enot_active\n").expect("sent");
    assert_eq!(ping.code(), Some(75));
    assert!(ping.stderr().contains("acquire failed"));
}

#[test]
fn the_secret_is_used() {
    let evidence = Evidence::new();
    let right = evidence.write("right", "the right secret, 16+\n");
    let server = Server::with(&["--secret-file", &right]);
    assert_eq!(ping(&["--server", &server.address(), "--secret-file", &right]).status.code(), Some(0));
    let none = ping(&["--server", &server.address()]);
    assert_eq!(none.status.code(), Some(77));
    let text = stderr(&none);
    assert!(text.contains("requires a secret") && text.contains("--secret-file"), "{text}");
    let open = fs::Permissions::from_mode(0o644);
    fs::set_permissions(&right, open).expect("it is ours");
    let text = stderr(&ping(&["--server", &server.address(), "--secret-file", &right]));
    assert!(text.contains("accessible to other users (mode 0644)"), "{text}");
    let run = server.run_to_end(&["-v", "--secret-file", &right, "k", "--", "true"]);
    assert!(stderr(&run).contains("accessible to other users (mode 0644)"), "{}", stderr(&run));
    let wrong = evidence.write("wrong", "the wrong secret, 16+\n");
    let wrong = ping(&["--server", &server.address(), "--secret-file", &wrong]);
    assert_eq!(wrong.status.code(), Some(77));
    assert!(stderr(&wrong).contains("rejected the secret"), "{}", stderr(&wrong));
}
