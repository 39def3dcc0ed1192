//! A list of addresses must belong to one service (`XN-6`).

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Output;
use std::thread;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::support::{Evidence, Server, stderr, stdout, ticketing};

const REFUSAL: &str = "belong to more than one service";
const COMMANDS: [&str; 3] = ["ping", "run job -- echo started", "acquire other"];

fn output(addresses: &[String], line: &str) -> Output {
    let mut words = line.split(' ');
    let mut command = ticketing(words.next().expect("a subcommand"));
    if line == "ping" {
        command.args(["--timeout", "60"]);
    }
    command.args(["--server", &addresses.join(",")]).args(words).output().expect("it starts")
}

#[track_caller]
fn assert_refused(addresses: &[String], line: &str) {
    let output = output(addresses, line);
    assert_exit(&output, 64, REFUSAL);
    assert!(stderr(&output).contains(&addresses.join(",")), "{output:?}");
    assert!(line == "ping" || stdout(&output).is_empty(), "{output:?}");
}

#[test]
fn two_standalone_servers_are_refused_and_keep_no_lock() {
    // A server without the extension does not say that it is standalone.
    for arguments in [&[][..], &["--base-protocol"]] {
        let servers = [Server::with(arguments), Server::with(arguments)];
        let addresses = servers.each_ref().map(Server::address);
        for line in ["ping", "run --quiet job -- echo started", "acquire job", "acquire --base-protocol job"]
        {
            assert_refused(&addresses, line);
        }
        for server in &servers {
            assert_exit(&server.run_to_end(&["job", "--", "true"]), 0, "");
        }
    }
}

#[test]
fn a_held_key_does_not_hide_the_mistake() {
    let servers = [Server::start(), Server::start()];
    let addresses = servers.each_ref().map(Server::address);
    for address in addresses.chunks(1) {
        assert_exit(&output(address, "acquire job"), 0, "");
    }
    assert_refused(&addresses, "run --no-wait job -- echo started");
    assert_refused(&addresses, "run --wait 200 --budget 1 job -- echo started");
}

#[test]
fn several_addresses_of_one_server_are_accepted() {
    let server = Server::with(&["--listen", "127.0.0.2:0"]);
    let addresses: Vec<_> = server.addresses.iter().map(ToString::to_string).collect();
    assert_eq!(addresses.len(), 2);
    for line in COMMANDS {
        let output = output(&addresses, line);
        assert!(output.status.success() && !stderr(&output).contains(REFUSAL), "{output:?}");
    }
}

#[test]
fn a_silent_address_causes_a_warning_and_leaves_the_budget() {
    let server = Server::start();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let silent = silent.local_addr().expect("bound").to_string();
    let output = output(&[server.address(), silent.clone()], "acquire --json --lease 10 --budget 9.5 job");
    assert_exit(&output, 0, &format!("{silent} did not execute a test request"));
    let receipt: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert!(receipt["lease_left"].as_f64().expect("seconds") > 9.2, "{receipt}");
}

#[test]
fn the_check_stays_within_the_prefix_of_a_credential() {
    let files = Evidence::new();
    let secret = files.write("secret", "4f6c1e0b9a7d3c52e8f1");
    let credentials = files.write("credentials", "jobs 4f6c1e0b9a7d3c52e8f1 jobs/\n");
    let servers = [(); 2].map(|()| Server::with(&["--credentials-file", &credentials]));
    let addresses = servers.each_ref().map(Server::address);
    for key in ["jobs/a".to_owned(), format!("jobs/a{}", "é".repeat(61))] {
        assert_refused(&addresses, &format!("acquire --secret-file {secret} {key}"));
    }
}

#[test]
fn ping_tells_clusters_apart_through_their_followers() {
    let starting = thread::spawn(Cluster::start);
    let ours = Cluster::start();
    let theirs = starting.join().expect("a cluster");
    let leader = |cluster: &Cluster| cluster.address(cluster.leader() + 1);
    let follower = |cluster: &Cluster| cluster.address((cluster.leader() + 1) % 3 + 1);
    assert_exit(&output(&[leader(&ours), follower(&ours)], "ping"), 0, "");
    assert_refused(&[leader(&ours), leader(&theirs)], "ping");
    assert_refused(&[leader(&ours), follower(&theirs)], "ping");
    let standalone = Server::start();
    assert_refused(&[standalone.address(), follower(&ours)], "ping");
}

#[test]
fn the_clients_of_a_cluster_make_no_check() {
    let cluster = Cluster::start();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addresses = [cluster.address(cluster.leader() + 1), silent.local_addr().expect("bound").to_string()];
    let output = output(&addresses, "run job -- true");
    assert!(output.status.success() && stderr(&output).is_empty(), "{output:?}");
}

#[test]
fn ping_refuses_a_standalone_server_beside_a_node_that_cannot_forward() {
    let server = Server::start();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let follower = listener.local_addr().expect("bound").to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten().take(2) {
            write!(stream, "sha256 {}\nMleader.example:5225\n", "n".repeat(43)).expect("sent");
            drop(stream.read_to_end(&mut Vec::new()));
        }
    });
    assert_refused(&[server.address(), follower], "ping");
}
