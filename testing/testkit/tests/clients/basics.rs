//! Basic client behaviour and errors.

use std::time::{Duration, Instant, SystemTime};

use ticketing_host::client::ClientClosed;
use ticketing_proto::client::{AcquireError, AcquireOptions, Failure, Released};
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;

use super::automatic::Automatic;
use super::scripted::{Scripted, assert_took, key_of};

on_each_adapter! {
    async
    a_ticket_reports_its_remaining_validity,
    a_refused_secret_is_reported,
    wait_ready_completes_on_connect_or_close,
    a_connect_error_is_reported,
    close_handles_an_unclaimed_grant,
    dropping_the_last_handle_closes_the_client,
    #[cfg(target_os = "linux")] idle_connections_use_tcp_keepalive,
    requests_that_fill_the_socket_arrive_whole_and_once,
    the_default_response_grace_is_one_second,
    a_grant_claimed_after_the_deadline_is_released,
    replies_before_a_reset_are_processed,
}

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

async fn a_ticket_reports_its_remaining_validity(adapter: Adapter) {
    let server = Automatic::start(adapter).await;
    let client = server.client().build().expect("a valid configuration");
    let begin = ticketing_host::clock::now();
    let ticket = soon(client.acquire("k", OPTIONS.lease(Duration::from_secs(100)))).await.expect("granted");
    let validity = Duration::from_millis(99_900);
    assert!(ticket.remaining() <= validity);
    assert!(ticket.valid_until() >= begin + validity);
    let at = ticket.valid_until_estimate().duration_since(SystemTime::now()).expect("a future time");
    assert!(at.abs_diff(ticket.remaining()) < Duration::from_secs(10), "{at:?}");
}

/// `AU-2`, `CC-3`
async fn a_refused_secret_is_reported(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let client = scripted.client().secret(Secret::new(*b"wrong")).build().expect("a valid configuration");
    let acquiring = client.acquire("k", OPTIONS);
    let (mut one, mut other) = (scripted.accept_greeted().await, scripted.accept_greeted().await);
    one.send(b"Eauth_failed\n").await;
    other.send(b"Eauth_failed\n").await;
    assert_eq!(soon(acquiring).await.expect_err("the secret is refused"), AcquireError::Auth);
    assert_eq!(client.last_failure(), Some(Failure::Auth));
    assert!(
        !format!("{client:?} {:?}", Client::builder(adapter).secret(Secret::new(*b"wrong")))
            .contains("wrong")
    );
}

async fn wait_ready_completes_on_connect_or_close(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let client = scripted.client().build().expect("a valid configuration");
    let mut peer = scripted.accept().await;
    assert!(!client.is_ready());
    let (ready, ()) = tokio::join!(soon(client.wait_ready()), peer.greet());
    assert_eq!(ready, Ok(()));
    assert!(client.is_ready());
    soon(client.close()).await;
    assert_eq!(soon(client.wait_ready()).await, Err(ClientClosed));
    assert_eq!(peer.next().await, None, "the connection is closed");
}

