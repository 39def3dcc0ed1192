//! Name resolution and unreachable addresses.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use ticketing_proto::client::{AcquireOptions, Failure};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;

use super::automatic::Automatic;
use super::scripted::{Scripted, assert_took};

on_each_adapter! {
    async
    a_refused_address_falls_back_to_the_next,
    #[cfg(target_os = "linux")] a_black_hole_leaves_time_for_the_next_address,
    an_address_that_accepts_but_does_not_serve_falls_back_to_the_next,
    a_hanging_lookup_does_not_outlive_the_deadline,
    names_are_resolved_again_for_each_connect,
    a_name_without_addresses_is_a_failure,
}

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// C13: `::1` refuses the connection.
async fn a_refused_address_falls_back_to_the_next(adapter: Adapter) {
    let server = Automatic::start(adapter).await;
    let addresses = [SocketAddr::from((Ipv6Addr::LOCALHOST, server.port())), local(server.port())];
    let client = Client::builder(adapter)
        .address("name:5225")
        .resolver(move |name| {
            assert_eq!(name, "name:5225");
            async move { Ok(addresses.to_vec()) }
        })
        .build()
        .expect("a valid configuration");
    drop(soon(client.acquire("k", OPTIONS)).await.expect("a grant"));
}

/// C13: an unresponsive address is given 3 s.
#[cfg(target_os = "linux")]
async fn a_black_hole_leaves_time_for_the_next_address(adapter: Adapter) {
    let server = Automatic::start(adapter).await;
    let (black_hole, _full) = black_hole();
    let addresses = [black_hole, local(server.port())];
    let began = Instant::now();
    let client = Client::builder(adapter)
        .address("name:5225")
        .resolver(move |_| async move { Ok(addresses.to_vec()) })
        .build()
        .expect("a valid configuration");
    drop(soon(client.acquire("k", OPTIONS)).await.expect("a grant"));
    assert_took(began, Duration::from_millis(2900));
}

/// Returns an address that drops SYNs because its accept queue is full. It does so until the sockets are
/// dropped.
#[cfg(target_os = "linux")]
fn black_hole() -> (SocketAddr, Vec<Socket>) {
    let listener = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    listener.bind(&local(0).into()).expect("a loopback address");
    listener.listen(0).expect("a bound socket");
    let address = listener.local_addr().expect("a bound socket");
    let mut sockets = vec![listener];
    for _ in 0..3 {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        // The connect is non-blocking. One or two of these fill the queue.
        let _ = socket.connect(&address);
        sockets.push(socket);
    }
    (address.as_socket().expect("an IPv4 address"), sockets)
}

/// The first address is a proxy without a backend, or a node that is not the leader.
async fn an_address_that_accepts_but_does_not_serve_falls_back_to_the_next(adapter: Adapter) {
    for does_greet in [false, true] {
        let (useless, server) = (Scripted::bind(adapter).await, Automatic::start(adapter).await);
        let addresses = [local(useless.port()), local(server.port())];
        let client = Client::builder(adapter)
            .address("name:5225")
            .resolver(move |_| async move { Ok(addresses.to_vec()) })
            .build()
            .expect("a valid configuration");
        tokio::spawn(async move {
            loop {
                let mut peer = useless.accept_ever().await;
                if does_greet && peer.try_greet().await.is_ok() {
                    let _ = peer.try_send(b"Eno_leader\n").await;
                }
            }
        });
        drop(soon(client.acquire("k", OPTIONS)).await.expect("a grant"));
    }
}

/// C13: the lookup counts against the deadline.
async fn a_hanging_lookup_does_not_outlive_the_deadline(adapter: Adapter) {
    let client = Client::builder(adapter)
        .address("name:5225")
        .resolver(|_| std::future::pending::<io::Result<Vec<SocketAddr>>>())
        .build()
        .expect("a valid configuration");
    let began = Instant::now();
    let outcome = soon(client.acquire("k", OPTIONS.wait(Duration::from_secs(1)))).await;
    assert!(outcome.expect_err("no server is serving").unreached().is_some());
    assert_took(began, Duration::from_secs(1));
}

/// CC-4
async fn names_are_resolved_again_for_each_connect(adapter: Adapter) {
    let (old, new) = (Scripted::bind(adapter).await, Automatic::start(adapter).await);
    let lookups = Arc::new(AtomicUsize::new(0));
    let (old_port, new_port) = (old.port(), new.port());
    let client = Client::builder(adapter)
        .address("name:5225")
        .resolver({
            let lookups = Arc::clone(&lookups);
            move |_| {
                let is_early = lookups.fetch_add(1, Ordering::Relaxed) < 2;
                async move { Ok(vec![local(if is_early { old_port } else { new_port })]) }
            }
        })
        .build()
        .expect("a valid configuration");
    let peers = (old.accept_greeted().await, old.accept_greeted().await);
    let _late = old;
    drop(peers);
    // Wait for the client to notice, or the acquire could be lost on a closed connection.
    soon(async {
        while client.is_ready() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    drop(soon(client.acquire("k", OPTIONS)).await.expect("the client follows the new address"));
    assert!(lookups.load(Ordering::Relaxed) > 2);
}

async fn a_name_without_addresses_is_a_failure(adapter: Adapter) {
    let client = Client::builder(adapter)
        .address("name:5225")
        .resolver(|_| async { Ok(Vec::new()) })
        .build()
        .expect("a valid configuration");
    while client.last_failure().is_none() {
        tokio::task::yield_now().await;
    }
    assert_eq!(client.last_failure(), Some(Failure::Lost));
    assert_eq!(client.connect_error().as_deref(), Some("name:5225: the name has no addresses"));
}
