//! Memory use of idle server connections, and allocations of busy ones.

use std::time::Duration;

use ticketing_proto::id::{ConnectionId, Owner, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::Label;
use ticketing_proto::limits::{Lease, Limits, READ_BUFFER_LEN, Wait};
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::{Server, ServerConfig, ServerEvent};
use ticketing_proto::sharing::Version;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::extended::{Features, encode_selection};
use ticketing_proto::wire::{Acquire, Release, Request};
use ticketing_test_support::counting::{allocations, assert_as_recorded, live_bytes};
use ticketing_test_support::messages;

const NOW: Instant = Instant::from_origin(Duration::from_secs(1));

fn token(value: u64) -> Token {
    Token::new(value).expect("a token is not 0")
}

fn server() -> Server {
    server_with(Limits::default())
}

fn server_with(limits: Limits) -> Server {
    let tokens = TokenRange { next: token(1), last: token(u64::MAX) };
    let config = ServerConfig { limits, ..ServerConfig::new(Secret::default(), tokens, [1, 2]) };
    Server::new(NOW, config).expect("limits above 0")
}

fn connect_extended(server: &mut Server) -> ConnectionId {
    server.change(NOW, |hub| hub.offer_extension(true));
    let id = server.accept(NOW, [7; 32]).expect("room");
    let mut response = vec![b'x'; 43];
    encode_selection(Features::SHARING, &mut response);
    response.push(b'\n');
    server.handle_data(NOW, id, &response);
    id
}

fn connect(server: &mut Server) -> ConnectionId {
    let id = server.accept(NOW, [7; 32]).expect("room");
    server.handle_data(NOW, id, &[b'x'; 43]);
    server.handle_data(NOW, id, b"\n");
    id
}

/// Transmits all pending output, and returns its length in bytes.
fn drain(server: &mut Server, out: &mut Vec<u8>) -> usize {
    let mut total = 0;
    while let Some(event) = server.poll_event() {
        if let ServerEvent::Transmit(id) = event {
            out.clear();
            while server.poll_transmit(id, out) {
                server.handle_transmitted(NOW, id, out.len());
                total += out.len();
                out.clear();
            }
        }
    }
    total
}

/// Encodes a zero-wait acquire and its release for each key.
fn pairs(keys: impl Iterator<Item = u64>, first_token: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, token) in keys.zip(first_token..) {
        let text = format!("lock-of-16-{number:05}");
        let key = KeyRef::new(text.as_bytes()).expect("a key");
        let owner = Owner::new(number + 1).expect("an owner");
        Request::Acquire(Acquire { wait: Wait::NONE, lease: Lease::DEFAULT, owner, key }).encode(&mut bytes);
        Request::Release(Release { token, key }).encode(&mut bytes);
    }
    bytes
}

#[test]
fn an_idle_connection_uses_at_most_1_kib_even_after_a_burst() {
    const CONNECTIONS: isize = 1000;
    let mut server = server();
    let mut out = Vec::with_capacity(1 << 16);
    let before = live_bytes();
    let ids: Vec<_> = (0..CONNECTIONS).map(|_| connect(&mut server)).collect();
    drain(&mut server, &mut out);
    let each = |before| (live_bytes() - before) as f64 / CONNECTIONS as f64;
    let idle = each(before);
    assert!(idle <= 1024.0, "{idle} bytes");
    assert_as_recorded("an idle connection", idle, 788.4);
    for (round, &id) in ids.iter().enumerate() {
        let bytes = pairs(0..400, 1 + 400 * round as u64);
        for piece in bytes.chunks(READ_BUFFER_LEN) {
            server.handle_data(NOW, id, piece);
        }
        let replied = drain(&mut server, &mut out);
        assert_eq!(replied, 400 * (34 + 26), "all granted and released");
    }
    let after = each(before);
    assert!(after <= 1024.0, "{after} bytes after a burst");
    assert_as_recorded("an idle connection after a burst", after, 729.5);
}

