//! Clients against the real server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ticketing_proto::client::{AcquireOptions, Released};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use ticketing_testkit::server::Running;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

on_each_adapter! {
    a_cancelled_acquire_does_not_keep_its_lock,
    many_tasks_exclude_each_other,
}

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

/// Runs a test on two threads.
fn on_two_threads(test: impl Future<Output = ()>) {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime").block_on(test);
}

fn client(adapter: Adapter, server: &Running) -> Client {
    Client::builder(adapter).address(server.address().to_string()).build().expect("a valid configuration")
}

/// C01: each round uses the same key twice, so a cancelled acquire whose grant is not released blocks the
/// next one beyond its wait.
fn a_cancelled_acquire_does_not_keep_its_lock(adapter: Adapter) {
    let server = Running::start(adapter);
    on_two_threads(async {
        let client = client(adapter, &server);
        for round in 0..1000_u32 {
            let cancelled = client.acquire("k", OPTIONS.lease(Duration::from_secs(60)));
            for _ in 0..round % 7 {
                tokio::task::yield_now().await;
            }
            drop(cancelled);
            let ticket = soon(client.acquire("k", OPTIONS)).await.expect("a grant");
            assert_eq!(soon(ticket.release()).await, Ok(Released::Released));
        }
    });
}

/// The lock has one holder at a time, and tokens increase in grant order.
fn many_tasks_exclude_each_other(adapter: Adapter) {
    let server = Running::start(adapter);
    on_two_threads(async {
        let clients = [client(adapter, &server), client(adapter, &server)];
        let latest = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for number in 0..32 {
            let (client, latest) = (clients[number % 2].clone(), Arc::clone(&latest));
            tasks.spawn(async move {
                for _ in 0..20 {
                    let ticket =
                        soon(client.acquire("shared", OPTIONS)).await.expect("the waiter is granted");
                    let token = ticket.token().value();
                    // The value is odd while the lock is held, which reveals a second holder.
                    let before = latest.swap(2 * token + 1, Ordering::SeqCst);
                    assert!(before.is_multiple_of(2) && before < 2 * token, "{before} {token}");
                    tokio::task::yield_now().await;
                    assert_eq!(latest.swap(2 * token, Ordering::SeqCst), 2 * token + 1);
                    assert_eq!(soon(ticket.release()).await, Ok(Released::Released));
                }
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.expect("no assertion fails");
        }
        for client in clients {
            soon(client.close()).await;
        }
    });
}
