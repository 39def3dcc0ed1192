//! Arbitrary V3 and T2 input. V3 framing must match a naive parser at any fragmentation, and the server must
//! not panic.

use std::time::Duration;

use arbitrary::{Result, Unstructured};
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::{Server, ServerConfig, ServerEvent, Wire};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::v3::{Decoder, Greeting, MAX_FRAME_LEN, Place, Request};

pub fn wires(data: &[u8]) {
    check_framing(data);
    let mut u = Unstructured::new(data);
    // The case ends when the input is exhausted.
    let _ = serve(&mut u);
}

/// Compares the V3 decoder with a naive parser: the number of frames, and whether a framing error follows
/// them.
fn check_framing(data: &[u8]) {
    let (mut rest, mut expected) = (data, 0);
    let is_fatal = loop {
        let least = match rest.first() {
            None => break false,
            Some(b'A') => 10,
            Some(b'R') => 16,
            Some(b'S') => 11,
            Some(b'G') => 17,
            Some(_) => break true,
        };
        let &[_, high, low, ..] = rest else { break false };
        let len = usize::from(u16::from_be_bytes([high, low]));
        if len < least || len + 3 > MAX_FRAME_LEN {
            break true;
        }
        if rest.len() < len + 3 {
            break false;
        }
        (rest, expected) = (&rest[len + 3..], expected + 1);
    };
    for piece in [data.len().max(1), 1, 7] {
        let (mut decoder, mut frames, mut failed) = (Decoder::new(), 0, false);
        for mut input in data.chunks(piece) {
            while let Some(frame) = decoder.next(&mut input).unwrap_or_else(|_| {
                failed = true;
                None
            }) {
                frames += 1;
                let _ = Request::parse(frame);
            }
        }
        assert_eq!((frames, failed), (expected, is_fatal), "in pieces of {piece}");
    }
}

/// Sends conflicting requests and random bytes over every protocol variant, then checks that nothing leaks.
fn serve(u: &mut Unstructured<'_>) -> Result<()> {
    let mut now = Instant::from_origin(Duration::from_secs(1000));
    let token = |value| Token::new(value).expect("not 0");
    let mut server = Server::new(
        now,
        ServerConfig {
            secret: Secret::default(),
            limits: Limits { keys: 20, waiters: 30, waiters_per_key: 5, ..Limits::default() },
            tokens: TokenRange { next: token(1), last: token(u64::MAX) },
            hash_seed: [5, 6],
            tls: None,
        },
    )
    .expect("limits above 0");
    let ids = [Wire::V3, Wire::V3, Wire::T2, Wire::Text].map(|wire| {
        let id = server.accept_over(now, wire, [7; 32]).expect("room");
        let response = match wire {
            Wire::V3 => Greeting::new(Place::Single, [7; 16]).proof(&Secret::default()).to_vec(),
            _ => [&[b'x'; 43][..], b"\n"].concat(),
        };
        server.handle_data(now, id, &response);
        (wire, id)
    });
    let result = act(u, &mut server, &mut now, &ids);
    ids.iter().for_each(|&(_, id)| server.handle_disconnected(now, id));
    let usage = server.hub().usage();
    assert!(server.is_drained() && (usage.acquires.used, usage.waiters.used) == (0, 0));
    now = now + Duration::from_secs(260);
    while server.poll_timeout().is_some_and(|at| at <= now) {
        server.handle_timeout(now);
    }
    assert_eq!(server.hub().usage().keys.used, 0);
    result
}

fn act(
    u: &mut Unstructured<'_>,
    server: &mut Server,
    now: &mut Instant,
    ids: &[(Wire, ConnectionId)],
) -> Result<()> {
    while !u.is_empty() {
        let &(wire, id) = u.choose(ids)?;
        match u.int_in_range(0..=9)? {
            0 => *now = *now + Duration::from_millis(u.arbitrary::<u16>()?.into()),
            1 => server.handle_timeout(*now),
            2 => server.handle_data(*now, id, u.arbitrary()?),
            _ => server.handle_data(*now, id, &request(u, wire)?),
        }
        while let Some(event) = server.poll_event() {
            match event {
                ServerEvent::Overdue(id) => server.handle_overdue(*now, id),
                ServerEvent::Transmit(id) => {
                    let mut out = Vec::new();
                    while server.poll_transmit(id, &mut out) {
                        server.handle_transmitted(*now, id, out.len());
                        out.clear();
                    }
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Generates a valid request with few distinct keys and small numbers.
fn request(u: &mut Unstructured<'_>, wire: Wire) -> Result<Vec<u8>> {
    let id = u64::from(u.arbitrary::<u8>()?).to_be_bytes();
    let (wait, lease) = (u.int_in_range(0..=5)?, u.int_in_range(1..=250)?);
    let from = u.int_in_range(0..=3)?;
    let keys = &b"abcd"[from..=u.int_in_range(from..=3)?];
    let is_acquire = u.ratio(2, 3)?;
    Ok(match (wire, is_acquire) {
        (Wire::V3, _) => {
            let numbers =
                if is_acquire { vec![wait, lease] } else { u64::from(lease).to_be_bytes().to_vec() };
            let records = keys.iter().flat_map(|&key| [1, key]);
            let (op, names) = match (keys, is_acquire) {
                (&[key], true) => (b'A', vec![key]),
                (&[key], false) => (b'R', vec![key]),
                (_, true) => (b'S', [keys.len() as u8].into_iter().chain(records).collect()),
                (_, false) => (b'G', [keys.len() as u8].into_iter().chain(records).collect()),
            };
            let body = [&id[..], &numbers, &names].concat();
            [&[op][..], &(body.len() as u16).to_be_bytes(), &body].concat()
        }
        (Wire::T2, true) => [&[b'A', 0, wait, 0, lease][..], &id, &[keys[0], b'\n']].concat(),
        (_, true) => [&[b'A', wait, lease][..], &id, &[keys[0], b'\n']].concat(),
        (_, false) => [&b"R"[..], &id, &[keys[0], b'\n']].concat(),
    })
}
