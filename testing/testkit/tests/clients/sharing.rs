//! Semaphores, read-write locks, explained timeouts and watches on every adapter, against a real server.

use std::assert_matches;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use ticketing_proto::client::{AcquireError, CallError, LockOptions};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::sharing::{KeyState, Limit};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::{Client, Ticket};
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{TEST_TIMEOUT, soon};
use ticketing_testkit::port::Port;
use ticketing_testkit::server::{Running, config};
use tokio::time::sleep;

on_each_adapter! {
    async
    a_semaphore_admits_its_limit_and_reuses_slots,
    readers_enter_together_and_do_not_overtake_a_writer,
    a_timeout_names_the_key_that_is_held,
    a_renewing_holder_is_named_after_its_process_unless_it_has_a_label,
    a_timeout_reports_the_clients_own_ticket_and_a_reserved_key,
    a_watch_reports_holders_and_vacancies_but_not_renewals,
    a_watch_continues_across_a_restart,
    a_query_returns_unchanged_when_its_wait_ends,
    a_long_list_of_holders_is_truncated,
    the_base_protocol_refuses_limits_and_queries,
}

const NOW: LockOptions = LockOptions::new(Duration::ZERO);

fn start(adapter: Adapter, address: SocketAddr) -> Running {
    // A tokio server cannot be started from inside the test's runtime.
    thread::spawn(move || Running::on(adapter.default_flavour(), &[address], config()).unwrap())
        .join()
        .unwrap()
}

fn connect(adapter: Adapter, server: &Running) -> Client {
    Client::builder(adapter).address(server.address().to_string()).build().unwrap()
}

fn server_and_client(adapter: Adapter) -> (Running, Client) {
    let server = start(adapter, ([127, 0, 0, 1], 0).into());
    let client = connect(adapter, &server);
    (server, client)
}

async fn hold(client: &Client, key: &str, options: LockOptions) -> Ticket {
    client.acquire_with(&[key], &options).await.unwrap()
}

