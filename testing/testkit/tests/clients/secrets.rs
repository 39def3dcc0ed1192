//! Rotated, revoked and hidden secrets on every adapter, against a real server.

use std::time::Duration;
use std::{fs, thread};

use tempfile::NamedTempFile;
use ticketing_proto::client::{AcquireError, CallError, LockOptions, Loss};
use ticketing_proto::id::RequestId;
use ticketing_proto::server::{Credential, Credentials};
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use ticketing_testkit::server::{Running, config};
use tokio::time::sleep;

on_each_adapter! {
    async
    a_holder_follows_the_rotation_of_its_secret_file,
    a_revoked_secret_is_reported_as_the_cause,
    debug_output_shows_neither_the_secret_nor_a_request_id,
}

fn only(secret: &str) -> Credentials {
    Credentials::new(vec![Credential::new("team", Secret::new(secret.as_bytes()), ["k"]).unwrap()]).unwrap()
}

/// Starts a server that accepts the secret `old`, and a client that reads it from a file.
fn start(adapter: Adapter) -> (Running, Client, NamedTempFile) {
    let start = move || Running::with(adapter, config().with_credentials(only("old")));
    let (server, file) = (thread::spawn(start).join().unwrap(), NamedTempFile::new().unwrap());
    fs::write(&file, "old\n").unwrap();
    let builder = Client::builder(adapter).address(server.address().to_string());
    (server, builder.secret_file(file.path()).unwrap().build().unwrap(), file)
}

fn renewed(lease: u64) -> LockOptions {
    LockOptions::new(Duration::ZERO)
        .wait(Duration::from_secs(60))
        .lease(Duration::from_secs(lease))
        .auto_renew()
}

async fn a_holder_follows_the_rotation_of_its_secret_file(adapter: Adapter) {
    let (server, client, file) = start(adapter);
    let ticket = soon(client.acquire_with(&["k"], &renewed(200))).await.unwrap();
    let waiter = client.acquire_with(&["k"], &renewed(200));
    fs::write(&file, "new\r\n").unwrap();
    server.handle.reload_credentials(None, Secret::default(), Some(only("new")));
    soon(ticket.renew()).await.unwrap();
    assert_eq!(ticket.renewal_error(), None);
    soon(ticket.release()).await.unwrap();
    soon(waiter).await.unwrap();
}

async fn a_revoked_secret_is_reported_as_the_cause(adapter: Adapter) {
    let (server, client, file) = start(adapter);
    let ticket = soon(client.acquire_with(&["k"], &renewed(6))).await.unwrap();
    let waiter = client.acquire_with(&["k"], &renewed(6));
    soon(async {
        while server.handle.usage().waiters.used == 0 {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    drop(file);
    server.handle.reload_credentials(None, Secret::default(), Some(only("new")));
    assert_eq!(soon(waiter).await.unwrap_err(), AcquireError::Auth);
    assert_eq!((soon(ticket.lost()).await, ticket.renewal_error()), (Loss::Expired, Some(CallError::Auth)));
}

async fn debug_output_shows_neither_the_secret_nor_a_request_id(adapter: Adapter) {
    const SECRET: &str = "zzzzzzzz";
    let config = config().with_credentials(only(SECRET));
    let mut text = format!("{config:?}");
    let server = thread::spawn(move || Running::with(adapter, config)).join().unwrap();
    let builder = Client::builder(adapter).address(server.address().to_string());
    let builder = builder.secret(Secret::new(SECRET.as_bytes()));
    text += &format!("{builder:?}");
    let client = builder.build().unwrap();
    let options = renewed(200).request_id(RequestId::from_bytes([b'z'; 16]).unwrap());
    let ticket = soon(client.acquire_with(&["k"], &options)).await.unwrap();
    text +=
        &format!("{:?}", (&server.handle, &client, &options, &ticket, ticket.request_id(), ticket.renew()));
    for shown in [SECRET, "122, 122", "7a7a"] {
        assert!(!text.contains(shown), "{text}");
    }
}
