//! A list of addresses must belong to one service (`XN-6`).

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Output;
use std::thread;

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::support::{Evidence, Server, stderr, stdout, ticketing};

const STANDALONE: &str = "list one entry";
const COMPARED: &str = "belong to more than one service";

fn output(addresses: &[String], line: &str) -> Output {
    let mut words = line.split(' ');
    let mut command = ticketing(words.next().expect("a subcommand"));
    if line == "ping" {
        command.args(["--timeout", "60"]);
    }
    command.args(["--server", &addresses.join(",")]).args(words).output().expect("it starts")
}

#[track_caller]
fn assert_refused(addresses: &[String], line: &str, refusal: &str) {
    let output = output(addresses, line);
    assert_exit(&output, 64, refusal);
    assert!(line == "ping" || stdout(&output).is_empty(), "{output:?}");
}

#[test]
fn two_standalone_servers_are_refused_and_keep_no_lock() {
    // A server without the extension does not say that it is standalone.
    for arguments in [&[][..], &["--base-protocol"]] {
        let servers = [Server::with(arguments), Server::with(arguments)];
        let addresses = servers.each_ref().map(Server::address);
        assert_refused(&addresses, "ping", COMPARED);
        for line in ["run --quiet job -- echo started", "acquire job", "acquire --base-protocol job"] {
            assert_refused(&addresses, line, STANDALONE);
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
    assert_refused(&addresses, "run --no-wait job -- echo started", STANDALONE);
    assert_refused(&addresses, "run --wait 200 --budget 1 job -- echo started", STANDALONE);
}

#[test]
fn every_command_refuses_two_entries_for_one_server() {
    let server = Server::with(&["--listen", "127.0.0.2:0"]);
    let addresses: Vec<_> = server.addresses.iter().map(ToString::to_string).collect();
    assert_eq!(addresses.len(), 2);
    let files = Evidence::new();
    let receipt = files.write("receipt", stdout(&output(&addresses[..1], "acquire --renewable held")));
    let release = format!("release --token-file {receipt} held");
    let renew = format!("renew --token-file {receipt} held");
    for line in ["ping", "run job -- echo started", "acquire job", &release, &renew, "who job", "bench"] {
        assert_refused(&addresses, line, STANDALONE);
    }
}

#[test]
fn a_repeated_entry_is_one_server() {
    let server = Server::start();
    for line in ["ping", "run job -- true", "acquire job"] {
        assert_exit(&output(&[server.address(), server.address()], line), 0, "");
    }
}

#[test]
fn a_silent_address_does_not_hide_the_mistake() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    for arguments in [&[][..], &["--base-protocol"]] {
        let server = Server::with(arguments);
        let addresses = [silent.local_addr().expect("bound").to_string(), server.address()];
        assert_refused(&addresses, "run job -- echo started", STANDALONE);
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
    assert_refused(&[leader(&ours), leader(&theirs)], "ping", COMPARED);
    assert_refused(&[leader(&ours), follower(&theirs)], "ping", COMPARED);
    let standalone = Server::start();
    assert_refused(&[standalone.address(), follower(&ours)], "ping", COMPARED);
}

#[test]
fn a_cluster_is_accepted_despite_a_silent_address() {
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
    assert_refused(&[server.address(), follower], "ping", COMPARED);
}
