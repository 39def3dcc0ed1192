//! A `ticketing-mio` client embedded in an application's event loop.

use std::assert_matches;
use std::io::{self, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use ticketing_mio::{
    AcquireError, AcquireOptions, Cancelled, Client, ClientBuilder, EmbeddedClient, LockOptions, Loss,
    ReleaseError, Released, Secret, Server, ServerConfig, fresh_tokens,
};

use ticketing_testkit::own_loop::Loop;
use ticketing_testkit::peer::{Peer, TEST_TIMEOUT};

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

/// An event loop that drives an embedded client.
struct ClientLoop(Loop);

impl ClientLoop {
    fn client(&self, address: &str) -> (Client, EmbeddedClient) {
        let builder = ClientBuilder::new().address(address);
        builder.embed(self.0.poll.registry(), 5..7, Arc::clone(&self.0.waker)).unwrap()
    }

    /// Runs the loop until `claim` returns a value.
    fn until<T>(&mut self, connections: &mut EmbeddedClient, mut claim: impl FnMut() -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            if let Some(outcome) = claim() {
                return outcome;
            }
            assert!(start.elapsed() < Duration::from_secs(30), "timed out waiting for the event");
            self.round(connections);
        }
    }

    fn round(&mut self, connections: &mut EmbeddedClient) {
        self.0.poll.poll(&mut self.0.events, connections.next_timeout()).unwrap();
        self.0.events.iter().for_each(|event| connections.handle_event(event));
        connections.turn();
    }
}

/// Returns the address of a server that runs until the process exits.
fn server() -> String {
    let server =
        Server::bind("127.0.0.1:0", ServerConfig::new(Secret::default(), fresh_tokens().unwrap())).unwrap();
    let address = server.local_addrs()[0].to_string();
    thread::spawn(move || server.run());
    address
}

#[test]
fn results_can_be_claimed_after_the_loop_runs() {
    let mut event_loop = ClientLoop(Loop::start());
    let (client, mut connections) = event_loop.client(&server());
    let (mut first, mut second) = (client.begin("k", OPTIONS), client.begin("k", OPTIONS));
    assert!(first.claim().is_none(), "the event loop has not run yet");
    let ticket = event_loop.until(&mut connections, || first.claim()).expect("a grant");
    assert!(second.claim().is_none(), "the second acquire is still waiting");
    // The poll timeout is capped because it may stop during a host suspend, while the deadline does not.
    assert!(connections.next_timeout().unwrap() <= Duration::from_secs(1));
    let mut releasing = ticket.begin_release();
    assert_eq!(event_loop.until(&mut connections, || releasing.claim()), Ok(Released::Released));
    let ticket = event_loop.until(&mut connections, || second.claim()).expect("the waiter is granted");
    // The next turns release the dropped ticket, so the third acquire succeeds long before the lease expires.
    drop(ticket);
    let mut third = client.begin("k", OPTIONS);
    drop(event_loop.until(&mut connections, || third.claim()).expect("the key is free"));
    client.begin_close();
    while !connections.is_over() {
        event_loop.round(&mut connections);
    }
}

/// Blocking calls from other threads wake the loop.
#[test]
fn other_threads_can_make_blocking_calls() {
    let mut event_loop = ClientLoop(Loop::start());
    let (client, mut connections) = event_loop.client(&server());
    let blocking = thread::spawn(move || {
        for _ in 0..100 {
            assert_eq!(client.acquire("k", OPTIONS).expect("a grant").release(), Ok(Released::Released));
        }
        client.close();
    });
    while !connections.is_over() {
        event_loop.round(&mut connections);
    }
    blocking.join().unwrap();
}

/// C03: with the loop gone, nothing can be sent, but dropping a ticket is still safe.
#[test]
fn tickets_outlive_their_loop() {
    let mut event_loop = ClientLoop(Loop::start());
    let (client, mut connections) = event_loop.client(&server());
    let mut take = |key| {
        let mut acquiring = client.begin(key, OPTIONS);
        event_loop.until(&mut connections, || acquiring.claim()).expect("a grant")
    };
    let dropped = take("dropped");
    let released = take("released");
    drop(connections);
    drop(dropped);
    // Each result is ready immediately, so no call waits for a reply or a timeout.
    assert_eq!(released.begin_release().claim(), Some(Err(ReleaseError::Unconfirmed)));
    assert_matches!(client.begin("late", OPTIONS).claim(), Some(Err(AcquireError::Closed)));
    // Only the loop runs timeouts, so a close that waited would never return.
    client.close();
}

