//! Renewal, loss and key sets on every adapter, against a real server.

use std::assert_matches;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use ticketing_proto::client::{
    AcquireError, AcquireOptions, CallError, Cancelled, LockOptions, Loss, Released, WrongService,
};
use ticketing_proto::id::{RequestId, Token};
use ticketing_proto::key::KeyRef;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{TEST_TIMEOUT, soon};
use ticketing_testkit::port::Port;
use ticketing_testkit::server::Running;
use tokio::time::sleep;

on_each_adapter! {
    async
    renewal_outlasts_the_lease_and_survives_the_loss_of_another_lock,
    max_hold_ends_a_renewed_ticket,
    expiry_is_reported_on_both_protocols_when_the_server_is_gone,
    a_ticket_keeps_renewing_after_its_client_is_dropped,
    a_ticket_gains_no_validity_after_the_close,
    a_key_set_is_held_and_released_as_a_whole,
    releasing_or_cancelling_a_lock_invalidates_its_ticket,
    a_detached_lock_is_renewed_and_cancelled_by_id,
    the_base_protocol_refuses_extended_calls_before_taking_a_lock,
    an_address_may_be_a_comma_separated_list,
}

const NOW: AcquireOptions = AcquireOptions::new(Duration::ZERO);
const LEASE: Duration = Duration::from_secs(3);

fn short() -> LockOptions {
    LockOptions::from(NOW).lease(LEASE)
}

fn connect(adapter: Adapter, server: &Running, base_protocol: bool) -> Client {
    Client::builder(adapter)
        .address(server.address().to_string())
        .base_protocol(base_protocol)
        .build()
        .unwrap()
}

fn start(adapter: Adapter) -> (Running, Client) {
    // A tokio server cannot be started from inside the test's runtime.
    let server = thread::spawn(move || Running::start(adapter)).join().unwrap();
    let client = connect(adapter, &server, false);
    (server, client)
}

fn break_lock(server: &Running, key: &str, token: Token) {
    assert_eq!(server.handle.admin().break_hold(KeyRef::for_client(key).unwrap(), token), Ok(true));
}

async fn renewal_outlasts_the_lease_and_survives_the_loss_of_another_lock(adapter: Adapter) {
    let (server, client) = start(adapter);
    let kept = client.acquire_with(&["kept"], &short().auto_renew()).await.unwrap();
    let broken = client.acquire_with(&["broken"], &short().auto_renew()).await.unwrap();
    let watch = kept.watch();
    break_lock(&server, "broken", broken.token());
    sleep(LEASE + LEASE / 10).await;
    assert_eq!((soon(broken.lost()).await, broken.remaining()), (Loss::NotHeld, Duration::ZERO));
    assert_eq!(broken.renew().await, Err(CallError::NotHeld));
    assert!(kept.loss().is_none() && kept.expires_at() > kept.valid_until());
    assert_eq!(kept.release().await, Ok(Released::Released));
    assert_eq!(soon(watch).await, None);
}

async fn max_hold_ends_a_renewed_ticket(adapter: Adapter) {
    let (_server, client) = start(adapter);
    let ticket = client.acquire_with(&["k"], &short().auto_renew().max_hold(LEASE / 2)).await.unwrap();
    assert!(ticket.remaining() <= LEASE / 2);
    assert_eq!((soon(ticket.lost()).await, ticket.remaining()), (Loss::MaxHold, Duration::ZERO));
}

async fn expiry_is_reported_on_both_protocols_when_the_server_is_gone(adapter: Adapter) {
    let (server, client) = start(adapter);
    let base = connect(adapter, &server, true).acquire("base", NOW.lease(LEASE)).await.unwrap();
    let renewed = client.acquire_with(&["k"], &short().auto_renew()).await.unwrap();
    drop(server);
    let losses = soon(async { tokio::join!(tokio::spawn(base.watch()), renewed.lost()) }).await;
    assert_eq!((losses.0.unwrap(), losses.1), (Some(Loss::Expired), Loss::Expired));
}

async fn a_ticket_keeps_renewing_after_its_client_is_dropped(adapter: Adapter) {
    let (_server, client) = start(adapter);
    let ticket = client.acquire("k", NOW).await.unwrap();
    drop(client);
    assert_eq!(ticket.renew_for(Duration::from_secs(200)).await, Ok(ticket.expires_at()));
    assert!(ticket.remaining() > Duration::from_secs(100));
    assert_matches!(ticket.renew_for(Duration::MAX).await, Err(CallError::UnsupportedDuration(_)));
}

async fn a_ticket_gains_no_validity_after_the_close(adapter: Adapter) {
    let (_server, client) = start(adapter);
    let ticket = client.acquire_with(&["k"], &short().auto_renew()).await.unwrap();
    drop(client.close());
    assert_eq!(ticket.renew().await, Err(CallError::Closed));
    assert_eq!((soon(ticket.lost()).await, ticket.remaining()), (Loss::Closed, Duration::ZERO));
}