/// Measures through the server, so the figures include connection and reply overhead.
#[test]
fn memory_per_key_and_waiter_matches_the_baseline() {
    const COUNT: usize = 8000;
    let mut server = server();
    let mut out = Vec::with_capacity(1 << 16);
    let ids: [_; 4] = std::array::from_fn(|_| connect(&mut server));
    drain(&mut server, &mut out);
    let mut ask = |wait, key_of: fn(usize) -> String| {
        let before = live_bytes();
        for number in 0..COUNT {
            let (text, mut bytes) = (key_of(number), Vec::new());
            let key = KeyRef::new(text.as_bytes()).expect("a key");
            let owner = Owner::new(number as u64 + 1).expect("an owner");
            Request::Acquire(Acquire { wait, lease: Lease::DEFAULT, owner, key }).encode(&mut bytes);
            server.handle_data(NOW, ids[number % ids.len()], &bytes);
            drain(&mut server, &mut out);
        }
        (live_bytes() - before) as f64 / COUNT as f64
    };
    let held = ask(Wait::NONE, |number| format!("lock-of-16-{number:05}"));
    let waiter = ask(Wait::from_secs(200), |_| "lock-of-16-00000".to_owned());
    let usage = server.hub().usage();
    assert_eq!((usage.keys.used, usage.waiters.used), (COUNT as u64, COUNT as u64));
    assert_as_recorded("a held key", held, 82.6);
    assert_as_recorded("a waiter", waiter, 56.4);
}

#[test]
fn one_lock_and_one_waiter_take_under_32_kb_with_small_limits() {
    let name = "k".repeat(128);
    let mut base = Vec::new();
    let key = KeyRef::new(name.as_bytes()).expect("a key");
    let owner = Owner::new(1).expect("an owner");
    Request::Acquire(Acquire { wait: Wait::from_secs(60), lease: Lease::DEFAULT, owner, key })
        .encode(&mut base);
    let labeled = |id| messages::acquire_with(id, id, &name, |copy| copy.label = Label::truncated(&name));
    let protocols = [
        ("base", connect as fn(&mut Server) -> ConnectionId, [base.clone(), base]),
        ("extended", connect_extended, [labeled(1), labeled(2)]),
    ];
    let mut out = Vec::with_capacity(1 << 16);
    for (protocol, connect, requests) in &protocols {
        let before = live_bytes();
        // The box counts the server's own size too.
        let mut server = Box::new(server_with(Limits { keys: 16, ..Limits::default() }));
        for request in requests {
            let id = connect(&mut server);
            server.handle_data(NOW, id, request);
            drain(&mut server, &mut out);
        }
        let usage = server.hub().usage();
        assert_eq!((usage.keys.used, usage.waiters.used), (1, 1));
        let bytes = live_bytes() - before;
        println!("a server with one lock and one waiter, {protocol} protocol: {bytes} bytes");
        assert!(bytes < 32_000, "{bytes} bytes");
    }
}

#[test]
fn a_peer_that_does_not_read_uses_bounded_memory() {
    let mut server = server();
    let id = connect(&mut server);
    let before = live_bytes();
    let mut bytes = Vec::new();
    let key = KeyRef::new(b"k").expect("a key");
    while bytes.len() < READ_BUFFER_LEN {
        Request::Release(Release { token: 1, key }).encode(&mut bytes);
    }
    while server.wants_read(id) {
        server.handle_data(NOW, id, &bytes);
    }
    let cost = live_bytes() - before - bytes.capacity() as isize;
    // The bytes and their bookkeeping take 160 KiB, and a vector that grows has up to twice the capacity of its content.
    assert!(cost <= 256 * 1024, "{cost} bytes to buffer 64 KiB of minimum-size replies");
    server.handle_disconnected(NOW, id);
    drain(&mut server, &mut Vec::new());
    drop(bytes);
    assert!(live_bytes() <= before, "nothing is left");
}

