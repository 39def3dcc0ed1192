//! Replays the corpus of each fuzz target as a regression test.

use std::fs;
use std::path::Path;

use ticketing_test_support::fuzz as targets;

/// Runs every file of one target's corpus.
fn replay(name: &str, target: fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name);
    let entries = fs::read_dir(&corpus).unwrap_or_else(|error| panic!("{}: {error}", corpus.display()));
    let mut files: Vec<_> = entries.map(|entry| entry.expect("a readable directory").path()).collect();
    assert!(!files.is_empty(), "{} is empty", corpus.display());
    files.sort();
    for file in files {
        // If the target panics, the captured output names the input file.
        println!("{}", file.display());
        target(&fs::read(&file).expect("a readable file"));
    }
}

#[test]
fn decode() {
    replay("decode", targets::decode);
}

#[test]
fn round_trip() {
    replay("round_trip", targets::round_trip);
}

#[test]
fn split() {
    replay("split", targets::split);
}

#[test]
fn server() {
    replay("server", targets::server);
}

#[test]
fn table() {
    replay("table", targets::table);
}

#[test]
fn broker() {
    replay("broker", targets::broker);
}

#[test]
fn scope() {
    replay("scope", targets::scope);
}

#[test]
fn config() {
    replay("config", targets::config);
}

#[test]
fn pem() {
    replay("pem", targets::pem);
}

#[test]
fn wires() {
    replay("wires", targets::wires);
}

#[test]
fn extended_frames() {
    replay("extended_frames", targets::extended_frames);
}

#[test]
fn extended_server() {
    replay("extended_server", targets::extended_server);
}

proptest::proptest! {
    #[test]
    fn broker_with_random_steps(data in proptest::collection::vec(0..=u8::MAX, 0..600)) {
        targets::broker(&data);
    }

    #[test]
    fn extended_server_with_random_steps(data in proptest::collection::vec(0..=u8::MAX, 0..400)) {
        targets::extended_server(&data);
    }
}
