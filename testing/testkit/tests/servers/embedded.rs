//! A `ticketing-mio` server embedded in an application's event loop.

use std::assert_matches;
use std::io::{self, Read as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use ticketing_conformance::wire::Reply;
use ticketing_host::server::StateStore;
use ticketing_mio::{EmbeddedServer, Server};
use ticketing_proto::id::Token;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::own_loop::Loop;
use ticketing_testkit::peer::{Peer, Received, TEST_TIMEOUT};
use ticketing_testkit::port::retry_until_free;
use ticketing_testkit::server::{config, limited};

fn run_once(event_loop: &mut Loop, servers: &mut [EmbeddedServer]) {
    let timeout = servers.iter().filter_map(EmbeddedServer::next_timeout).min();
    event_loop.poll.poll(&mut event_loop.events, timeout.or(Some(TEST_TIMEOUT))).unwrap();
    for server in &mut *servers {
        event_loop.events.iter().for_each(|event| server.handle_event(event));
        server.turn();
    }
}

/// Each server has its own range of mio tokens, and both receive all events.
#[test]
fn two_servers_share_a_loop() {
    let mut event_loop = Loop::start();
    let bound = [0, 1].map(|_| Server::bind("127.0.0.1:0", config()).unwrap());
    let addresses = bound.each_ref().map(|server| server.local_addrs()[0]);
    let shutdowns = bound.each_ref().map(Server::handle);
    let mut place = 100_000;
    let mut servers = bound.map(|server| {
        place -= 20_000;
        server
            .embed(event_loop.poll.registry(), place..place + 20_000, Arc::clone(&event_loop.waker))
            .unwrap()
    });
    let asking = thread::spawn(move || {
        let mut clients = addresses.map(|address| Peer::authenticated(address, &Secret::default()));
        // The servers grant the same key independently.
        for client in &mut clients {
            client.acquire(0, 60, 1, "k");
        }
        shutdowns[0].shut_down();
        assert_eq!(clients[0].receive_all(), [Received::error("not_active"), Received::End]);
        clients[1].sentinel("the other server still serves");
        shutdowns[1].shut_down();
        assert_eq!(clients[1].receive_all(), [Received::error("not_active"), Received::End]);
    });
    while !servers.iter().all(EmbeddedServer::is_over) {
        run_once(&mut event_loop, &mut servers);
    }
    asking.join().unwrap();
}

#[test]
fn a_token_range_too_small_for_the_limits_is_rejected() {
    let event_loop = Loop::start();
    let embed = |tokens| {
        let server = Server::bind("127.0.0.1:0", limited(|limits| limits.connections = 10)).unwrap();
        server.embed(event_loop.poll.registry(), tokens, Arc::clone(&event_loop.waker))
    };
    let error = embed(5..15).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    assert_eq!(error.to_string(), "11 mio tokens are needed, and the range has 10");
    assert!(embed(5..16).is_ok());
}

/// A state directory on a full disk.
struct Full;

impl StateStore for Full {
    fn reserve_tokens(&mut self) -> io::Result<Token> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn record_leases(&mut self, _: Duration) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }
}

#[test]
fn a_storage_failure_does_not_cause_a_busy_loop() {
    let mut event_loop = Loop::start();
    let server =
        Server::bind("127.0.0.1:0", config().with_record(Arc::new(Mutex::new(Full)), Duration::ZERO));
    let server = server.unwrap();
    let (address, waker) = (server.local_addrs()[0], Arc::clone(&event_loop.waker));
    let mut servers =
        [server.embed(event_loop.poll.registry(), 1..20_000, Arc::clone(&event_loop.waker)).unwrap()];
    let asking = thread::spawn(move || {
        let mut client = Peer::authenticated(address, &Secret::default());
        client.send_acquire(0, 60, 1, "k");
        let message = client.receive();
        waker.wake().unwrap();
        (client, message)
    });
    while !asking.is_finished() {
        run_once(&mut event_loop, &mut servers);
    }
    let (_client, message) = asking.join().unwrap();
    assert_eq!(message, Received::Reply(Reply::Busy { owner: 1, key: "k".into() }));
    // Wait until a retry is allowed.
    thread::sleep(Duration::from_millis(1100));
    servers[0].turn();
    assert_ne!(servers[0].next_timeout(), Some(Duration::ZERO));
}

#[test]
fn a_dropped_server_closes_its_sockets() {
    let mut event_loop = Loop::start();
    let server = Server::bind("127.0.0.1:0", config()).unwrap();
    let address = server.local_addrs()[0];
    let mut servers =
        [server.embed(event_loop.poll.registry(), 1..20_000, Arc::clone(&event_loop.waker)).unwrap()];
    let mut stream = TcpStream::connect(address).unwrap();
    while servers[0].handle().connections() == 0 {
        run_once(&mut event_loop, &mut servers);
    }
    drop(servers);
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut rest = Vec::new();
    let end = stream.read_to_end(&mut rest).map_err(|error| error.kind());
    assert_matches!(end, Ok(_) | Err(io::ErrorKind::ConnectionReset), "the connection stayed open");
    retry_until_free(|| TcpStream::connect_timeout(&address, Duration::from_secs(1)).err());
}
