//! The codec of the extended protocol.

use std::assert_matches;

use arbitrary::Unstructured;
use ticketing_proto::lock::Checkpoints;
use ticketing_proto::sharing::{Blocker, KeyState};
use ticketing_proto::wire::extended::{self, Decoder, Features, Malformed, Reason, Reply, Request};
use ticketing_proto::wire::{FromClient, FromServer};

pub(super) const ALL_FEATURES: Features = Features::SHARING.union(Features::JOBS);

/// Checks that fragmentation changes nothing, and that valid frames encode to the input.
pub fn extended_frames(data: &[u8]) {
    let Some((&piece, stream)) = data.split_first() else { return };
    let features = if piece % 4 == 3 { Features::EXTENDED } else { ALL_FEATURES };
    let raw = |op, body: &[u8]| [&[op][..], &(body.len() as u16).to_be_bytes(), body].concat();
    let decode = |is_client: bool, piece| {
        let mut requests = Decoder::<FromClient>::with_features(features);
        let mut replies = Decoder::<FromServer>::with_features(features);
        let mut encoded = Vec::new();
        let result: Result<(), Malformed> = stream.chunks(piece).try_for_each(|mut input| {
            while is_client && let Some(frame) = requests.next(&mut input)? {
                match Request::parse(frame) {
                    Ok(Ok(request)) => request.encode(&mut encoded),
                    _ => encoded.extend(raw(frame.op(), frame.body())),
                }
            }
            while let Some(frame) = replies.next(&mut input)? {
                match Reply::parse(frame) {
                    Err(_) | Ok(Reply::Error { reason: Reason::Unknown, .. }) => {
                        encoded.extend(raw(frame.op(), frame.body()));
                    }
                    Ok(reply) => reply.encode(&mut encoded),
                }
            }
            Ok(())
        });
        let result = result.and(requests.finish()).and(replies.finish());
        assert!(stream.starts_with(&encoded));
        assert_eq!(result.is_ok(), encoded.len() == stream.len());
        (encoded.len(), result)
    };
    for is_client in [true, false] {
        assert_eq!(decode(is_client, usize::from(piece) + 1), decode(is_client, usize::MAX));
    }
    records_round_trip(stream);
    if let Ok((blocker, state)) = Unstructured::new(data).arbitrary() {
        holders_round_trip(&blocker, state);
    }
}

/// Checks that arbitrary records leave checkpoints that can be written and read again.
fn records_round_trip(records: &[u8]) {
    let (mut checkpoints, mut copy, mut written) =
        (Checkpoints::default(), Checkpoints::default(), Vec::new());
    // The records before an error stay applied.
    let _ = checkpoints.apply(records);
    checkpoints.write(&mut written);
    assert_eq!((copy.apply(&written), copy), (Ok(()), checkpoints));
}

/// Checks that a blocker decodes to itself, and a key's state to itself with its oldest holders.
fn holders_round_trip(blocker: &Blocker, mut state: KeyState) {
    let mut bytes = Vec::new();
    extended::encode_blocked(1, blocker, &mut bytes);
    extended::encode_holders(2, &state, &mut bytes);
    let (mut decoder, mut input) = (Decoder::<FromServer>::with_features(Features::SHARING), &bytes[..]);
    let first = Reply::parse(decoder.next(&mut input).unwrap().unwrap());
    assert_matches!(first, Ok(Reply::Blocked { id: 1, blocker: sent }) if sent.decode() == *blocker);
    let second = Reply::parse(decoder.next(&mut input).unwrap().unwrap());
    let Ok(Reply::Holders { id: 2, state: sent }) = second else { panic!("{second:?}") };
    let sent = sent.decode();
    state.holders.truncate(sent.holders.len().max(2));
    assert_eq!((sent, input), (state, &[][..]));
}
