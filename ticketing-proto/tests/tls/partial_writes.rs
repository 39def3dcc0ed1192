//! Property tests: after any partial writes, the sender's view of delivery matches what the receiver can
//! decrypt.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use ticketing_proto::client::AcquireError;
use ticketing_proto::tls::{ClientTls, ServerTls};
use ticketing_proto::wire::{Decoder, FromClient, FromServer, Request};
use ticketing_test_support::tls::{
    CHALLENGE, Peer, START, World, acquire, broker, carry, connect, default_provider, exchange, offered,
    options, polled, replies, server, wanted,
};

#[derive(Clone, Debug)]
enum Step {
    /// Issues this many acquires together.
    Acquire(usize),
    /// Polls output and transmits up to this many bytes.
    Transmit(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (1..9_usize).prop_map(Step::Acquire),
        prop_oneof![0..40_usize, 0..2000_usize].prop_map(Step::Transmit),
    ];
    vec(step, 1..25)
}

/// Generates the default record size or a small one.
fn record_size() -> impl Strategy<Value = Option<usize>> {
    prop_oneof![Just(None), (32..200_usize).prop_map(Some)]
}

/// Calls `next` for each complete frame of a possibly truncated stream.
fn whole_frames(bytes: &[u8], mut next: impl FnMut(&mut &[u8]) -> bool) {
    let mut rest = bytes;
    while next(&mut rest) {}
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    /// The server holds exactly the grants that the client could decrypt.
    #[test]
    fn server_holds_exactly_the_grants_the_client_could_decrypt(steps in steps(), size in record_size(), with_eof in any::<bool>()) {
        let world = World::new();
        let mut config = world.server_config_with(default_provider());
        config.max_fragment_size = size;
        let mut server = server(Some(ServerTls::new(config.into()).expect("a good size")));
        let (id, mut peer) = connect(&mut server, START, &world.client_config());
        let (mut asked, mut taken) = (0, Vec::new());
        for step in steps {
            match step {
                Step::Acquire(count) => {
                    let acquires: Vec<u8> =
                        (asked..asked + count).flat_map(|number| acquire(number as u64 + 1, 0, &format!("k{number}"))).collect();
                    asked += count;
                    let record = peer.seal(&acquires);
                    server.handle_data(START, id, &record);
                }
                Step::Transmit(len) => {
                    let bytes = polled(&mut server, id);
                    let len = len.min(bytes.len());
                    server.handle_transmitted(START, id, len);
                    taken.extend_from_slice(&bytes[..len]);
                }
            }
        }
        let mut plain = peer.input(&taken).expect("valid TLS");
        if with_eof {
            server.handle_eof(START, id);
            plain.extend(exchange(&mut server, START, id, &mut peer));
            prop_assert_eq!(replies(&plain).len(), asked, "every reply but a waiter's is flushed (TR-10)");
        } else {
            server.handle_disconnected(START, id);
        }
        let mut read = 0;
        let mut decoder = Decoder::<FromServer>::new();
        whole_frames(&plain, |rest| {
            let is_whole = matches!(decoder.next(rest), Ok(Some(_)));
            read += u64::from(is_whole);
            is_whole
        });
        prop_assert_eq!(server.hub().usage().keys.used, read);
        prop_assert_eq!(server.hub().usage().acquires.used, 0);
    }

    /// Every acquire that the server could decrypt counts as possibly sent.
    #[test]
    fn client_never_reports_a_decryptable_request_as_unsent(steps in steps(), size in record_size()) {
        let world = World::new();
        let mut config = (*world.client_config()).clone();
        config.max_fragment_size = size;
        let mut client = broker(Some(ClientTls::new(config.into())));
        let id = wanted(&mut client)[0];
        let mut peer = Peer::server(&world.server_config());
        client.handle_connected(START, id);
        carry(&mut client, START, id, &mut peer);
        let challenge = peer.seal(CHALLENGE);
        client.handle_data(START, id, &challenge);
        let mut plain = carry(&mut client, START, id, &mut peer).split_off(44);
        let (mut asked, mut taken) = (Vec::new(), Vec::new());
        for step in steps {
            match step {
                Step::Acquire(count) => asked.extend((0..count).map(|_| {
                    client.acquire(START, "k", options(9)).expect("valid arguments")
                })),
                Step::Transmit(len) => {
                    let bytes = offered(&mut client, START, id);
                    let len = len.min(bytes.len());
                    client.handle_transmitted(START, id, len);
                    taken.extend_from_slice(&bytes[..len]);
                }
            }
        }
        plain.extend(peer.input(&taken).expect("valid TLS"));
        client.handle_disconnected(START, id);
        let mut read = BTreeSet::new();
        let mut decoder = Decoder::<FromClient>::new();
        whole_frames(&plain, |rest| match decoder.next(rest).expect("frames").map(Request::parse) {
            Some(Ok(Request::Acquire(acquire))) => read.insert(acquire.owner.value()),
            _ => false,
        });
        let (mut sent, mut unsent) = (BTreeSet::new(), BTreeSet::new());
        for id in asked {
            match client.claim(START, id) {
                Some(Err(AcquireError::Indeterminate)) => sent.insert(id.owner().value()),
                None => unsent.insert(id.owner().value()),
                other => panic!("{other:?}"),
            };
        }
        prop_assert!(read.is_subset(&sent), "{:?} {:?}", read, sent);
        prop_assert!(read.is_disjoint(&unsent));
    }
}
