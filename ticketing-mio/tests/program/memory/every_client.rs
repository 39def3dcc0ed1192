//! A server in 16 MiB replies to thousands of clients at the same moment.

use std::assert_matches;
use std::iter::repeat_with;

use nix::sys::signal::Signal;
use ticketing_proto::wire::extended::Reply;
use ticketing_test_support::messages;

use super::MANY_SOCKETS;
use super::capped::{Cap, Server};
use super::peer::{Holder, Peer, fresh, two_queries};

const WATCHED: &str = "leader";

/// Connects `count` clients whose last replies were a batch, and runs `event`. The server must then save its holds.
fn survives(count: usize, event: impl FnOnce(&Server, &mut [Peer])) {
    let _turn = MANY_SOCKETS.lock();
    let cap = Cap::cgroup(16 << 20);
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&cap, dir.path(), &[]);
    let mut holder = Holder::acquire(server.connect());
    let mut clients = Vec::from_iter(repeat_with(|| server.connect()).take(count));
    clients.iter_mut().for_each(Peer::exchange_batch);
    event(&server, &mut clients);
    holder.renew();
    assert!(server.stop(Signal::SIGTERM).success(), "the server saves its state");
    println!("peak {:?} KiB in the cgroup", cap.peak_kib());
    drop(clients);

    let server = Server::start(&cap, dir.path(), &[]);
    holder.peer = server.connect();
    holder.renew();
}

#[test]
#[ignore = "needs root for a cgroup: .ci/full slow-tests"]
fn a_server_survives_notifying_every_client_of_its_shutdown() {
    survives(2500, |_, _| {});
}

#[test]
#[ignore = "needs root for a cgroup: .ci/full slow-tests"]
fn a_server_survives_a_change_of_a_key_that_every_client_watches() {
    survives(3000, |server, clients| {
        let mut leader = server.connect();
        let mut version = None;
        leader.call(&messages::query(1, WATCHED, None, 0), 1, |reply| match reply {
            Reply::Holders { state, .. } => version = Some(state.decode().version),
            other => panic!("the query is answered: {other:?}"),
        });
        let requests = [two_queries(), messages::query(3, WATCHED, version, 600)].concat();
        for client in &mut *clients {
            client.call(&requests, 2, |reply| assert_matches!(reply, Reply::Holders { id: 1 | 2, .. }));
        }
        let acquire = leader.acquire(fresh(), WATCHED, 1, 0);
        leader.call(&acquire, 1, |reply| assert_matches!(reply, Reply::Acquired { .. }));
        for client in clients {
            client.call(&[], 1, |reply| assert_matches!(reply, Reply::Holders { id: 3, .. }));
        }
    });
}

#[test]
#[ignore = "needs root for a cgroup: .ci/full slow-tests"]
fn a_server_survives_a_pause_during_which_every_client_sends() {
    survives(4000, |server, clients| {
        server.signal(Signal::SIGSTOP);
        for client in &mut *clients {
            client.send(&two_queries());
        }
        server.signal(Signal::SIGCONT);
        for client in clients {
            client.receive(2, |reply| assert_matches!(reply, Reply::Holders { .. }));
        }
    });
}