/// CR-3: models a program that exits together with its loop.
#[test]
fn a_ticket_dropped_just_before_its_loop_is_released() {
    let mut event_loop = ClientLoop(Loop::start());
    let address = server();
    let mut take = || {
        let (client, mut connections) = event_loop.client(&address);
        let mut acquiring = client.begin("k", OPTIONS);
        (event_loop.until(&mut connections, || acquiring.claim()).expect("the key is free"), connections)
    };
    let (ticket, connections) = take();
    drop(ticket);
    drop(connections);
    drop(take());
}

/// OP-7: the server's write must fail, because no client is left to release a grant.
#[test]
fn dropping_the_loop_rejects_a_late_grant() {
    let mut event_loop = ClientLoop(Loop::start());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (client, mut connections) = event_loop.client(&listener.local_addr().unwrap().to_string());
    let _sent = client.begin("k", OPTIONS);
    let asked = thread::spawn(move || {
        let mut peer = Peer::from_stream(listener.accept().unwrap().0);
        peer.greet();
        peer.request().expect("an acquire");
        peer
    });
    event_loop.until(&mut connections, || asked.is_finished().then_some(()));
    drop(connections);
    asked.join().unwrap().stream.write_all(b"A").expect_err("the peer is gone");
}

#[test]
fn an_invalid_embedding_is_rejected() {
    let event_loop = ClientLoop(Loop::start());
    let embed = |client: ClientBuilder, tokens| {
        let embedded = client.embed(event_loop.0.poll.registry(), tokens, Arc::clone(&event_loop.0.waker));
        let error = embedded.expect_err("the configuration is invalid");
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        error.to_string()
    };
    let one = || ClientBuilder::new().address("a:1");
    assert_eq!(embed(one(), 5..6), "2 mio tokens are needed, and the range has 1");
    assert_eq!(embed(one().addresses(["b:1", "c:1"]), 5..7), "3 mio tokens are needed, and the range has 2");
    assert!(embed(ClientBuilder::new(), 5..7).contains("no address is configured"));
}

#[test]
fn the_loop_frees_a_detached_lock_by_its_request_id() {
    let mut event_loop = ClientLoop(Loop::start());
    let (client, mut connections) = event_loop.client(&server());
    let options = LockOptions::from(OPTIONS).lease(Duration::from_secs(250)).auto_renew();
    let mut acquiring = client.begin_with(&["k"], &options);
    let ticket = event_loop.until(&mut connections, || acquiring.claim()).unwrap();
    let request_id = ticket.request_id().unwrap();
    ticket.detach();

    let mut cancelling = client.begin_cancel(request_id);
    assert_eq!(event_loop.until(&mut connections, || cancelling.claim()), Ok(Cancelled::Hold));
    let mut acquiring = client.begin_with(&["k"], &options);
    drop(event_loop.until(&mut connections, || acquiring.claim()).unwrap());
}

#[test]
fn the_loop_renews_and_expiry_is_still_reported_after_it_stops() {
    let mut event_loop = ClientLoop(Loop::start());
    let (client, mut connections) = event_loop.client(&server());
    let options = LockOptions::from(OPTIONS).lease(Duration::from_secs(3)).auto_renew();
    let mut acquiring = client.begin_with(&["k"], &options);
    let ticket = event_loop.until(&mut connections, || acquiring.claim()).unwrap();
    event_loop.until(&mut connections, || (ticket.expires_at() > ticket.valid_until()).then_some(()));
    let mut renewing = ticket.begin_renew(None);
    let expiry = event_loop.until(&mut connections, || renewing.claim()).unwrap();

    let (sender, losses) = mpsc::channel();
    ticket.on_loss(move |loss| sender.send((loss, ticketing_mio::now() >= expiry)).unwrap()).unwrap();
    drop(connections);
    assert_eq!(losses.recv_timeout(TEST_TIMEOUT), Ok((Loss::Expired, true)));
    assert_eq!(ticket.remaining(), Duration::ZERO);
}
