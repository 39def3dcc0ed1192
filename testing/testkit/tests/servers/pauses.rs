//! A server that is paused and resumed. It runs in a child process, because SIGSTOP stops every thread.

use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::process::Child;
use std::thread;
use std::time::Duration;

use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Peer, Received, acquire, release, response};
use ticketing_testkit::process::{self, Process};
use ticketing_testkit::server::{Prepared, config};

on_each_adapter! {
    after_a_pause_only_incomplete_input_times_out,
    releases_received_before_a_shutdown_are_executed,
    releases_from_a_disconnected_client_are_executed,
    a_grant_to_a_reset_connection_is_revoked,
}

const ADDRESS: &str = "listening on ";

/// Runs the server in the child process until standard input is closed.
fn serve_in_child(adapter: Adapter, flavour: &str) {
    let flavour = adapter.flavours()[flavour.parse::<usize>().unwrap()];
    let Prepared { addresses, handle, serve, .. } =
        flavour.prepare(&[SocketAddr::from(([127, 0, 0, 1], 0))], config()).unwrap();
    println!("{ADDRESS}{}", addresses[0]);
    thread::spawn(move || {
        let _ = io::stdin().read(&mut [0]);
        handle.shut_down();
    });
    serve().unwrap();
}

/// A server in a child process.
struct Server {
    process: Process,
    address: SocketAddr,
}

impl Server {
    /// Starts a server. `flavour` is an index into the adapter's flavours.
    fn start(adapter: Adapter, flavour: usize) -> Self {
        // Any test that calls `with_each_flavour` can be the child's entry point.
        let test = "releases_from_a_disconnected_client_are_executed";
        let command = process::command(module_path!(), test, adapter, &flavour.to_string());
        let mut process = Process::start(command);
        let mut lines = process.lines().map(Result::unwrap);
        let address = lines.find_map(|line| Some(line.split_once(ADDRESS)?.1.parse().unwrap())).unwrap();
        // Drain the remaining output so that the child never blocks.
        thread::spawn(move || lines.for_each(drop));
        Self { process, address }
    }

    fn peer(&self) -> Peer {
        Peer::authenticated(self.address, &Secret::default())
    }

    /// Stops the process, runs `meanwhile`, and resumes it.
    fn pause(&mut self, meanwhile: impl FnOnce(&mut Child)) {
        self.process.stop();
        meanwhile(&mut self.process.0);
        self.process.resume();
    }
}

/// Runs `test` on all flavours concurrently, since the tests mostly wait.
fn with_each_flavour(adapter: Adapter, test: impl Fn(Server) + Sync) {
    if let Some(flavour) = process::child_argument() {
        return serve_in_child(adapter, &flavour);
    }
    thread::scope(|scope| {
        for flavour in 0..adapter.flavours().len() {
            scope.spawn({
                let test = &test;
                move || test(Server::start(adapter, flavour))
            });
        }
    });
}

/// `FR-6`, `TR-7`
fn after_a_pause_only_incomplete_input_times_out(adapter: Adapter) {
    with_each_flavour(adapter, |mut server| {
        let request = acquire(0, 5, 1, "k");
        let [mut whole, mut part] = [(); 2].map(|()| {
            let mut client = server.peer();
            // The release's reply shows that the partial frame after it was read.
            client.send(&[&release(9, "x"), &request[..5]].concat());
            assert_eq!(client.receive(), Received::not_held(9, "x"));
            client
        });
        let mut unauthenticated = Peer::connect(server.address);
        let nonce = unauthenticated.challenge();
        server.pause(|_| {
            whole.send(&request[5..]);
            part.send(&request[5..8]);
            unauthenticated.send(&response(&config().secret, &nonce));
            // Exceed the 10 s handshake timeout.
            thread::sleep(Duration::from_secs(11));
        });
        whole.granted(1, "k");
        unauthenticated.sentinel("in time");
        assert_eq!(part.receive_all(), [Received::error("bad_request"), Received::End]);
    });
}

/// The number of locks per client. Releasing them takes more input than the server reads in one turn.
const LOCKS: u64 = 3000;

fn key(number: u64) -> String {
    format!("key-{number}")
}

/// Acquires `LOCKS` keys. Returns the client, the tokens and the encoded releases.
fn holder(server: &Server) -> (Peer, Vec<u64>, Vec<u8>) {
    let mut client = server.peer();
    client.send(&(1..=LOCKS).flat_map(|number| acquire(0, 250, number, key(number))).collect::<Vec<_>>());
    let tokens: Vec<u64> = (1..=LOCKS).map(|number| client.granted(number, &key(number))).collect();
    let releases = (1..).zip(&tokens).flat_map(|(number, &token)| release(token, key(number))).collect();
    (client, tokens, releases)
}

/// `TR-10`: the server keeps reading after the write of its first reply fails.
fn releases_from_a_disconnected_client_are_executed(adapter: Adapter) {
    with_each_flavour(adapter, |mut server| {
        let (mut client, _, releases) = holder(&server);
        server.pause(|_| {
            client.send(&releases);
            drop(client);
        });
        let mut next = server.peer();
        for number in 1..=LOCKS {
            next.send(&acquire(20, 5, number, key(number)));
            next.granted(number, &key(number));
        }
    });
}

/// `TR-8`
fn releases_received_before_a_shutdown_are_executed(adapter: Adapter) {
    with_each_flavour(adapter, |mut server| {
        let (mut client, tokens, releases) = holder(&server);
        server.pause(|child| {
            client.send(&releases);
            drop(child.stdin.take());
        });
        for (number, &token) in (1..).zip(&tokens) {
            assert_eq!(client.receive(), Received::released(token, &key(number)));
        }
        assert_eq!(client.receive_all(), [Received::error("not_active"), Received::End]);
        drop(client);
        assert!(server.process.0.wait().unwrap().success());
    });
}

/// `OP-7`: the server executes the acquire but cannot write the reply.
fn a_grant_to_a_reset_connection_is_revoked(adapter: Adapter) {
    with_each_flavour(adapter, |mut server| {
        let mut client = server.peer();
        client.sentinel("served");
        server.pause(|_| {
            client.send_acquire(0, 250, 1, "k");
            client.reset();
        });
        server.peer().acquire(20, 5, 2, "k");
    });
}
