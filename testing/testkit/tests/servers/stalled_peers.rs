//! Revocation of grants to a peer that stops reading and is disconnected for it.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use ticketing_conformance::wire::Reply;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Peer, Received, TEST_TIMEOUT, acquire, release, response};
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    #[ignore = "waits for two 10 s write timeouts: .ci/full slow-tests"]
    grants_to_a_stalled_peer_are_revoked_on_close,
}

const KEYS: u64 = 40;

/// Returns the unacknowledged bytes in the server's send queue to `client`, or `None` if the connection is
/// closed.
fn unacknowledged(server: SocketAddr, client: &Peer) -> Option<u64> {
    let port = |address: SocketAddr| format!(":{:04X}", address.port());
    let ends = [port(server), port(client.stream.local_addr().unwrap())];
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let line = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).find(|fields| {
        let [_, here, there, ..] = fields[..] else { return false };
        here.ends_with(&ends[0]) && there.ends_with(&ends[1])
    })?;
    u64::from_str_radix(line[4].split_once(':').unwrap().0, 16).ok()
}

/// Returns whether output stays unacknowledged for longer than the 2 s of `AD-6`. A closed connection counts
/// as stalled.
fn is_stalled(server: SocketAddr, client: &Peer) -> bool {
    let (start, mut polls) = (Instant::now(), 0);
    // Require several polls, because a busy machine may pause for the whole 3 s.
    while start.elapsed() < Duration::from_secs(3) || polls < 5 {
        thread::sleep(Duration::from_millis(100));
        if start.elapsed() > Duration::from_millis(500) {
            polls += 1;
            if unacknowledged(server, client) == Some(0) {
                return false;
            }
        }
    }
    true
}

/// Grants `KEYS` keys to a peer that stalled in `begin`. Returns how many are still held after its connection
/// closes.
fn held_after(server: &Running, name: &str, begin: impl Fn(&mut Peer)) -> usize {
    let key = |number: u64| format!("{name}-{number}");
    let mut holder = server.peer();
    let tokens: Vec<u64> = (1..=KEYS).map(|number| holder.acquire(0, 250, number, &key(number))).collect();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(2048).unwrap();
    socket.connect(&server.address().into()).unwrap();
    let mut stalled = Peer::from_stream(TcpStream::from(socket));
    let nonce = stalled.challenge();
    stalled.send(&response(&Secret::default(), &nonce));
    for number in 1..=KEYS {
        stalled.send(&acquire(250, 250, number, key(number)));
    }
    begin(&mut stalled);
    for (number, &token) in (1..).zip(&tokens) {
        assert_eq!(holder.release(token, &key(number)), Received::released(token, &key(number)));
    }
    let start = Instant::now();
    while unacknowledged(server.address(), &stalled).is_some() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the stalled connection was not closed");
        thread::sleep(Duration::from_millis(100));
    }
    let is_held = |&number: &u64| {
        holder.send_acquire(0, 250, number, &key(number));
        matches!(holder.receive(), Received::Reply(Reply::TimedOut { .. }))
    };
    (1..=KEYS).filter(is_held).count()
}

/// `AD-6`, `OP-7`: a grant that the kernel accepted may have been read, so it cannot be revoked. The server
/// must therefore keep the kernel's queue small, and stop writing after 2 s without an acknowledgement.
fn grants_to_a_stalled_peer_are_revoked_on_close(adapter: Adapter) {
    let servers = Running::of_each_flavour(adapter, config);
    thread::scope(|scope| {
        for server in &servers {
            // A default kernel buffer could hold all these replies and the grants.
            let flood = move |stalled: &mut Peer| {
                stalled.send(&release(9, "xxx").repeat(4000));
                // A busy machine may need time to produce enough replies.
                let start = Instant::now();
                while !is_stalled(server.address(), stalled) {
                    assert!(start.elapsed() < TEST_TIMEOUT, "the connection never stalls");
                }
            };
            // Stall the connection with as little queued output as possible.
            let trickle = move |stalled: &mut Peer| {
                while !is_stalled(server.address(), stalled) {
                    stalled.send(&release(9, "xxx").repeat(20));
                }
            };
            scope.spawn(move || assert_eq!(held_after(server, "flood", flood), 0));
            scope.spawn(move || assert_eq!(held_after(server, "hint", trickle), 0));
        }
    });
}
