//! Clients cannot take the file descriptors that storage, peers and the admin API need (`AD-2`).

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use super::single_node;
use crate::support::{Running, Server, TEST_TIMEOUT, eventually, ticketing};

/// Wraps a command so that it runs with a hard open file limit.
fn limited(limit: usize, inner: &Command) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -n {limit}; exec \"$0\" \"$@\"")]);
    command.arg(inner.get_program()).args(inner.get_args());
    command
}

/// Connects and sends `bytes`. Returns `None` if the server rejects the connection.
fn admitted(address: &str, bytes: &[u8]) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).expect("connected");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
    if stream.read(&mut [0]).expect("a challenge or EOF") == 0 {
        return None;
    }
    stream.write_all(bytes).expect("sent");
    Some(stream)
}

#[test]
fn a_leader_full_of_idle_clients_keeps_its_reserve() {
    const LIMIT: usize = 256;
    let cluster = single_node();
    let mut command = limited(LIMIT, cluster.command(1).arg("--max-connections=250"));
    command.stderr(File::create(cluster.evidence.path("log")).expect("created"));
    let server = Server::spawn(command);
    let is_ready = || {
        let status = ticketing("status").args(["--admin", &cluster.endpoint(1)]).output();
        status.expect("started").status.success()
    };
    eventually("a leader", is_ready);

    // Authenticated, unauthenticated and closing connections all count.
    let response = format!("{}\n", "A".repeat(43));
    let inputs = [response.as_str(), "", &format!("{response}?")];
    let connect = |input: &&str| admitted(&server.address(), input.as_bytes());
    let _idle: Vec<_> = inputs.iter().cycle().take(2 * LIMIT).filter_map(connect).collect();

    let open = fs::read_dir(format!("/proc/{}/fd", server.child.id())).expect("Linux").count();
    assert!(LIMIT - open >= 128, "{open} descriptors are open");
    eventually("the admin API reports a leader", is_ready);
    eventually("a warning", || cluster.evidence.read("log").contains("lowering --max-connections from 250"));
}

#[test]
fn a_limit_below_the_reserve_fails_the_check_and_the_start() {
    for check in ["--check-config=true", "--check-config=false"] {
        let mut command =
            limited(64, ticketing("serve").args(["--in-memory", "--listen=127.0.0.1:0", "--admin=0", check]));
        let mut process = Running::spawn_piped(&mut command);
        assert_eq!(process.code(), Some(71), "{check}");
        assert!(process.stderr().contains("the open file limit is 64"), "{check}");
    }
}