/// Waits until `key` has `count` waiters.
async fn queued(client: &Client, key: &str, count: u32) {
    soon(async {
        while client.holders(key).await.unwrap().waiting != count {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

fn tokens(state: &KeyState) -> Vec<Token> {
    state.holders.iter().map(|holder| holder.token).collect()
}

async fn a_renewing_holder_is_named_after_its_process_unless_it_has_a_label(adapter: Adapter) {
    let (_server, client) = server_and_client(adapter);
    let label_of = async |key, options| {
        let _ticket = hold(&client, key, options).await;
        client.holders(key).await.unwrap().holders[0].label.clone()
    };
    let default = label_of("default", NOW.auto_renew()).await;
    assert!(default.as_str().ends_with(&format!(" pid {}", std::process::id())), "{default:?}");
    assert_eq!(label_of("empty", NOW.auto_renew().label("")).await.as_str(), "");
    assert_eq!(label_of("fixed", NOW).await.as_str(), "");
}

async fn a_semaphore_admits_its_limit_and_reuses_slots(adapter: Adapter) {
    let (_server, client) = server_and_client(adapter);
    let first = hold(&client, "k", NOW.limit(3)).await;
    let second = hold(&client, "k", NOW.limit(3).label("second")).await;
    let third = hold(&client, "k", NOW.limit(3)).await;
    assert_eq!([first.slot(), second.slot(), third.slot()], [0, 1, 2]);
    let full = client.acquire_with(&["k"], &NOW.limit(3)).await;
    assert_eq!(full.unwrap_err(), AcquireError::Timeout { unreached: None });

    let state = client.holders("k").await.unwrap();
    assert_eq!(tokens(&state), [first.token(), second.token(), third.token()]);
    let listed = &state.holders[1];
    assert_eq!((listed.slot, listed.limit.get(), listed.label.as_str()), (1, 3, "second"));

    let waiter = client.acquire_with(&["k"], &NOW.limit(3).wait(TEST_TIMEOUT));
    second.release().await.unwrap();
    assert_eq!(waiter.await.unwrap().slot(), 1);
}

async fn readers_enter_together_and_do_not_overtake_a_writer(adapter: Adapter) {
    let (_server, client) = server_and_client(adapter);
    let reader = hold(&client, "k", NOW.shared()).await;
    let writer = client.acquire_with(&["k"], &NOW.wait(TEST_TIMEOUT));
    queued(&client, "k", 1).await;
    let readers = [(); 2].map(|()| client.acquire_with(&["k"], &NOW.shared().wait(TEST_TIMEOUT)));
    queued(&client, "k", 3).await;
    drop(reader);
    let writer = writer.await.unwrap();
    assert_eq!(tokens(&client.holders("k").await.unwrap()), [writer.token()]);
    drop(writer);
    let [first, second] = readers;
    let _held = (first.await.unwrap(), second.await.unwrap());
    let state = client.holders("k").await.unwrap();
    assert_eq!(Vec::from_iter(state.holders.iter().map(|holder| holder.limit)), [Limit::SHARED; 2]);
}

async fn a_timeout_names_the_key_that_is_held(adapter: Adapter) {
    let (server, client) = server_and_client(adapter);
    let _held = hold(&connect(adapter, &server), "users", NOW.label("migration")).await;
    let _waiter = client.acquire_with(&["users"], &NOW.wait(6 * TEST_TIMEOUT).long_wait());
    queued(&client, "users", 1).await;
    for wait in [0, 1].map(Duration::from_secs) {
        let options = NOW.wait(wait).response_grace(Duration::from_secs(5)).explain_timeout();
        let text = client.acquire_with(&["orders", "users"], &options).await.unwrap_err().to_string();
        assert!(text.starts_with(r#"timed out: key "users" is held by "migration" for "#), "{text}");
        assert!(text.ends_with(", with 1 other waiter"), "{text}");
    }
}

async fn a_timeout_reports_the_clients_own_ticket_and_a_reserved_key(adapter: Adapter) {
    let (_server, client) = server_and_client(adapter);
    let _held = hold(&client, "a", NOW).await;
    let own = client.acquire_with(&["a"], &NOW.explain_timeout()).await.unwrap_err();
    assert_matches!(own, AcquireError::Blocked { is_own: true, .. });

    let _set = client.acquire_with(&["a", "b"], &NOW.wait(TEST_TIMEOUT));
    queued(&client, "b", 1).await;
    let reserved = client.acquire_with(&["b"], &NOW.explain_timeout()).await.unwrap_err();
    assert!(reserved.blocker().is_some_and(|blocker| blocker.reserved), "{reserved}");
    let state = client.holders("b").await.unwrap();
    assert!(state.is_free() && state.needs.iter().map(Key::as_str).eq(["a"]), "{state:?}");
}

async fn a_watch_reports_holders_and_vacancies_but_not_renewals(adapter: Adapter) {
    let (server, client) = server_and_client(adapter);
    let observer = connect(adapter, &server);
    let mut watch = observer.watch("k");
    assert!(soon(watch.next()).await.unwrap().unwrap().is_free());
    let ticket = hold(&client, "k", NOW).await;
    assert_eq!(tokens(&soon(watch.next()).await.unwrap().unwrap()), [ticket.token()]);

    assert!(pin!(watch.next()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    ticket.renew().await.unwrap();
    assert!(observer.holders("k").await.unwrap().holders[0].renews);
    ticket.release().await.unwrap();
    assert!(soon(watch.next()).await.unwrap().unwrap().is_free());

    drop(observer.close());
    assert_eq!((soon(watch.next()).await, watch.next().await), (Some(Err(CallError::Closed)), None));
}

async fn a_watch_continues_across_a_restart(adapter: Adapter) {
    let port = Port::reserve();
    let server = start(adapter, port.address());
    let client = connect(adapter, &server);
    let mut watch = client.watch("k");
    assert!(soon(watch.next()).await.unwrap().unwrap().is_free());
    assert!(pin!(watch.next()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(server);
    let server = start(adapter, port.address());
    let ticket = hold(&connect(adapter, &server), "k", NOW).await;
    assert_eq!(tokens(&soon(watch.next()).await.unwrap().unwrap()), [ticket.token()]);
}

async fn a_query_returns_unchanged_when_its_wait_ends(adapter: Adapter) {
    let (_server, client) = server_and_client(adapter);
    let ticket = hold(&client, "k", NOW).await;
    let known = client.holders("k").await.unwrap().version;
    assert_eq!(client.query("k", Some(known), Duration::from_secs(1)).await.unwrap().version, known);
    let change = client.query("k", Some(known), 6 * TEST_TIMEOUT);
    drop(ticket);
    assert!(soon(change).await.unwrap().is_free());
}

async fn a_long_list_of_holders_is_truncated(adapter: Adapter) {
    let (_server, client) = server_and_client(adapter);
    let mut tickets = Vec::new();
    for _ in 0..20 {
        tickets.push(hold(&client, "k", NOW.shared().label("l".repeat(128))).await);
    }
    let state = client.holders("k").await.unwrap();
    assert_eq!((state.holder_count, state.is_truncated()), (20, true));
    assert_eq!(tokens(&state), Vec::from_iter(tickets[..15].iter().map(Ticket::token)));
}

async fn the_base_protocol_refuses_limits_and_queries(adapter: Adapter) {
    let (server, client) = server_and_client(adapter);
    let base =
        Client::builder(adapter).address(server.address().to_string()).base_protocol(true).build().unwrap();
    assert_eq!(base.acquire_with(&["k"], &NOW.limit(2)).await.unwrap_err(), AcquireError::Unsupported);
    assert_eq!(base.holders("k").await, Err(CallError::Unsupported));
    assert!(client.holders("k").await.unwrap().is_free());
}

#[test]
fn the_blocking_client_watches_with_an_iterator() {
    let server = Running::start(Adapter::Mio);
    let client = ticketing_mio::ClientBuilder::new().address(server.address().to_string()).build().unwrap();
    let mut watch = client.watch("k");
    assert!(watch.next().unwrap().unwrap().is_free());
    assert_eq!((watch.claim(), watch.next_timeout(Duration::ZERO)), (None, None));
    let tickets = [(); 2].map(|()| client.acquire_with(&["k"], &NOW.limit(2)).unwrap());
    assert_eq!(tickets.each_ref().map(ticketing_mio::Ticket::slot), [0, 1]);
    let full = watch.by_ref().map(Result::unwrap).find(|state| state.holder_count == 2).unwrap();
    assert_eq!(client.holders("k").unwrap().version, full.version);
    assert_matches!(Vec::from_iter(client.watch("a b"))[..], [Err(CallError::InvalidKey(_))]);
}
