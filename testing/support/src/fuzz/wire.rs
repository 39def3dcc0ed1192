//! Decoding compared with a naive parser, round trips, and fragmentation (`FR`, `AU`).

use arbitrary::{Arbitrary as _, Result, Unstructured};
use ticketing_proto::limits::MAX_FRAME_LEN;
use ticketing_proto::wire::auth::{
    LineDecoder, LineTooLong, Secret, Verdict, parse_challenge, respond, verify,
};
use ticketing_proto::wire::{Decoder, FromClient, FromServer, Reply, Request};

use crate::frames::{End, Replies, Requests, Side, decode as decode_pieces};
use crate::ops::{Direction, header_len};

/// Decodes `data` as requests, as replies and as a handshake line. Checks that framing matches a naive parser
/// and that each decoded message encodes to the same bytes.
pub fn decode(data: &[u8]) {
    check_side::<Requests>(data, Direction::Up);
    check_side::<Replies>(data, Direction::Down);
    if let Ok(nonce) = parse_challenge(data) {
        assert!((8..=128).contains(&nonce.len()), "AU-7");
        let response = respond(&Secret::new(*b"secret"), nonce);
        assert_eq!(verify(&Secret::new(*b"secret"), nonce, &response), Verdict::Accepted);
    }
    let is_accepted = verify(&Secret::new(*b"another"), b"aB3dEf_g", data) == Verdict::Accepted;
    assert_eq!(is_accepted, data == respond(&Secret::new(*b"another"), b"aB3dEf_g"), "AU-4");
}

fn check_side<S: Side>(data: &[u8], direction: Direction) {
    let (frames, end) = decode_pieces::<S>([data]);
    let (expected, expected_end) = split_frames(data, direction);
    for (frame, expected) in frames.iter().zip(&expected) {
        assert_eq!(frame.raw, *expected);
        if let Some(encoded) = &frame.encoded {
            assert_eq!(encoded, expected, "{}", frame.text);
        }
    }
    if frames.len() == expected.len() {
        // No frame had fatal contents: such a frame would be in `expected` but not in `frames`.
        let end = match end {
            End::Between => StreamEnd::BetweenFrames,
            End::Inside => StreamEnd::MidFrame,
            End::Fatal(_) => StreamEnd::Fatal,
        };
        assert_eq!(end, expected_end);
    } else {
        assert!(frames.len() < expected.len() && matches!(end, End::Fatal(_)), "{end:?}");
    }
}

#[derive(PartialEq, Eq, Debug)]
enum StreamEnd {
    BetweenFrames,
    MidFrame,
    Fatal,
}

/// Splits a complete stream into frames, each including its LF. This is the naive reference parser.
fn split_frames(mut data: &[u8], direction: Direction) -> (Vec<&[u8]>, StreamEnd) {
    let mut frames = Vec::new();
    loop {
        let Some((&op, _)) = data.split_first() else { return (frames, StreamEnd::BetweenFrames) };
        if op == b'\n' {
            data = &data[1..];
            continue;
        }
        let Some(header_len) = header_len(direction, op) else { return (frames, StreamEnd::Fatal) };
        let behind_header = data.get(1 + header_len..).unwrap_or_default();
        match behind_header.iter().position(|&byte| byte == b'\n').map(|at| 1 + header_len + at) {
            Some(len) if len <= MAX_FRAME_LEN => {
                frames.push(&data[..=len]);
                data = &data[len + 1..];
            }
            _ if data.len() > MAX_FRAME_LEN => return (frames, StreamEnd::Fatal),
            _ => return (frames, StreamEnd::MidFrame),
        }
    }
}

/// Checks that arbitrary messages survive encoding and decoding.
pub fn round_trip(data: &[u8]) {
    let mut u = Unstructured::new(data);
    while !u.is_empty() {
        if one_round_trip(&mut u).is_err() {
            return;
        }
    }
}

fn one_round_trip(u: &mut Unstructured<'_>) -> Result<()> {
    let mut bytes = Vec::new();
    if u.arbitrary()? {
        let request = Request::arbitrary(u)?;
        request.encode(&mut bytes);
        let mut decoder = Decoder::<FromClient>::new();
        let frame = decoder.next(&mut bytes.as_slice()).expect("a good frame").expect("a whole frame");
        assert_eq!(Request::parse(frame), Ok(request));
    } else {
        let reply = Reply::arbitrary(u)?;
        reply.encode(&mut bytes);
        let mut decoder = Decoder::<FromServer>::new();
        let frame = decoder.next(&mut bytes.as_slice()).expect("a good frame").expect("a whole frame");
        assert_eq!(Reply::parse(frame), Ok(reply));
    }
    Ok(())
}

/// Checks that fragmentation does not change the decoded result.
pub fn split(data: &[u8]) {
    let mut u = Unstructured::new(data);
    let Ok(stream) = stream(&mut u) else { return };
    let mut pieces = Vec::new();
    let mut rest = stream.as_slice();
    while let Some(most) = rest.len().checked_sub(1) {
        let len = 1 + u.int_in_range(0..=most.min(250)).unwrap_or_default();
        let (piece, behind) = rest.split_at(len);
        pieces.push(piece);
        rest = behind;
    }
    same::<Requests>(&stream, &pieces);
    same::<Replies>(&stream, &pieces);
    assert_eq!(lines(&pieces), lines(&[&stream]));
}

fn same<S: Side>(stream: &[u8], pieces: &[&[u8]]) {
    assert_eq!(decode_pieces::<S>(pieces.iter().copied()), decode_pieces::<S>([stream]));
}

/// Returns the lines of a stream. An overlong line yields a final `None`.
fn lines(pieces: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
    let (mut decoder, mut lines) = (LineDecoder::new(), Vec::new());
    for mut input in pieces.iter().copied() {
        loop {
            match decoder.next(&mut input) {
                Ok(Some(line)) => lines.push(Some(line.to_vec())),
                Ok(None) => break,
                Err(LineTooLong) => {
                    lines.push(None);
                    return lines;
                }
            }
        }
    }
    lines
}

/// Generates a mix of requests, replies and random bytes.
pub(super) fn stream(u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let mut stream = Vec::new();
    for _ in 0..u.int_in_range(0..=20)? {
        match u.int_in_range(0..=5)? {
            0..=2 => Request::arbitrary(u)?.encode(&mut stream),
            3 => Reply::arbitrary(u)?.encode(&mut stream),
            4 => stream.extend_from_slice(u.arbitrary()?),
            _ => stream.push(b'\n'),
        }
    }
    Ok(stream)
}
