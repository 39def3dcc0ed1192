//! C16: a client's pending work stays bounded while the server is frozen.

use std::time::Duration;

use ticketing_proto::client::AcquireOptions;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use tokio::runtime::Handle;

use super::automatic::Automatic;

on_each_adapter! {
    async
    cancelled_acquires_do_not_pile_up,
    dropped_tickets_do_not_pile_up,
}

const COUNT: usize = 10_000;
const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1))
    .wait(Duration::from_secs(255))
    .lease(Duration::from_secs(250));

/// At most `max_in_flight` acquires are sent, and the rest are dropped.
async fn cancelled_acquires_do_not_pile_up(adapter: Adapter) {
    const IN_FLIGHT: usize = 64;
    let server = Automatic::start(adapter).await;
    let client = server.client().max_in_flight(IN_FLIGHT).build().expect("a valid configuration");
    soon(client.wait_ready()).await.expect("the client is open");
    let tasks = Handle::current().metrics().num_alive_tasks();
    server.freeze(true);
    for number in 0..COUNT {
        let acquiring = client.acquire(&format!("k{number}"), OPTIONS);
        tokio::task::yield_now().await;
        drop(acquiring);
    }
    // Allow for the tasks of the client's second connection, which may have opened since.
    assert!(Handle::current().metrics().num_alive_tasks() < tasks + 8, "an acquire must not spawn a task");
    server.freeze(false);
    soon(client.close()).await;
    let ledger = server.ledger();
    assert!(ledger.acquires <= IN_FLIGHT, "{} were sent", ledger.acquires);
    // A release that is unanswered for 1 s is also sent on the other connection.
    assert!(ledger.releases >= ledger.acquires);
    assert!(ledger.live.is_empty());
}

/// The client queues 512 releases until the server resumes, and counts the rest as overflowed.
async fn dropped_tickets_do_not_pile_up(adapter: Adapter) {
    let server = Automatic::start(adapter).await;
    let client = server.client().max_in_flight(COUNT).build().expect("a valid configuration");
    let acquiring: Vec<_> = (0..COUNT).map(|number| client.acquire(&format!("k{number}"), OPTIONS)).collect();
    let mut tickets = Vec::new();
    for acquiring in acquiring {
        tickets.push(soon(acquiring).await.expect("a grant"));
    }
    server.freeze(true);
    drop(tickets);
    assert_eq!(client.stats().compensations_overflowed, (COUNT - 512) as u64);
    server.freeze(false);
    soon(client.close()).await;
    let stats = client.stats();
    assert_eq!((stats.compensations_overflowed, stats.compensations_expired), ((COUNT - 512) as u64, 0));
    assert!(server.ledger().releases >= 512);
    assert_eq!(server.ledger().live.len(), COUNT - 512, "the rest are left to expire");
}
