//! Deprecated names keep their behavior. `compat/check` covers runtime inference in `Client::builder()`,
//! which needs a program with a single async adapter.
#![expect(deprecated, reason = "these tests cover the deprecated API")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use mio::{Events, Poll, Token, Waker};
use ticketing_host::client::{self as host, LinkedRuntime};
use ticketing_host::runtime::Runtime;
use ticketing_host::server::Server;
use ticketing_proto::client::{AcquireError, AcquireOptions, BrokerConfig};
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::peer::soon;
use ticketing_testkit::server::config;

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

fn secret() -> Secret {
    Secret::new(*b"reloaded")
}

async fn reload_acquire_and_shut_down<R: Runtime>()
where
    host::Client: LinkedRuntime<R>,
{
    let server = Server::<R>::bind("127.0.0.1:0", config()).await.unwrap();
    let reload: ticketing_tokio::ReloadHandle = server.reload_handle();
    let shutdown: ticketing_async_std::ShutdownHandle = server.shutdown_handle();
    reload.reload(None, secret());
    let address = server.local_addrs()[0].to_string();
    let builder = || host::Client::builder::<R>().address(&*address).max_in_flight(1);
    let requests = async {
        let rejected = builder().build().unwrap().acquire("k", OPTIONS).await;
        assert_eq!(rejected.unwrap_err(), AcquireError::Auth);
        let client = builder().token(secret()).build().unwrap();
        let _ticket = client.try_acquire("k", OPTIONS).await.unwrap();
        let _waiter = client.acquire("k", OPTIONS);
        assert_eq!(client.try_acquire("other", OPTIONS).await.unwrap_err(), AcquireError::ClientCapacity);
        shutdown.shut_down();
    };
    tokio::join!(soon(server.serve()), requests).0.unwrap();
}

#[tokio::test]
async fn tokio_forwarders() {
    reload_acquire_and_shut_down::<ticketing_tokio::runtime::Tokio>().await;
}

#[tokio::test]
async fn async_std_forwarders() {
    reload_acquire_and_shut_down::<ticketing_async_std::runtime::AsyncIo>().await;
}

#[test]
fn mio_forwarders() {
    let server = ticketing_mio::Server::bind("127.0.0.1:0", config()).unwrap();
    let reload: ticketing_mio::ReloadHandle = server.reload_handle();
    let shutdown: ticketing_mio::ShutdownHandle = server.shutdown_handle();
    reload.reload(None, secret());
    let address = server.local_addrs()[0].to_string();
    let serving = thread::spawn(|| server.run());
    let builder = || ticketing_mio::Client::builder().address(&*address).max_in_flight(1);
    assert_eq!(builder().build().unwrap().acquire("k", OPTIONS).unwrap_err(), AcquireError::Auth);
    let client = builder().token(secret()).build().unwrap();
    let ticket = client.try_acquire("k", OPTIONS).unwrap();
    let _waiter = client.begin("k", OPTIONS);
    assert_eq!(client.try_acquire("other", OPTIONS).unwrap_err(), AcquireError::ClientCapacity);
    assert!(host::Client::is_ready(&client));
    assert_eq!(host::Ticket::key(&ticket), "k");
    shutdown.shut_down();
    serving.join().unwrap().unwrap();
}

#[test]
fn embedded_server_reports_connections_and_usage() {
    let server = ticketing_mio::Server::bind("127.0.0.1:0", config()).unwrap();
    let client =
        ticketing_mio::Client::builder().address(server.local_addrs()[0].to_string()).build().unwrap();
    let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(8));
    let waker = Arc::new(Waker::new(poll.registry(), Token(0)).unwrap());
    let mut server = server.embed(poll.registry(), 1..usize::MAX, waker).unwrap();
    let empty = server.usage();
    assert_eq!(server.connections(), 0);
    let mut acquiring = client.begin("k", OPTIONS);
    let _ticket = loop {
        server.turn();
        if let Some(result) = acquiring.claim() {
            break result.unwrap();
        }
        // An interrupted poll is retried in the next iteration.
        if poll.poll(&mut events, Some(Duration::from_millis(10))).is_ok() {
            events.iter().for_each(|event| server.handle_event(event));
        }
    };
    assert_ne!(server.connections(), 0);
    assert_ne!(server.usage(), empty);
}

#[test]
fn custom_driver_rotates_addresses_after_a_failure() {
    let shared: Arc<host::Shared> = host::start(BrokerConfig::new(["name:1"], 0)).unwrap();
    let client = host::Client::of(Arc::clone(&shared));
    let addresses = host::Addresses::new(vec!["name:1".into()]);
    addresses.failed(0, &"refused", &shared);
    assert_eq!(client.connect_error().as_deref(), Some("name:1: refused"));
    let mut resolved = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    ticketing_host::names::put_in_turn(&mut resolved, addresses.failures(0));
    assert_eq!(resolved.map(|address| address.port()), [2, 3, 1]);
    addresses.connected(0, &shared);
    assert_eq!((addresses.failures(0), client.connect_error()), (0, None));
}