#[test]
fn small_buffers_bound_a_peer_that_reads_no_long_replies() {
    let mut server = server();
    server.change(NOW, |hub| hub.use_small_buffers(true));
    let holder = connect_extended(&mut server);
    let share = |id| messages::acquire_limited(id, id, "k", 1000, |_| {});
    for id in 1..=200 {
        server.handle_data(NOW, holder, &share(id));
        drain(&mut server, &mut Vec::new());
    }
    let version = Version::of(token(200), 200);
    // One read of each: queries, and watches that are woken together by this peer or by another.
    for (version, is_own_change) in [(None, false), (Some(version), false), (Some(version), true)] {
        let peer = connect_extended(&mut server);
        drain(&mut server, &mut Vec::new());
        let requests: Vec<_> = (1..=100).flat_map(|id| messages::query(id, "k", version, 60)).collect();
        server.handle_data(NOW, peer, &requests);
        let changer = if is_own_change { peer } else { holder };
        let before = server.hub().tokens_left();
        server.handle_data(NOW, changer, &share(before));
        server.handle_data(NOW, changer, &messages::release(201, u64::MAX - before + 1, "k"));
        server.handle_timeout(NOW);
        assert!(!server.wants_read(peer));
        assert!(server.owed(peer) < 40_000, "{} bytes", server.owed(peer));
        let mut out = Vec::new();
        let mut replies = Vec::new();
        while server.poll_transmit(peer, &mut out) {
            server.handle_transmitted(NOW, peer, out.len());
            replies.append(&mut out);
        }
        let replies = messages::replies(&replies);
        let count = |kind| replies.iter().filter(|reply| reply.starts_with(kind)).count();
        assert_eq!((count("holders"), count("busy")), (15, 85));
    }
}

#[test]
fn requests_allocate_nothing_in_the_steady_state() {
    let mut server = server();
    let id = connect(&mut server);
    let mut out = Vec::with_capacity(1 << 16);
    drain(&mut server, &mut out);
    let rounds: Vec<_> = (0..200).map(|round| pairs(round % 2..=round % 2, 1 + round)).collect();
    let mut run = |rounds: &[Vec<u8>]| {
        for bytes in rounds {
            server.handle_data(NOW, id, bytes);
            assert_eq!(drain(&mut server, &mut out), 34 + 26);
        }
    };
    run(&rounds[..100]);
    let before = allocations();
    run(&rounds[100..]);
    assert_eq!(allocations() - before, 0, "for 200 requests of one connection");
}

#[test]
fn a_deep_pipeline_allocates_per_batch_not_per_request() {
    let mut server = server();
    let id = connect(&mut server);
    let mut out = Vec::with_capacity(1 << 16);
    drain(&mut server, &mut out);
    let rounds: Vec<_> = (0..20).map(|round| pairs(0..32, 1 + 32 * round)).collect();
    let mut run = |rounds: &[Vec<u8>]| {
        for bytes in rounds {
            server.handle_data(NOW, id, bytes);
            assert_eq!(drain(&mut server, &mut out), 32 * (34 + 26));
        }
    };
    run(&rounds[..10]);
    let before = allocations();
    run(&rounds[10..]);
    let count = allocations() - before;
    // The outbox's two vectors each double five times.
    assert!(count <= 10 * 16, "{count} allocations for 10 batches of 64 requests");
}

#[test]
fn passing_a_lock_between_connections_does_not_allocate() {
    let mut server = server();
    let ids = [connect(&mut server), connect(&mut server)];
    let mut out = Vec::with_capacity(1 << 16);
    drain(&mut server, &mut out);
    let key = KeyRef::new(b"hot").expect("a key");
    let turns: Vec<_> = (0..400)
        .map(|turn| {
            let mut bytes = Vec::new();
            if turn > 1 {
                Request::Release(Release { token: turn - 1, key }).encode(&mut bytes);
            }
            let owner = Owner::new(turn + 1).expect("an owner");
            let wait = Wait::from_secs(200);
            Request::Acquire(Acquire { wait, lease: Lease::DEFAULT, owner, key }).encode(&mut bytes);
            bytes
        })
        .collect();
    let mut run = |range: std::ops::Range<usize>| {
        for turn in range {
            server.handle_data(NOW, ids[turn % 2], &turns[turn]);
            drain(&mut server, &mut out);
        }
    };
    run(0..200);
    let before = allocations();
    run(200..400);
    assert_eq!(allocations() - before, 0, "for 200 hand-overs");
    assert_eq!(server.hub().usage().waiters.used, 1);
}
