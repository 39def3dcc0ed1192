//! A client with one DNS name fails over from addresses that accept connections but do not respond.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use ticketing_proto::client::{AcquireError, AcquireOptions};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use tokio::time::sleep;

use super::automatic::Automatic;
use super::scripted::Scripted;

on_each_adapter! {
    async
    skips_frozen_nodes_and_followers,
    leaves_a_node_that_stops_after_the_handshake,
    connects_when_every_address_is_slow,
    reports_the_silent_address,
}

/// The wait is shorter than two handshake timeouts, so those alone cannot get past two frozen nodes.
const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(19));

fn client<const N: usize>(adapter: Adapter, ports: [u16; N]) -> Client {
    let addresses = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let builder = Client::builder(adapter).address("name:5225");
    builder.resolver(move |_| async move { Ok(addresses.to_vec()) }).build().unwrap()
}

/// Starts a node that completes each handshake, sends `reply` and then ignores the connection.
async fn greeting_node(adapter: Adapter, reply: &'static [u8]) -> u16 {
    let node = Scripted::bind(adapter).await;
    let port = node.port();
    tokio::spawn(async move {
        let mut open = Vec::new();
        loop {
            let mut peer = node.accept_ever().await;
            if peer.try_greet().await.is_ok() && peer.try_send(reply).await.is_ok() {
                open.push(peer);
            }
        }
    });
    port
}

async fn skips_frozen_nodes_and_followers(adapter: Adapter) {
    let frozen = [Scripted::bind(adapter).await, Scripted::bind(adapter).await];
    let follower = greeting_node(adapter, b"Mleader:5225\n").await;
    let leader = Automatic::start(adapter).await;
    let client = client(adapter, [frozen[0].port(), follower, frozen[1].port(), leader.port()]);
    drop(soon(client.acquire("k", OPTIONS)).await.unwrap());
    assert_eq!(leader.ledger().acquires, 1);
}

async fn leaves_a_node_that_stops_after_the_handshake(adapter: Adapter) {
    let leader = Automatic::start(adapter).await;
    let client = client(adapter, [greeting_node(adapter, b"").await, leader.port()]);
    soon(async {
        while let Err(error) = client.acquire("k", OPTIONS.wait(Duration::from_secs(1))).await {
            assert_matches!(error, AcquireError::Indeterminate | AcquireError::Timeout { .. });
        }
    })
    .await;
    assert_ne!(leader.ledger().acquires, 0);
}

async fn connects_when_every_address_is_slow(adapter: Adapter) {
    let slow = || Automatic::start_at(adapter, |_| Duration::from_millis(700));
    let client = client(adapter, [slow().await.port(), slow().await.port()]);
    assert_eq!(soon(client.acquire("k", OPTIONS)).await.unwrap().key(), "k");
}

async fn reports_the_silent_address(adapter: Adapter) {
    let frozen = [Scripted::bind(adapter).await, Scripted::bind(adapter).await];
    let ports = frozen.each_ref().map(Scripted::port);
    let client = client(adapter, ports);
    soon(async {
        while client.last_failure().is_none() {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    let error = client.connect_error().unwrap();
    assert!(ports.iter().any(|port| error.contains(&format!("127.0.0.1:{port} sent nothing"))), "{error}");
}