async fn a_key_set_is_held_and_released_as_a_whole(adapter: Adapter) {
    let (_server, client) = start(adapter);
    let ticket = client.acquire_with(&["b", "a", "b"], &LockOptions::from(NOW).label("job")).await.unwrap();
    assert!(ticket.keys().eq(["a", "b"]));
    assert_eq!(client.acquire("b", NOW).await.unwrap_err(), AcquireError::Timeout { unreached: None });
    assert_eq!(client.release("b", ticket.token()).unwrap().await, Ok(Released::Released));
    assert_eq!(ticket.loss(), Some(Loss::NotHeld));
    drop(client.acquire("a", NOW).await.unwrap());
}

async fn releasing_or_cancelling_a_lock_invalidates_its_ticket(adapter: Adapter) {
    let (server, client) = start(adapter);
    let base = connect(adapter, &server, true);
    let ticket = base.acquire("base", NOW).await.unwrap();
    drop(base.release("other", ticket.token()));
    assert_eq!(ticket.loss(), None);
    drop(base.release("base", ticket.token()));
    assert_eq!(ticket.remaining(), Duration::ZERO);

    let ticket = client.acquire("k", NOW).await.unwrap();
    drop(client.cancel(ticket.request_id().unwrap()));
    assert_eq!(ticket.remaining(), Duration::ZERO);
}

async fn a_detached_lock_is_renewed_and_cancelled_by_id(adapter: Adapter) {
    let (server, client) = start(adapter);
    let ticket = client.acquire("k", NOW).await.unwrap();
    let (token, id) = (ticket.token(), ticket.request_id().unwrap());
    ticket.detach();
    soon(client.close()).await;
    let other = connect(adapter, &server, false);
    other.ping().await.unwrap();
    let wrong = RequestId::from_bytes([1; 16]).unwrap();
    assert_eq!(other.renew("k", token, wrong, LEASE).unwrap().await, Err(CallError::NotHeld));
    other.renew("k", token, id, LEASE).unwrap().await.unwrap();
    assert_eq!(other.cancel(id).await, Ok(Cancelled::Hold));
    assert_eq!(other.renew("k", token, id, LEASE).unwrap().await, Err(CallError::NotHeld));
}

async fn the_base_protocol_refuses_extended_calls_before_taking_a_lock(adapter: Adapter) {
    let (server, _) = start(adapter);
    let client = connect(adapter, &server, true);
    for (keys, options) in
        [(&["k"][..], short().auto_renew()), (&["k"], short().label("x")), (&["k", "l"], short())]
    {
        assert_eq!(client.acquire_with(keys, &options).await.unwrap_err(), AcquireError::Unsupported);
    }
    let ticket = client.acquire_with(&["k"], &LockOptions::from(NOW).label_if_supported("x")).await.unwrap();
    assert_eq!((server.handle.statistics().granted_at_once, client.is_extended()), (1, false));
    assert_eq!(ticket.renew().await, Err(CallError::Unsupported));
    assert_eq!(ticket.loss(), None);
}

async fn an_address_may_be_a_comma_separated_list(adapter: Adapter) {
    let (server, _) = start(adapter);
    let acquire =
        async |list: String| Client::builder(adapter).address(list).build().unwrap().acquire("k", NOW).await;
    drop(acquire(format!("{0}, {0},\n", server.address())).await.unwrap());
    // Only a client that has several entries, and reaches the second, can know that the server is standalone.
    let closed = Port::reserve();
    let refused = acquire(format!("{}, {}", closed.address(), server.address())).await;
    assert_eq!(refused.unwrap_err(), AcquireError::WrongService(WrongService::Standalone));
    Client::builder(adapter).address(" , ").build().unwrap_err();
}

#[test]
fn a_blocking_client_renews_while_its_caller_is_busy() {
    let server = Running::start(Adapter::Mio);
    let client = ticketing_mio::ClientBuilder::new().address(server.address().to_string()).build().unwrap();
    let ticket = client.acquire_with(&["k"], &short().auto_renew()).unwrap();
    let (sender, losses) = mpsc::channel();
    thread::sleep(LEASE + LEASE / 10);
    assert_eq!(ticket.wait_lost_timeout(Duration::from_millis(1)), None);
    ticket.on_loss(move |loss| sender.send(loss).unwrap()).unwrap();
    break_lock(&server, "k", ticket.token());
    assert_eq!(ticket.renew(), Err(CallError::NotHeld));
    assert_eq!((losses.recv_timeout(TEST_TIMEOUT), ticket.wait_lost()), (Ok(Loss::NotHeld), Loss::NotHeld));
}