async fn a_connect_error_is_reported(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, port) = (scripted.client(), scripted.port());
    drop(scripted);
    let client = client.build().expect("a valid configuration");
    soon(async {
        while client.last_failure().is_none() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let error =
        soon(client.acquire("k", OPTIONS.wait(Duration::from_secs(1)))).await.expect_err("the peer is gone");
    assert_eq!(client.last_failure(), Some(Failure::Lost));
    let message = client.connect_error().expect("a connect error");
    let unreached = error.unreached().expect("no server was reached");
    assert_eq!((unreached.connect_error.as_ref(), unreached.failure), (Some(&message), Some(Failure::Lost)));
    assert!(error.to_string().contains(&*message), "{error}");
    assert!(message.starts_with(&format!("127.0.0.1:{port}: ")), "{message}");
    assert!(message.contains("refused"), "{message}");
    let waiting = client.wait_ready();
    soon(client.close()).await;
    assert_eq!(soon(waiting).await, Err(ClientClosed));
}

/// CC-6, CR-3: a grant that arrived before the close can still be claimed, and is released otherwise.
async fn close_handles_an_unclaimed_grant(adapter: Adapter) {
    for is_fetched in [true, false] {
        let scripted = Scripted::bind(adapter).await;
        let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
        let granted = client.acquire("k", OPTIONS);
        peer.grant_next("k", 7).await;
        // Once the sentinel's grant arrives, the first grant has been read.
        let sentinel = client.acquire("sentinel", OPTIONS);
        peer.grant_next("sentinel", 8).await;
        let releasing = soon(sentinel).await.expect("a grant").release();
        peer.confirm_next("sentinel", 8).await;
        assert_eq!(soon(releasing).await, Ok(Released::Released), "no pending release delays the close");
        let closing = client.close();
        if is_fetched {
            let releasing = soon(granted).await.expect("the acquire was granted").release();
            peer.confirm_next("k", 7).await;
            assert_eq!(soon(releasing).await, Ok(Released::Released));
        } else {
            drop(granted);
            peer.confirm_next("k", 7).await;
        }
        soon(closing).await;
        assert_eq!(peer.next().await, None);
    }
}

/// Dropping the last handle closes the client after its pending releases are sent.
async fn dropping_the_last_handle_closes_the_client(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
    let acquiring = client.clone().acquire("k", OPTIONS);
    drop(client);
    peer.grant_next("k", 7).await;
    let ticket = soon(acquiring).await.expect("the ticket keeps the connections open");
    drop(ticket);
    peer.confirm_next("k", 7).await;
    assert_eq!(peer.next().await, None);
    while tokio::runtime::Handle::current().metrics().num_alive_tasks() > 0 {
        tokio::task::yield_now().await;
    }
}

/// TR-11
#[cfg(target_os = "linux")]
async fn idle_connections_use_tcp_keepalive(adapter: Adapter) {
    const KEEPALIVE: &str = "02:";
    let scripted = Scripted::bind(adapter).await;
    let (_client, _usable, _silent) = scripted.one(scripted.client()).await;
    let remote = format!("0100007F:{:04X}", scripted.port());
    // The retransmission timer runs first, until the handshake response is acknowledged.
    soon(async {
        loop {
            let table = std::fs::read_to_string("/proc/self/net/tcp").expect("procfs is mounted");
            let is_probed = |line: &&str| {
                let fields: Vec<_> = line.split_whitespace().collect();
                fields.get(2) == Some(&remote.as_str())
                    && fields.get(5).is_some_and(|timer| timer.starts_with(KEEPALIVE))
            };
            if table.lines().filter(is_probed).count() == 2 {
                return;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Overfills the socket buffers while the server is not reading, which causes short and blocked writes.
async fn requests_that_fill_the_socket_arrive_whole_and_once(adapter: Adapter) {
    // 4.4 MB, more than Linux buffers for a sender.
    const COUNT: usize = 32_000;
    let scripted = Scripted::bind_narrow(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client().max_in_flight(COUNT)).await;
    let key = |number: usize| format!("{number:0>128}");
    let options = OPTIONS.wait(Duration::from_secs(255));
    let acquiring: Vec<_> = (0..COUNT).map(|number| client.acquire(&key(number), options)).collect();
    // Let the client's task write until the socket blocks.
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
    for number in 0..COUNT {
        let asked = peer.next().await.expect("an acquire");
        assert_eq!(key_of(&asked), key(number));
    }
    drop(acquiring);
}

/// CA-12: the default grace makes an ordinary timeout definite.
async fn the_default_response_grace_is_one_second(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
    let began = Instant::now();
    let acquiring = client.acquire("k", OPTIONS.wait(Duration::from_secs(5)));
    peer.next().await.expect("an acquire");
    assert_eq!(soon(acquiring).await.expect_err("no answer"), AcquireError::Indeterminate);
    assert_took(began, Duration::from_secs(6));
}

/// CA-7: the grant arrives in time, but the caller polls it only after the deadline.
async fn a_grant_claimed_after_the_deadline_is_released(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
    let began = Instant::now();
    let slow = client.acquire("slow", OPTIONS.wait(Duration::from_secs(10)));
    peer.grant_next("slow", 7).await;
    peer.confirm_next("slow", 7).await;
    assert_took(began, Duration::from_secs(10));
    assert_eq!(soon(slow).await.expect_err("the deadline has passed"), AcquireError::Indeterminate);
}

/// `CA-9`
async fn replies_before_a_reset_are_processed(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
    let answered = client.acquire("answered", OPTIONS);
    let unanswered = client.acquire("unanswered", OPTIONS);
    peer.grant_next("answered", 1).await;
    peer.next().await.expect("an acquire");
    peer.reset();
    drop(soon(answered).await.expect("a grant"));
    assert_eq!(soon(unanswered).await.expect_err("the outcome is unknown"), AcquireError::Indeterminate);
}
