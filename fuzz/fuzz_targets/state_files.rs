//! The files of a standalone server.
#![no_main]

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use ticketing_fuzz::{Memory, Parser, run, store, text};
use ticketing_program::fuzzing::{checkpoint_file, state_file};
use ticketing_proto::id::Token;
use ticketing_proto::limits::MAX_LEASE;
use ticketing_proto::lock::{Backend as _, Holds, LockAdmin as _, TokenRange};
use ticketing_proto::server::{Hub, ServerConfig, StoreResult, Stored};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

const FILE: Memory = Memory { fixed: 64 << 10, per_byte: 16 };
const TABLE: Memory = Memory { fixed: 512 << 10, per_byte: 256 };

const PARSERS: &[Parser] = &[
    Parser { selector: b's', check: |data| text(data, state_file), memory: FILE },
    Parser { selector: b'c', check: |data| checkpoint_file(data, store), memory: FILE },
    Parser { selector: b'h', check: holds, memory: TABLE },
    Parser { selector: b'n', check: snapshot, memory: TABLE },
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| run(data, PARSERS));

const START: Instant = Instant::ORIGIN;
/// Longer than any stored lease.
const EXPIRED: Duration = Duration::from_secs(100_000);

fn restore(stored: Stored<'_>) -> Option<Hub> {
    let token = |value| Token::new(value).expect("not 0");
    let tokens = TokenRange { next: token(1), last: token(u64::MAX) };
    let mut hub =
        Hub::new(START, ServerConfig::new(Secret::default(), tokens, [3, 4])).expect("valid limits");
    hub.restore(START, stored).ok().map(|()| hub)
}

/// Adds a checksum to the holds of a holds file. Checks that they decode alike in small chunks, that a server
/// restores and saves them all, and that they expire.
fn holds(data: &[u8]) {
    let saved = [data, &Sha256::digest(data)].concat();
    let encode = |holds: &Holds| {
        let mut bytes = Vec::new();
        holds.write(&mut bytes);
        bytes
    };
    let whole = Holds::read(&saved, [1, 2]);
    let mut chunks = saved.chunks(1 + data.len() % 61);
    let chunked = Holds::read_chunks(&mut |buffer| buffer.extend(chunks.next().unwrap_or_default()), [1, 2]);
    assert_eq!(chunked.as_ref().map(encode), whole.as_ref().map(encode));
    let Ok(holds) = whole else { return };
    assert_eq!(encode(&holds), saved);

    let expected = (holds.len(), holds.last_given());
    let holds = Some(Box::new(holds));
    let stored = Stored::Parts { reserves_tokens: false, leases: Some(MAX_LEASE), holds, checkpoints: None };
    let mut hub = restore(stored).expect("decoded holds are restored");
    let left = hub.locks().left(START, None).holds.expect("the server knows its holds");
    let left = Holds::read(&left, [5, 6]).expect("saved holds load");
    assert_eq!((left.len(), left.last_given()), expected);
    while hub.poll_timeout().is_some_and(|due| due <= START + EXPIRED) {
        hub.handle_timeout(START + EXPIRED);
    }
    assert_eq!(hub.usage().keys.used, 0);
}

/// Adds a checksum to a snapshot. Checks that a server that starts from it stores the same state at its shutdown.
fn snapshot(data: &[u8]) {
    let checksum = Sha256::new_with_prefix(b"ticketing server snapshot").chain_update(data).finalize();
    let Some(mut hub) = restore(Stored::Snapshot(&[data, &checksum].concat())) else { return };
    let state = |hub: &Hub| {
        let table = hub.locks();
        (table.usage().keys.used, table.checkpoints().expect("checkpoints are kept").clone())
    };
    let before = state(&hub);
    let last_token = hub.locks().last_token();
    hub.shut_down(START);
    let mut stored = Vec::new();
    while let Some(store) = hub.poll_store() {
        stored = store.bytes().to_vec();
        hub.handle_stored(START, store, StoreResult::Durable);
    }
    let restarted = restore(Stored::Snapshot(&stored)).expect("a stored snapshot loads");
    assert_eq!(state(&restarted), before);
    assert!(restarted.locks().last_token() >= last_token);
}
