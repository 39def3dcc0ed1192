//! The V3 and T2 codecs against their vectors, with arbitrary splits.

use std::fmt::Write as _;

use proptest::collection::vec;
use proptest::prelude::*;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::v3::{self, ErrorCode, Greeting, Malformed, Place, Refused};
use ticketing_proto::wire::{Decoder, Release, t2};
use ticketing_test_support::frames::{End, hex};

use super::text::{Case, bytes, cases};

/// The descriptions of a stream's frames, and the decoder's final state.
type Read = (Vec<String>, End);

fn keys_text(keys: &[KeyRef<'_>]) -> String {
    keys.iter().map(|key| hex(key.as_bytes())).collect::<Vec<_>>().join(",")
}

fn read_v3<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Read {
    let (mut decoder, mut frames) = (v3::Decoder::new(), Vec::new());
    let fatal = |error| {
        let name = match error {
            Malformed::UnknownOp { .. } => "unknown_op",
            Malformed::Length { .. } => "length",
            Malformed::ZeroId => "zero_id",
            _ => "unknown variant",
        };
        End::Fatal(name.to_owned())
    };
    for mut input in pieces {
        loop {
            let request = match decoder.next(&mut input) {
                Ok(None) => break,
                Ok(Some(frame)) => v3::Request::parse(frame),
                Err(error) => return (frames, fatal(error)),
            };
            frames.push(match request {
                Ok(Ok(v3::Request::Acquire(request))) => acquire_text("acquire", &request, &[request.keys]),
                Ok(Ok(v3::Request::Release(request))) => release_text("release", &request, &[request.keys]),
                Ok(Ok(v3::Request::AcquireSet(set))) => acquire_text("acquire_set", &set, &set.keys),
                Ok(Ok(v3::Request::ReleaseSet(set))) => release_text("release_set", &set, &set.keys),
                Ok(Err(Refused { id, code })) => format!("refused id={id} code={}", code as u8),
                Err(error) => return (frames, fatal(error)),
            });
        }
        assert!(input.is_empty(), "the decoder returns `None` only after consuming all input");
    }
    let end = if decoder.is_mid_frame() { End::Inside } else { End::Between };
    assert_eq!(decoder.finish().is_err(), end == End::Inside);
    (frames, end)
}

fn acquire_text<K>(name: &str, request: &v3::Acquire<K>, keys: &[KeyRef<'_>]) -> String {
    let v3::Acquire { id, wait, lease, .. } = request;
    format!("{name} id={id} wait={} lease={} keys={}", wait.secs(), lease.secs(), keys_text(keys))
}

fn release_text<K>(name: &str, request: &v3::Release<K>, keys: &[KeyRef<'_>]) -> String {
    let v3::Release { id, token, .. } = request;
    format!("{name} id={id} token={token} keys={}", keys_text(keys))
}

fn read_t2<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Read {
    let (mut decoder, mut frames) = (Decoder::<t2::FromClient>::new(), Vec::new());
    for mut input in pieces {
        loop {
            let frame = match decoder.next(&mut input) {
                Ok(None) => break,
                Ok(Some(frame)) => frame,
                Err(error) => return (frames, End::Fatal(error.reason().to_string())),
            };
            let mut text = String::new();
            match t2::Request::parse(frame) {
                Ok(t2::Request::Acquire(t2::Acquire { wait, lease, owner, key })) => {
                    let (lease, key) = (lease.secs(), hex(key.as_bytes()));
                    write!(text, "acquire wait={wait} lease={lease} owner={owner} key={key}")
                }
                Ok(t2::Request::Release(Release { token, key })) => {
                    write!(text, "release token={token} key={}", hex(key.as_bytes()))
                }
                Err(t2::Refused { is_acquire, id, key, .. }) => {
                    let what = if is_acquire { "acquire" } else { "release" };
                    write!(text, "refused {what} id={id} key={}", hex(key))
                }
            }
            .expect("writing to a String cannot fail");
            frames.push(text);
        }
    }
    (frames, if decoder.is_mid_frame() { End::Inside } else { End::Between })
}

fn check_requests(case: &Case, read: impl Fn(&[&[u8]]) -> Read) {
    let (name, stream) = (case.name(), case.stream());
    let frames: Vec<String> = case.fields("frame").map(str::to_owned).collect();
    let end = match case.field("end").expect("each case has an `end` field") {
        "between" => End::Between,
        "inside" => End::Inside,
        end => End::Fatal(end.strip_prefix("fatal ").expect("between, inside or fatal").to_owned()),
    };
    let at = case.field("at").map(|at| at.parse::<usize>().expect("a number of bytes"));
    let expected = (frames, end);
    for at in 0..=stream.len() {
        let (front, back) = stream.split_at(at);
        assert_eq!(read(&[front, back]), expected, "{name}, split at {at}");
    }
    assert_eq!(read(&stream.chunks(1).collect::<Vec<_>>()), expected, "{name}, byte by byte");
    if let Some(at) = at {
        assert_eq!(read(&[&stream[..at]]).1, expected.1, "{name}, detected at byte {at}");
        assert_eq!(read(&[&stream[..at - 1]]).1, if at == 1 { End::Between } else { End::Inside }, "{name}");
    }
}

#[test]
fn v3_matches_the_vectors() {
    for case in cases("v3.txt", &["side", "frame", "end", "at", "place", "nonce", "secret", "answer"]) {
        match case.field("side") {
            Some("client") => check_requests(&case, |pieces| read_v3(pieces.iter().copied())),
            Some("server") => {
                let mut encoded = Vec::new();
                reply(case.field("frame").expect("a reply")).encode(&mut encoded);
                assert_eq!(hex(&encoded), hex(&case.stream()), "{}", case.name());
            }
            _ => check_greeting(&case),
        }
    }
}

fn check_greeting(case: &Case) {
    let place = match case.field("place").expect("a place").split_once(' ') {
        None => Place::Single,
        Some((slot, fingerprint)) => Place::Node {
            slot: slot.parse().expect("a slot"),
            fingerprint: bytes(fingerprint).try_into().expect("32 bytes"),
        },
    };
    let nonce = bytes(case.field("nonce").expect("a nonce")).try_into().expect("16 bytes");
    let (greeting, secret) = (Greeting::new(place, nonce), Secret::new(case.secret()));
    let mut encoded = Vec::new();
    greeting.encode(&mut encoded);
    assert_eq!(hex(&encoded), hex(&case.stream()), "{}", case.name());
    let mut proof = greeting.proof(&secret);
    assert_eq!(hex(&proof), case.field("answer").expect("an answer"), "{}", case.name());
    assert!(greeting.accepts(&secret, &proof));
    proof[31] ^= 1;
    assert!(!greeting.accepts(&secret, &proof));
}

/// Parses a reply from the vector notation.
fn reply(text: &str) -> v3::Reply {
    let (name, fields) = text.split_once(' ').expect("a name and fields");
    let field = |name: &str| {
        let mut values = fields.split(' ').filter_map(|field| field.split_once('='));
        let value = values.find(|(field, _)| *field == name);
        value.map_or(0, |(_, value)| value.parse::<u64>().expect("a number"))
    };
    let (id, slot) = (field("id"), field("slot") as u8);
    let token = || Token::new(field("token")).expect("a token");
    match name {
        "acquired" => v3::Reply::Acquired { id, token: token() },
        "acquired_set" => v3::Reply::AcquiredSet { id, token: token() },
        "released" => v3::Reply::Released { id },
        "released_set" => v3::Reply::ReleasedSet { id },
        "not_held" => v3::Reply::NotHeld { id },
        "timed_out" => v3::Reply::TimedOut { id },
        "busy" => v3::Reply::Busy { id },
        "unknown" => v3::Reply::Unknown { id },
        "moved" => v3::Reply::Moved { id, slot },
        "error" => v3::Reply::Error { id, code: ErrorCode::NotActive },
        "leader_changed" => v3::Reply::LeaderChanged { slot },
        _ => panic!("unknown reply {name}"),
    }
}

#[test]
fn t2_matches_the_vectors() {
    for case in cases("t2.txt", &["frame", "end", "at"]) {
        check_requests(&case, |pieces| read_t2(pieces.iter().copied()));
    }
}

#[test]
fn vectors_cite_existing_clauses() {
    let read = |file| {
        let path = format!("{}/../conformance/{file}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).expect("the specification is readable")
    };
    let documents = read("WIRES.md") + &read("SPEC.md");
    for case in cases("v3.txt", &["side", "frame", "end", "at", "place", "nonce", "secret", "answer"])
        .into_iter()
        .chain(cases("t2.txt", &["frame", "end", "at"]))
    {
        for clause in case.field("clauses").expect("each case has clauses").split(' ') {
            assert!(documents.contains(&format!("**{clause}** ")), "{}: there is no {clause}", case.name());
        }
    }
}

/// Generates valid and invalid frames of all kinds and lengths.
fn v3_stream() -> impl Strategy<Value = Vec<u8>> {
    let body = prop_oneof![
        vec(any::<u8>(), 0..40),
        (1..4_u8, vec(prop::sample::select(b"\0\x01\x02\x05ab \n".to_vec()), 2..40))
            .prop_map(|(id, fields)| [&[0, 0, 0, 0, 0, 0, 0, id][..], &fields].concat()),
        vec(any::<u8>(), 2070..2090),
    ];
    let frame = (prop::sample::select(b"AAARRRSSSGGGT".to_vec()), body)
        .prop_map(|(op, body)| [&[op][..], &(body.len() as u16).to_be_bytes(), &body].concat());
    vec(frame, 0..6).prop_map(|frames| frames.concat())
}

proptest! {
    #[test]
    fn v3_decodes_identically_however_it_is_split(stream in v3_stream(), cuts in vec(1..200_usize, 0..60)) {
        let (mut rest, mut pieces) = (stream.as_slice(), Vec::new());
        for cut in cuts {
            let (piece, tail) = rest.split_at(cut.min(rest.len()));
            pieces.push(piece);
            rest = tail;
        }
        pieces.push(rest);
        prop_assert_eq!(read_v3(pieces), read_v3([stream.as_slice()]));
    }
}
