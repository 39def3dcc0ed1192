//! Floods a `ticketing-mio` process that has default limits and little memory.
#![cfg(target_os = "linux")]

mod capped;
#[path = "../../../ticketing-proto/tests/support/extended.rs"]
#[expect(dead_code, reason = "shared with other test binaries")]
mod extended;
mod floods;
mod peer;

use std::thread;

use nix::sys::signal::Signal;

use capped::{Cap, Server};
use floods::{FLOODS, slow_readers};
use peer::{Holder, Peer};

const MEMORY: u64 = 32 << 20;

/// Runs each flood until the server refuses it, and returns the open connections.
fn flood_in_turn(server: &Server, holder: &mut Holder) -> Vec<Peer> {
    let mut peers = Vec::new();
    for (name, flood) in FLOODS {
        let mut peer = server.connect();
        let admitted = flood(&mut peer);
        holder.renew();
        println!("{name}: {admitted} admitted, peak {} KiB", server.peak_kib());
        assert!(admitted >= 100, "the limit is needlessly low");
        peers.push(peer);
    }
    let slow = slow_readers(&server.address);
    holder.renew();
    println!("slow readers: {} admitted, peak {} KiB", slow.len(), server.peak_kib());
    peers.extend(slow);
    peers
}

fn flood_together(server: &Server, holder: &mut Holder) {
    let mut peers = FLOODS.map(|_| server.connect());
    let _slow = thread::scope(|scope| {
        for (peer, (_, flood)) in peers.iter_mut().zip(FLOODS) {
            scope.spawn(move || flood(peer));
        }
        slow_readers(&server.address)
    });
    holder.renew();
    println!("all together: peak {} KiB", server.peak_kib());
}

fn survives_floods_and_restarts(cap: &Cap) {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(cap, dir.path(), &[]);
    let mut holder = Holder::acquire(server.connect());
    drop(flood_in_turn(&server, &mut holder));
    assert!(server.stop(Signal::SIGTERM).success(), "the full server saves its state");

    let server = Server::start(cap, dir.path(), &[]);
    holder.peer = server.connect();
    holder.renew();
    println!("restarted: peak {} KiB", server.peak_kib());
    flood_together(&server, &mut holder);
    server.stop(Signal::SIGKILL);

    let server = Server::start(cap, dir.path(), &["--no-quarantine"]);
    flood_together(&server, &mut Holder::acquire(server.connect()));
    assert!(server.stop(Signal::SIGTERM).success());
}

#[test]
#[ignore = "slow, and needs root for a cgroup: .ci/full slow-tests"]
fn a_server_in_a_cgroup_survives_floods_and_restarts() {
    survives_floods_and_restarts(&Cap::cgroup(MEMORY));
}

#[test]
#[ignore = "slow: .ci/full slow-tests"]
fn a_server_with_a_data_size_limit_survives_floods_and_restarts() {
    survives_floods_and_restarts(&Cap::DataSize(MEMORY));
}

#[test]
fn a_flood_of_locks_is_answered_as_busy() {
    // Two of glibc's arenas would leave almost none of this address space.
    for cap in [Cap::DataSize(MEMORY), Cap::AddressSpace(152 << 20)] {
        let dir = tempfile::tempdir().expect("a directory");
        let server = Server::start(&cap, dir.path(), &[]);
        let mut holder = Holder::acquire(server.connect());
        assert!(floods::locks(&mut server.connect()) > 500);
        holder.renew();
    }
}
