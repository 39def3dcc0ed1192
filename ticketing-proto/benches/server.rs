//! Server benchmark without sockets: `cargo bench -p ticketing-proto --bench server`.
//!
//! Measures the time per request for decoding a batch, executing it and polling the replies. This is
//! everything that an adapter does except for system calls.

use std::time::{Duration, Instant as Clock};

use ticketing_proto::wire::extended::Features;
use ticketing_test_support::in_memory::{self, InMemoryServer};

/// The number of keys acquired and released per round.
const KEYS: usize = 4096;
const ROUNDS: usize = 41;

fn main() {
    println!("a request's share of a batch, {KEYS} keys of 16 bytes, uncontended");
    for depth in [1, 8, 64, 128] {
        let mut times: Vec<[f64; 2]> = (0..ROUNDS).map(|_| round(depth)).collect();
        let [acquire, release] = [0, 1].map(|kind| {
            times.sort_by(|one, other| one[kind].total_cmp(&other[kind]));
            (times[ROUNDS / 2][kind], times[0][kind])
        });
        println!(
            "batches of {depth:>3}: acquire {:>6.1} ns, least {:>6.1}; release {:>6.1} ns, least {:>6.1}",
            acquire.0, acquire.1, release.0, release.1
        );
    }
}

/// Returns the nanoseconds per acquire and per release.
fn round(depth: usize) -> [f64; 2] {
    let mut server = InMemoryServer::new(Features::NONE);
    let (mut acquiring, mut releasing) = (Duration::ZERO, Duration::ZERO);
    for first in (0..KEYS).step_by(depth) {
        acquiring += time(&mut server, &in_memory::acquires(first, depth));
        let releases = server.releases();
        releasing += time(&mut server, &releases);
        server.assert_released(depth);
    }
    [acquiring, releasing].map(|time| time.as_nanos() as f64 / KEYS as f64)
}

fn time(server: &mut InMemoryServer, input: &[u8]) -> Duration {
    let start = Clock::now();
    server.serve(input);
    start.elapsed()
}
