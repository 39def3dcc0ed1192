//! Service manager notifications, and changing the log level by signal.

use std::fs::File;
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::support::{Evidence, Server, TEST_TIMEOUT, Wire, eventually, quiet_serve, ticketing};

/// A fake service manager's notification socket.
struct Manager(UnixDatagram);

impl Manager {
    /// Waits for the next message that contains `line`.
    fn expect_message(&self, line: &str) -> String {
        let mut buffer = [0; 4096];
        loop {
            let len = self.0.recv(&mut buffer).unwrap_or_else(|error| panic!("{line}: {error}"));
            let message = String::from_utf8_lossy(&buffer[..len]).into_owned();
            if message.lines().any(|text| text == line) {
                return message;
            }
        }
    }
}

#[test]
fn the_service_manager_is_notified_of_start_status_reload_and_stop() {
    let evidence = Evidence::new();
    let socket = UnixDatagram::bind(evidence.path("notify")).expect("a socket");
    socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("a socket");
    let manager = Manager(socket);
    let mut command = quiet_serve();
    command.args(["--listen", "127.0.0.1:0"]);
    command.env("NOTIFY_SOCKET", evidence.path("notify")).env("WATCHDOG_USEC", "200000");
    let mut server = Server::spawn(command);
    manager.expect_message("READY=1");
    let mut wire = Wire::connect(&server.address(), b"");
    wire.acquire(0, 60, 1, "k");
    assert!(wire.acquired("k").1.is_some());
    manager.expect_message("STATUS=Ready; 1 held, 0 waiting, 1 connections");
    manager.expect_message("WATCHDOG=1");
    server.signal(Signal::SIGHUP);
    let reload = manager.expect_message("RELOADING=1");
    let time = reload.lines().find_map(|line| line.strip_prefix("MONOTONIC_USEC=")).expect("a time");
    assert!(time.parse::<u64>().expect("a number") > 0);
    manager.expect_message("READY=1");
    server.signal(Signal::SIGTERM);
    manager.expect_message("STOPPING=1");
    assert!(server.child.wait().expect("it ends").success());
}

#[test]
fn a_watchdog_timeout_of_zero_leaves_the_normal_interval() {
    let evidence = Evidence::new();
    let socket = UnixDatagram::bind(evidence.path("notify")).expect("a socket");
    socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("a socket");
    let manager = Manager(socket);
    let mut command = quiet_serve();
    command.args(["--listen", "127.0.0.1:0"]);
    command.env("NOTIFY_SOCKET", evidence.path("notify")).env("WATCHDOG_USEC", "0");
    let start = Instant::now();
    let _server = Server::spawn(command);
    manager.expect_message("WATCHDOG=1");
    manager.expect_message("WATCHDOG=1");
    assert!(start.elapsed() >= Duration::from_secs(5));
}

#[test]
#[cfg(target_os = "linux")]
fn an_abstract_notify_socket_receives_notifications() {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::SocketAddr;

    let name = format!("ticketing-test-{:x}", fastrand::u64(..));
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let socket = UnixDatagram::bind_addr(&address).expect("a socket");
    socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("a socket");
    let mut command = quiet_serve();
    command.args(["--listen", "127.0.0.1:0"]).env("NOTIFY_SOCKET", format!("@{name}"));
    let _server = Server::spawn(command);
    assert_eq!(Manager(socket).expect_message("READY=1"), "READY=1\n");
}

#[test]
fn sigusr1_enables_per_lock_logging_and_sigusr2_disables_it() {
    let evidence = Evidence::new();
    let mut command = ticketing("serve");
    command.args(["--listen", "127.0.0.1:0"]).stderr(File::create(evidence.path("log")).expect("a file"));
    let server = Server::spawn(command);
    let mut wire = Wire::connect(&server.address(), b"");
    let mut take = |owner: u64, key: &str| {
        wire.acquire(0, 60, owner, key);
        wire.acquired(key).1.expect("granted")
    };
    let log = || evidence.read("log");
    take(1, "before");
    server.signal(Signal::SIGUSR1);
    eventually("it logs more", || log().contains("log level level=DEBUG"));
    let token = take(2, "evil=\u{1b}[2J");
    let line = format!(
        r#"granted connection=1 key="evil=\u{{1b}}[2J" token={token} lease=60 waited=0 suppressed=0"#
    );
    eventually("the grant is logged", || log().contains(&line));
    server.signal(Signal::SIGUSR2);
    eventually("it logs less", || log().contains("log level level=INFO"));
    take(3, "after");
    server.signal(Signal::SIGTERM);
    eventually("it ends", || log().contains("shutting down"));
    assert!(!log().contains("before") && !log().contains("after"), "{}", log());
}
