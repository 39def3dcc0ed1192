//! Memory use of connections, measured by a counting global allocator. Its counters cover the whole process,
//! so each test has its own.
#![cfg(target_os = "linux")]

mod runtimes;

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::counting::Counting;
use ticketing_test_support::counting::{peak_during, process_bytes};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::peer::{Peer, Received, response};
use ticketing_testkit::server::{Running, config, limited};
use ticketing_testkit::{on_each_adapter, process};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

on_each_adapter! {
    an_idle_connection_uses_at_most_1_kib_beyond_the_runtimes_overhead,
    #[ignore = "floods the server: .ci/full slow-tests"]
    memory_stays_flat_under_a_flood,
    unread_replies_use_bounded_memory,
}

const CONNECTIONS: usize = 1000;

/// Returns the server's bytes per open connection. The clients do not allocate.
fn cost(address: SocketAddr, talk: fn(&mut TcpStream)) -> usize {
    let mut clients = Vec::with_capacity(CONNECTIONS);
    // The first connections absorb one-time allocations.
    let mut first: [TcpStream; 2] = std::array::from_fn(|_| TcpStream::connect(address).unwrap());
    first.iter_mut().for_each(talk);
    let before = process_bytes();
    for _ in 0..CONNECTIONS {
        let mut client = TcpStream::connect(address).unwrap();
        talk(&mut client);
        clients.push(client);
    }
    (process_bytes() - before) / CONNECTIONS
}

/// Performs the handshake, sends 64 acquires of one key in a single write, and reads their replies.
fn burst(client: &mut TcpStream) {
    let mut challenge = [0; 51];
    client.read_exact(&mut challenge).unwrap();
    let mut output = [0; 44 + 64 * 16];
    output[..44].copy_from_slice(&response(&Secret::default(), &challenge[7..50]));
    for acquire in output[44..].as_chunks_mut().0 {
        *acquire = *b"A\0\x01\0\0\0\0\0\0\0\x01hold\n";
    }
    client.write_all(&output).unwrap();
    // Each `T` is 14 bytes. The very first reply may be an `A`, which adds an 8-byte token.
    let mut replies = [0; 64 * 14];
    client.read_exact(&mut replies).unwrap();
    if replies[0] == b'A' {
        client.read_exact(&mut [0; 8]).unwrap();
    }
}

fn an_idle_connection_uses_at_most_1_kib_beyond_the_runtimes_overhead(adapter: Adapter) {
    if process::passed_in_child() {
        return;
    }
    let own = runtimes::own(adapter);
    let server = Running::with(adapter, config());
    let mut holder = server.peer();
    holder.acquire(0, 250, 1, "hold");
    let all = cost(server.address(), burst);
    println!("idle connection: {all} bytes, including {own} for the runtime");
    assert!(all - own <= 1024, "{all} bytes, including {own} for the runtime");
}

/// Writes 100 MB of `byte`, or until the server closes the connection.
fn flood(client: &Peer, byte: u8) -> thread::JoinHandle<()> {
    let mut writer = client.stream.try_clone().unwrap();
    thread::spawn(move || {
        let bytes = [byte; 10_000];
        for _ in 0..10_000 {
            if writer.write_all(&bytes).is_err() {
                return;
            }
        }
    })
}

/// F04, F09, A08
fn memory_stays_flat_under_a_flood(adapter: Adapter) {
    if process::passed_in_child() {
        return;
    }
    let server = Running::with(adapter, config());
    let mut client = server.peer();
    client.sentinel("in");

    let (keep_alives, ()) = peak_during(|| {
        flood(&client, b'\n').join().unwrap();
        client.sentinel("after 100 MB of keep-alives");
    });
    assert!(keep_alives < 200_000, "{keep_alives} bytes");

    client.send(b"A\0\x05\0\0\0\0\0\0\0\x01");
    let end_of_flood = |mut peer: Peer| {
        let (rise, said) = peak_during(|| {
            let flooding = flood(&peer, b'x');
            let said = peer.receive_all();
            drop(peer);
            flooding.join().unwrap();
            said
        });
        assert_eq!(said[0], Received::error("line_too_long"));
        assert!(said[1].is_end(), "{said:?}");
        assert!(rise < 200_000, "{rise} bytes");
    };
    end_of_flood(client);
    let mut unauthenticated = server.unauthenticated_peer();
    unauthenticated.challenge();
    end_of_flood(unauthenticated);
}

/// R01, `AD-5`
fn unread_replies_use_bounded_memory(adapter: Adapter) {
    if process::passed_in_child() {
        return;
    }
    let server = Running::with(adapter, limited(|limits| limits.acquires_per_connection = u32::MAX));
    let mut holder = server.peer();
    holder.acquire(0, 250, 1, "hold");
    let frames = b"A\0\x01\0\0\0\0\0\0\0\x01hold\n".repeat(600);
    let mut stalled = server.peer();
    stalled.sentinel("in");
    let (rise, ()) = peak_during(|| {
        stalled.stream.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
        // This is far more than both kernel socket buffers can hold.
        let refused = (0..10_000).find_map(|_| stalled.stream.write_all(&frames).err());
        assert_eq!(refused.expect("the server stops reading").kind(), io::ErrorKind::WouldBlock);
    });
    assert!(rise < 500_000, "{rise} bytes");
}
