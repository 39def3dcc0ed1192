//! Tokio tickets and clients that outlive their runtime.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_testkit::adapter::{Adapter, single_threaded};
use ticketing_testkit::client::{Client, Ticket};
use ticketing_tokio::{AcquireError, AcquireOptions, ReleaseError};
use tokio::runtime::{Builder, Runtime};

use super::dropping::granted;
use super::scripted::{Peer, Scripted};

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

thread_local! {
    static KEPT: RefCell<Option<Ticket>> = const { RefCell::new(None) };
}

/// Returns a scripted server and a client on separate runtimes, and the server's end of their connection.
fn apart() -> (Runtime, Scripted, Runtime, Client, Peer) {
    let server = single_threaded();
    let scripted = server.block_on(Scripted::bind(Adapter::Tokio));
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let client = scripted.client();
    let client = runtime.block_on(async { client.build() }).expect("a valid configuration");
    let peer = server.block_on(scripted.accept_greeted());
    (server, scripted, runtime, client, peer)
}

#[track_caller]
fn without_waiting<T>(call: impl Future<Output = T>) -> T {
    match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the call waits"),
    }
}

/// C03: with the client's runtime gone, nothing can be sent, but dropping a ticket is still safe.
#[test]
fn tickets_outlive_their_runtime() {
    let (server, _scripted, runtime, client, mut peer) = apart();
    let mut take = |key, token| server.block_on(granted(&client, &mut peer, key, token));
    let inside = take("inside", 1);
    let dropped = [take("dropped", 2), take("dropped-too", 3)];
    let kept = take("kept", 4);
    let released = take("released", 5);
    let sent = client.acquire("sent", OPTIONS);
    server.block_on(peer.next()).expect("the acquire is sent");
    // This ticket is dropped during the runtime's shutdown.
    runtime.spawn(async move {
        let _held = inside;
        std::future::pending::<()>().await;
    });
    drop(runtime);

    let began = Instant::now();
    drop(dropped);
    // Two destructors that waited for their replies would take 5 s each.
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    assert_eq!(without_waiting(released.release()), Err(ReleaseError::Unconfirmed));
    assert_eq!(without_waiting(sent).expect_err("the outcome is unknown"), AcquireError::Indeterminate);
    let late = without_waiting(client.acquire("late", OPTIONS));
    assert_eq!(late.expect_err("the client has stopped"), AcquireError::Closed);
    without_waiting(client.close());
    assert!(!client.is_ready());
    thread::spawn(move || KEPT.set(Some(kept))).join().expect("no panic");
    // Each unsent release is counted after its 5 s timeout, including the explicit one that has no caller
    // left.
    while client.stats().compensations_expired < 5 {
        assert!(began.elapsed() < Duration::from_secs(30), "{:?}", client.stats());
        thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(client.stats().compensations_expired, 5);
}

/// C03, C20: a thread exits while it owns both the runtime and a ticket.
#[test]
fn a_thread_can_exit_with_its_runtime_and_tickets() {
    let ending = thread::spawn(|| {
        let runtime = single_threaded();
        let ticket = runtime.block_on(async {
            let scripted = Scripted::bind(Adapter::Tokio).await;
            let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
            granted(&client, &mut peer, "k", 1).await
        });
        // The ticket's destructor runs at thread exit, along with those of tokio's thread-locals.
        KEPT.set(Some(ticket));
        drop(runtime);
    });
    ending.join().expect("no panic");
}

/// CR-3: models a program that returns early from `main`.
#[test]
fn a_ticket_dropped_just_before_its_runtime_is_released() {
    let (sender, builder) = mpsc::channel();
    let serving = thread::spawn(move || {
        single_threaded().block_on(async {
            let scripted = Scripted::bind(Adapter::Tokio).await;
            sender.send(scripted.client()).expect("the receiver is alive");
            let (mut peer, _silent) = (scripted.accept_greeted().await, scripted.accept().await);
            peer.grant_next("k", 7).await;
            peer.confirm_next("k", 7).await;
        });
    });
    let client = builder.recv().expect("the server listens");
    single_threaded().block_on(async {
        let client = client.build().expect("a valid configuration");
        drop(client.acquire("k", OPTIONS).await.expect("a grant"));
    });
    serving.join().expect("the server receives the release");
}

/// OP-7: the server's write must fail, because no client is left to release a grant.
#[test]
fn dropping_the_runtime_rejects_a_late_grant() {
    let (server, _scripted, runtime, client, mut peer) = apart();
    let _sent = client.acquire("k", OPTIONS);
    let asked = server.block_on(peer.next()).expect("an acquire");
    drop(runtime);
    server.block_on(peer.try_grant(&asked, 7)).expect_err("the peer is gone");
}
