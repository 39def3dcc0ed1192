//! `acquire`, `renew`, `release` and `run --hold-at-least`, as scripts use them.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ticketing_testkit::port::Port;

use crate::cluster::Cluster;
use crate::support::{Evidence, Running, Server, Wire, eventually, stderr, stdout, ticketing};

fn acquire(server: &Server, arguments: &[&str]) -> Output {
    let mut command = ticketing("acquire");
    command.args(["--server", &server.address()]).args(arguments).output().expect("the program starts")
}

fn release(address: &str, input: &str, arguments: &[&str]) -> Output {
    with_input("release", address, input, arguments)
}

fn with_input(subcommand: &str, address: &str, input: &str, arguments: &[&str]) -> Output {
    let mut command = ticketing(subcommand);
    command.args(["--server", address]).args(arguments).stdin(Stdio::piped());
    let mut child =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program starts");
    // The write fails if the command exits without reading stdin.
    drop(child.stdin.take().expect("a pipe").write_all(input.as_bytes()));
    child.wait_with_output().expect("it ends")
}

#[test]
fn an_acquired_lock_stays_held_until_released_with_its_token() {
    let server = Server::start();
    let held = acquire(&server, &["k"]);
    assert_eq!(held.status.code(), Some(0), "{}", stderr(&held));
    let line = stdout(&held);
    let (token, left) = line.trim_end().split_once(' ').expect("two words");
    assert!(token.parse::<u64>().is_ok() && left.parse::<f64>().is_ok_and(|left| left > 200.0), "{line}");

    let other = acquire(&server, &["-n", "k"]);
    assert_eq!((other.status.code(), stdout(&other).as_str()), (Some(75), ""));
    assert_eq!(release(&server.address(), "1", &["k"]).status.code(), Some(80), "somebody else's token");
    assert_eq!(release(&server.address(), &line, &["k"]).status.code(), Some(0));
    let again = release(&server.address(), &line, &["k"]);
    assert_eq!(again.status.code(), Some(80));
    assert!(stderr(&again).contains("k: this token does not hold the lock"), "{}", stderr(&again));

    let evidence = Evidence::new();
    let file = evidence.write("lock", stdout(&acquire(&server, &["k"])));
    assert_eq!(release(&server.address(), "", &["--token-file", &file, "k"]).status.code(), Some(0));
}

#[test]
fn shell_output_sets_variables_or_fails_the_eval() {
    let server = Server::start();
    let program = env!("CARGO_BIN_EXE_ticketing");
    let script = format!(
        "lock=$('{program}' acquire --shell \"$1\") || exit 9
         eval \"$lock\"
         env | grep -q '^TICKETING_VALID_UNTIL=[0-9]*$' || exit 8
         eval \"$('{program}' acquire --shell -n \"$1\")\"
         echo \"$? $TICKETING_KEY\"
         echo \"$TICKETING_FENCE\" | '{program}' release \"$1\""
    );
    let key = "it's-$HOME-`id`-\"\\";
    let mut command = Command::new("sh");
    let output = command
        .args(["-c", &script, "sh", key])
        .env("TICKETING_SERVERS", server.address())
        .output()
        .expect("there is a shell");
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    assert_eq!(stdout(&output), format!("75 {key}\n"));
}

#[test]
fn json_output_describes_the_lock() {
    let server = Server::start();
    let output = acquire(&server, &["--json", "--lease", "20", "a\"b"]);
    let lock: serde_json::Value = serde_json::from_str(&stdout(&output)).expect("JSON");
    assert_eq!(lock["key"], "a\"b");
    assert!(lock["token"].is_u64() && lock["valid_until"].is_u64(), "{lock}");
    assert!(lock["lease_left"].as_f64().is_some_and(|left| left > 0.0 && left < 20.0), "{lock}");
}

#[test]
fn the_lock_is_released_if_the_token_cannot_be_printed() {
    let server = Server::start();
    let full = File::options().write(true).open("/dev/full").expect("Linux");
    let mut command = ticketing("acquire");
    let output = command.args(["-s", &server.address(), "k"]).stdout(full).output().expect("it starts");
    assert_eq!(output.status.code(), Some(71));
    assert!(stderr(&output).contains("standard output"), "{}", stderr(&output));
    assert_eq!(acquire(&server, &["-n", "k"]).status.code(), Some(0));
}

#[test]
fn an_invalid_token_is_rejected_without_being_echoed() {
    let server = Server::start();
    for input in ["", "0\n", "a-secret by mistake"] {
        let output = release(&server.address(), input, &["k"]);
        assert_eq!(output.status.code(), Some(64), "{input}");
        let text = stderr(&output);
        assert!(text.contains("does not begin with a token") && !text.contains("a-secret"), "{text}");
    }
}

#[test]
fn a_release_says_why_no_server_has_confirmed_it() {
    let evidence = Evidence::new();
    let secret = evidence.write("secret", "the right secret, 16+\n");
    let server = Server::with(&["--secret-file", &secret]);
    let closed = Port::reserve();
    let unreached = std::thread::spawn(move || release(&closed.address().to_string(), "7", &["k"]));
    let refused = release(&server.address(), "7", &["k"]);
    assert_eq!(refused.status.code(), Some(77), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("requires a secret"), "{}", stderr(&refused));
    let unreached = unreached.join().expect("no panic");
    assert_eq!(unreached.status.code(), Some(69), "{}", stderr(&unreached));
    assert!(stderr(&unreached).contains("refused"), "{}", stderr(&unreached));
}

fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    (listener, address)
}

#[test]
fn a_short_job_keeps_its_lock_for_the_minimum_hold() {
    let (listener, address) = listen();
    let mut command = ticketing("run");
    command.args(["--server", &address, "--hold-at-least", "1.5", "k", "--", "sh", "-c", "exit 3"]);
    let mut run = Running::spawn(command);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    let granted = Instant::now();
    server.grant_k(7, owner);
    assert_eq!(server.confirm_release_of_k(), 7);
    assert!(granted.elapsed() >= Duration::from_millis(1500), "{:?}", granted.elapsed());
    assert_eq!(run.code(), Some(3));
}

#[test]
fn a_signal_ends_the_minimum_hold() {
    let server = Server::start();
    let evidence = Evidence::new();
    let log = File::create(evidence.path("log")).expect("made");
    let mut command = server.run(&["-v", "--hold-at-least", "200", "k", "--", "true"]);
    command.stderr(log);
    let mut run = Running::spawn(command);
    eventually("the command's end", || evidence.read("log").contains("holding the lock for another "));
    run.signal(Signal::SIGTERM);
    assert_eq!(run.code(), Some(0));
    assert!(evidence.read("log").ends_with("k: released\n"), "{}", evidence.read("log"));

    // A signal that terminates the command also skips the minimum hold.
    let begin = format!("echo > {}; exec sleep 100", evidence.text("begun"));
    let mut run = Running::spawn(server.run(&["--hold-at-least", "200", "k", "--", "sh", "-c", &begin]));
    eventually("the command", || evidence.path("begun").exists());
    run.signal(Signal::SIGTERM);
    assert_eq!(run.code(), Some(143));

    let output = server.run_to_end(&["--lease", "20", "--hold-at-least", "20", "k", "--", "true"]);
    assert_eq!(output.status.code(), Some(64));
    let text = stderr(&output);
    assert!(text.contains("--hold-at-least is 20 s; the maximum for a lease of 20 s is 19.98 s"), "{text}");
}

/// The client counts the wait against the lease, but the server does not. A release would therefore end the
/// hold too early.
#[test]
fn a_minimum_hold_beyond_the_local_lease_is_left_to_expire() {
    let (listener, address) = listen();
    let mut command = ticketing("run");
    command.args([
        "--server",
        &address,
        "-w",
        "20",
        "--lease",
        "6",
        "--budget",
        "0.5",
        "--hold-at-least",
        "5.9",
    ]);
    command.args(["k", "--", "true"]);
    let mut run = Running::spawn(command);
    let (mut server, owner) = Wire::accept_acquire_of_k(&listener);
    // Delay the grant.
    std::thread::sleep(Duration::from_millis(500));
    server.grant_k(7, owner);
    assert_eq!(run.code(), Some(0));
    assert_eq!(server.peer.request(), None, "no release");
}

#[test]
fn renew_and_release_read_every_format_that_acquire_prints() {
    let server = Server::start();
    let renew = |input: &str| with_input("renew", &server.address(), input, &["--lease", "2m", "l"]);
    for format in ["-q", "--json", "--shell"] {
        let lock = stdout(&acquire(&server, &["--renewable", format, "-w", "1h", "k", "--key", "l"]));
        let renewed = renew(&format!("\u{feff}{}\r\n", lock.trim_end()));
        let line = stdout(&renewed);
        let (token, left) = line.trim_end().split_once(' ').unwrap_or_else(|| panic!("{renewed:?}"));
        assert!(lock.contains(token) && left.parse::<f64>().is_ok_and(|left| left > 100.0), "{line}");
        assert_eq!(release(&server.address(), &lock, &["k"]).status.code(), Some(0));
        assert_eq!(renew(&lock).status.code(), Some(80));
    }
    let output = renew(&stdout(&acquire(&server, &["l"])));
    assert!(output.status.code() == Some(64) && stderr(&output).contains("--renewable"), "{output:?}");
}

#[test]
fn a_misplaced_or_endless_token_is_explained() {
    let server = Server::start();
    for subcommand in ["release", "renew"] {
        for (argument, why) in [("12345", "on standard input"), ("--token-file=/dev/zero", "larger than")] {
            let output = with_input(subcommand, &server.address(), "", &["k", argument]);
            assert_eq!(output.status.code(), Some(64));
            assert!(stderr(&output).contains(why) && !stderr(&output).contains("12345"), "{output:?}");
        }
    }
}

#[test]
#[ignore = "slow: waits for the release timeout"]
fn release_is_forwarded_or_names_an_unlisted_leader() {
    let cluster = Cluster::start();
    let leader = cluster.leader() + 1;
    let follower = cluster.address(leader % 3 + 1);
    assert_eq!(release(&follower, "7", &["k"]).status.code(), Some(80));
    let output = release(&follower, "7", &["--base-protocol", "k"]);
    assert_eq!(output.status.code(), Some(76));
    assert!(stderr(&output).contains(&format!("leader {}", cluster.address(leader))), "{output:?}");
}
