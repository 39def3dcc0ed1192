//! After a close the standby is the only renewer, and has one connection to a standalone server.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ticketing_host::client::{Client, ClientBuilder, Ticket};
use ticketing_proto::client::Released;
use ticketing_proto::server::{Credential, Credentials};
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::{Adapter, block_on, single_threaded};
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::peer::soon;
use ticketing_testkit::relay::{NewConnections, Relay};
use ticketing_testkit::server::{Running, config};
use ticketing_tokio::runtime::Tokio;
use tokio::task::yield_now;

use super::blocked_workers::options;

/// Returns a builder with one name, which resolves to `addresses`.
fn one_name(addresses: Vec<SocketAddr>) -> ClientBuilder<Tokio> {
    ClientBuilder::new().address("name:1").resolver(move |_| std::future::ready(Ok(addresses.clone())))
}

/// Returns a ticket that has outlived its runtime, and that the standby has renewed once.
fn kept_by_the_standby(builder: ClientBuilder<Tokio>) -> (Client, Ticket) {
    let (client, ticket) = single_threaded().block_on(async {
        let client = builder.build().unwrap();
        let ticket = client.acquire_with(&["k"], &options().lease(Duration::from_secs(15))).await.unwrap();
        (client, ticket)
    });
    await_renewal(&client);
    (client, ticket)
}

fn await_renewal(client: &Client) {
    let renewals = client.stats().renewals;
    wait_until("a renewal", || client.stats().renewals > renewals);
}

fn await_one_connection(server: &Running) {
    wait_until("the server has one connection", || server.handle.connections() == 1);
}

/// Other clients could otherwise fill the server before the first renewal is due, which is after this test.
#[test]
fn the_standby_connects_as_soon_as_the_driver_has_stopped() {
    let server = Running::start(Adapter::Mio);
    let (accepted, _ticket) = single_threaded().block_on(async {
        let client = one_name(vec![server.address()]).build().unwrap();
        let ticket = client.acquire_with(&["k"], &options().lease(Duration::from_secs(250))).await.unwrap();
        soon(async {
            while server.handle.connections() < 2 {
                yield_now().await;
            }
        })
        .await;
        (server.handle.statistics().accepted, ticket)
    });
    wait_until("the standby has connected", || server.handle.statistics().accepted > accepted);
    await_one_connection(&server);
}

#[test]
fn a_connection_that_is_silently_dead_costs_no_renewal_and_no_release() {
    let server = Running::start(Adapter::Mio);
    let relay = Relay::to(server.address());
    let (client, ticket) = kept_by_the_standby(one_name(vec![relay.address]));
    await_one_connection(&server);
    relay.cut_silently();
    await_renewal(&client);
    await_one_connection(&server);
    relay.cut_silently();
    assert_eq!(block_on(ticket.release()), Ok(Released::Released));
}

#[test]
fn a_refused_secret_keeps_its_backoff() {
    let credentials = |secret: &str| {
        let credential = Credential::new("team", Secret::new(secret.as_bytes()), ["k"]).unwrap();
        Credentials::new(vec![credential]).unwrap()
    };
    let server = Running::with(Adapter::Mio, config().with_credentials(credentials("old")));
    let builder =
        ClientBuilder::<Tokio>::new().address(server.address().to_string()).secret(Secret::new(*b"old"));
    let (client, _ticket) = kept_by_the_standby(builder);
    let accepted = || server.handle.statistics().accepted;
    let before = accepted();
    let began = Instant::now();
    server.handle.reload_credentials(None, Secret::default(), Some(credentials("new")));
    wait_until("the lock is lost", || client.stats().lost_tickets == 1);
    let backoffs = began.elapsed().div_duration_f64(Duration::from_millis(3200)).ceil() as u64;
    assert!(
        accepted() - before <= 2 * backoffs,
        "{} connections in {backoffs} backoffs",
        accepted() - before
    );
}

#[test]
fn a_frozen_node_behind_one_name_costs_no_renewal() {
    let server = Running::start(Adapter::Mio);
    let relays = [Relay::to(server.address()), Relay::to(server.address())];
    let (client, ticket) = kept_by_the_standby(one_name(relays.iter().map(|relay| relay.address).collect()));
    // The standby uses one of the two, so it meets at least one frozen node.
    for relay in &relays {
        relay.link().new_connections = NewConnections::Ignored;
        relay.cut_silently();
        await_renewal(&client);
        await_one_connection(&server);
        relay.link().new_connections = NewConnections::Forwarded;
    }
    assert_eq!(block_on(ticket.release()), Ok(Released::Released));
}
