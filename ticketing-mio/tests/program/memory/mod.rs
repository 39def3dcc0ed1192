//! Floods a server process that has little memory.

mod capped;
mod every_client;
mod floods;
mod full_server;
mod peer;

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use capped::{Cap, Server};
use floods::{idle_connections, release, slow_readers, small_locks};
use peer::Holder;

const MEMORY: u64 = 32 << 20;

/// Held by the tests that would together exceed a limit of 20,000 open files.
static MANY_SOCKETS: Mutex<()> = Mutex::new(());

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
    let _turn = MANY_SOCKETS.lock();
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
