//! Floods a `ticketing-mio` process that has default limits and little memory.

mod capped;
mod floods;
mod peer;

use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use capped::{Cap, Server};
use floods::{FLOODS, Flood, idle_connections, release, slow_readers, small_locks};
use peer::{Holder, Peer};

const MEMORY: u64 = 32 << 20;

/// Runs a flood on new connections until one gets nothing, because each has its own limits. Returns the connections.
fn fill(server: &Server, flood: Flood) -> Vec<Peer> {
    let mut peers = vec![server.connect()];
    while flood(peers.last_mut().expect("not empty")) >= 1000 {
        peers.push(server.connect());
    }
    peers
}

fn flood_together(server: &Server, holder: &mut Holder) {
    let mut peers = FLOODS.map(|_| server.connect());
    let _idle = thread::scope(|scope| {
        for (peer, (_, flood)) in peers.iter_mut().zip(FLOODS) {
            scope.spawn(move || flood(peer));
        }
        idle_connections(&server.address)
    });
    holder.renew();
    println!("all together: peak {} KiB", server.peak_kib());
}

/// Lets each kind take all the memory that it can get, and then adds the others.
fn survives_floods_and_restarts(cap: &Cap) {
    for (name, flood) in FLOODS {
        let dir = tempfile::tempdir().expect("a directory");
        let server = Server::start(cap, dir.path(), &[]);
        let mut holder = Holder::acquire(server.connect());
        let _peers = fill(&server, flood);
        holder.peer = server.connect();
        holder.renew();
        println!("{name}: peak {} KiB", server.peak_kib());
        flood_together(&server, &mut holder);
        assert!(server.stop(Signal::SIGTERM).success(), "the full server saves its state");

        let server = Server::start(cap, dir.path(), &[]);
        holder.peer = server.connect();
        holder.renew();
        flood_together(&server, &mut holder);
        server.stop(Signal::SIGKILL);

        let server = Server::start(cap, dir.path(), &["--no-quarantine"]);
        Holder::acquire(server.connect());
        assert!(server.stop(Signal::SIGTERM).success());
    }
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
        assert!(floods::locks(&mut server.connect()) > 10_000);
        holder.peer = server.connect();
        holder.renew();
    }
}

#[test]
#[ignore = "slow, and needs root for a cgroup: .ci/full slow-tests"]
fn sockets_can_use_the_memory_that_locks_have_freed() {
    let cap = Cap::cgroup(MEMORY);
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&cap, dir.path(), &[]);
    let mut peer = server.connect();
    let releases = small_locks(&mut peer, usize::MAX);
    assert!(releases.len() > 100_000);
    // The last locks keep the end of the heap in use.
    release(&mut peer, &releases[..releases.len() - 10]);
    let idle = idle_connections(&server.address);
    assert!(idle.len() > 3000, "{}", idle.len());
    Holder::acquire(peer);
}

#[test]
#[ignore = "slow, and needs root for a cgroup: .ci/full slow-tests"]
fn a_connection_limit_bounds_clients_that_never_read() {
    let cap = Cap::cgroup(MEMORY);
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&cap, dir.path(), &["--max-connections", "150"]);
    let mut holder = Holder::acquire(server.connect());
    let _slow = slow_readers(&server.address);
    holder.renew();
}

#[test]
fn service_returns_after_a_flood_although_checkpoints_remain() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&Cap::DataSize(MEMORY), dir.path(), &[]);
    let mut peer = server.connect();
    assert!(floods::checkpoints(&mut peer) > 10_000);
    let releases = small_locks(&mut peer, usize::MAX);
    release(&mut peer, &releases);
    let deadline = Instant::now() + Duration::from_secs(60);
    while small_locks(&mut peer, 10_000).len() < 10_000 {
        assert!(Instant::now() < deadline, "the gate stays closed");
        thread::sleep(Duration::from_millis(100));
    }
}
