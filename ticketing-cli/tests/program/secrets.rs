//! Secrets never appear in process lists, logs or output (`A11`).

use std::fs;
use std::io::ErrorKind;
use std::process::Stdio;
use std::time::Instant;

use nix::sys::signal::Signal;

use crate::support::{
    Evidence, Running, Server, Wire, eventually, monitor_of, processes, stderr, stdout, ticketing,
};

const SECRET: &str = "a-secret-that-nobody-may-see";

#[test]
fn no_secret_is_in_processes_logs_or_output() {
    let evidence = Evidence::new();
    let file = evidence.write("secret", SECRET);
    let mut command = ticketing("serve");
    command
        .args(["--listen", "127.0.0.1:0", "--log-level", "trace", "--secret-file", &file])
        .stderr(Stdio::from(fs::File::create(evidence.path("log")).expect("made")));
    let mut server = Server::spawn(command);

    let mark = format!("sleep {}.125", 50_000 + std::process::id());
    let script = format!("env; echo up > '{}'; exec {mark}", evidence.text("up"));
    let mut command = server.run(&["-v", "k", "--", "sh", "-c", &script]);
    command.env("TICKETING_SECRET", SECRET).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut run = Running::spawn(command);
    evidence.line("up");
    let monitor = monitor_of(&run.0);
    for (pid, line) in processes() {
        assert!(!line.contains(SECRET), "{pid}: {line}");
    }
    match fs::read(format!("/proc/{monitor}/environ")) {
        Ok(environment) => {
            assert!(!String::from_utf8_lossy(&environment).contains(SECRET), "the monitor's environment");
        }
        // The monitor holds the secret in memory, so only root may inspect the process.
        Err(error) => assert_eq!(error.kind(), ErrorKind::PermissionDenied),
    }
    let mut commands = Vec::new();
    eventually("the command", || {
        commands = processes().into_iter().filter(|(_, line)| line.starts_with(&mark)).collect();
        commands.len() == 1
    });
    for (pid, _) in commands {
        let environment = fs::read(format!("/proc/{pid}/environ")).expect("Linux");
        assert!(!String::from_utf8_lossy(&environment).contains(SECRET), "the command's environment");
    }

    // A failed authentication is logged with the peer's address, but not with the data that it sent.
    let mut unauthenticated = Wire::connect(&server.address(), b"another secret that nobody may see");
    let peer = unauthenticated.peer.stream.local_addr().expect("an address").to_string();
    assert_eq!(unauthenticated.final_error().as_deref(), Some("auth_failed"));
    run.signal(Signal::SIGTERM);
    run.wait();
    assert!(!run.stderr().contains(SECRET));
    let is_logged = |line: &str| line.contains(&peer) && line.contains("WARN");
    eventually("the event is logged", || evidence.read("log").lines().any(is_logged));
    server.signal(Signal::SIGTERM);
    assert_eq!(server.child.wait().expect("it ends").code(), Some(0));
    let log = evidence.read("log");
    assert!(!log.contains(SECRET) && !log.contains("another secret"), "{log}");
}

#[test]
fn failed_authentications_are_logged_at_a_bounded_rate() {
    let evidence = Evidence::new();
    let file = evidence.write("secret", SECRET);
    let mut command = ticketing("serve");
    command
        .args(["--listen", "127.0.0.1:0", "--secret-file", &file])
        .stderr(Stdio::from(fs::File::create(evidence.path("log")).expect("made")));
    let mut server = Server::spawn(command);
    let start = Instant::now();
    for _ in 0..300 {
        let text = Wire::connect(&server.address(), b"wrong").final_error();
        assert_eq!(text.as_deref(), Some("auth_failed"));
    }
    server.signal(Signal::SIGTERM);
    server.child.wait().expect("it ends");
    let lines = evidence.read("log").lines().count();
    // Allow 10 lines per second, plus the startup and shutdown messages.
    let most = 10 * (start.elapsed().as_secs() as usize + 2) + 10;
    assert!(lines <= most, "{lines} lines for 300 peers, of at most {most}");
}

#[test]
fn help_and_errors_show_no_secret() {
    let evidence = Evidence::new();
    let file = evidence.write("secret", "short-secret");
    for subcommand in ["serve", "run", "acquire", "release", "ping", "bench", "locks", "status", "top"] {
        let output = ticketing(subcommand)
            .arg("--help")
            .env("TICKETING_SECRET", SECRET)
            .env("TICKETING_SECRET_FILE", &file)
            .output()
            .expect("it starts");
        assert!(!stdout(&output).contains(SECRET) && !stderr(&output).contains(SECRET), "{subcommand}");
    }
    let output =
        ticketing("serve").args(["--in-memory", "--secret-file", &file]).output().expect("it starts");
    assert_eq!(output.status.code(), Some(64));
    assert!(!stderr(&output).contains("short-secret"), "{}", stderr(&output));
}
