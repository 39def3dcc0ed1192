//! Clients that read slowly or not at all.

use std::time::{Duration, Instant};

use super::super::bench::Bench;
use super::super::peer::{Heard, Peer};
use crate::case::{Case, Stop, Verdict};
use crate::wire::{self, Reply};

/// The server closes a connection whose pending output makes no progress for this long (`AD-6`).
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const CASES: &[Case<Bench>] = &[
    Case::new(
        "back-pressure/slow-reader",
        &["AD-5", "TR-6"],
        "The server applies back-pressure to a slow reader without disconnecting it, and eventually \
         delivers every reply.",
        slow_reader,
    )
    .slow(),
    Case::new(
        "back-pressure/no-reader",
        &["AD-6"],
        "A connection whose replies are not read for 10 s is closed, and its waiters leave their queues.",
        no_reader,
    )
    .slow(),
    Case::new(
        "back-pressure/undelivered-grant-is-released",
        &["OP-7", "AD-6"],
        "A grant that was never written to the transport is released when its connection closes, without \
         waiting for lease expiry.",
        undelivered_grant_is_released,
    )
    .slow(),
];

/// The number of no-op releases per batch. With a 128-byte key, the requests and the replies are about 1 MB
/// each.
const BATCH: usize = 7_600;
/// More batches than any transport can buffer.
const MOST: usize = 16;
const MEANING: &str = "7600 no-op releases, without reading replies";

fn batch(key: &[u8]) -> Vec<u8> {
    wire::release(1, key).repeat(BATCH)
}

/// R01
fn slow_reader(bench: &mut Bench) -> Verdict {
    const PAUSE: Duration = Duration::from_secs(4);
    let start = Instant::now();
    let batch = batch(&bench.key_of_len(128));
    let mut peer = bench.peer()?;
    peer.sentinel(&bench.key("before"))?;
    // Fill all buffers between client and server, but stop before the server's write timeout.
    let mut batches = 0;
    let mut is_taken = true;
    while is_taken && batches < MOST && start.elapsed() < PAUSE {
        peer.post(&batch, MEANING);
        batches += 1;
        is_taken = peer.is_taken(PAUSE.saturating_sub(start.elapsed()))?;
    }
    bench.peer()?.sentinel(&bench.key("others-are-served"))?;
    for count in 0..batches * BATCH {
        match peer.hear("N for each release")? {
            Heard::Reply(Reply::NotHeld { .. }) => {}
            other => {
                return Err(Stop::failed(format!("{other}, after {count} replies"), "N for each release"));
            }
        }
    }
    if !is_taken && !peer.is_taken(bench.settings().timeout)? {
        return Err(Stop::failed(
            "the write is still blocked after all replies arrived",
            "the server reads all input",
        ));
    }
    peer.sentinel(&bench.key("after"))
}

/// Returns a holder, its token, and two waiters queued in order as owners 2 and 3.
fn held_with_two_waiters(bench: &mut Bench, key: &[u8]) -> Result<(Peer, u64, Peer, Peer), Stop> {
    let mut holder = bench.peer()?;
    let token = holder.take(250, 1, key)?;
    let mut first = bench.peer()?;
    first.acquire(255, 250, 2, key)?;
    first.sentinel(&bench.key("queued"))?;
    let mut second = bench.peer()?;
    second.acquire(255, 60, 3, key)?;
    second.sentinel(&bench.key("queued"))?;
    Ok((holder, token, first, second))
}

/// R01
fn no_reader(bench: &mut Bench) -> Verdict {
    let (key, batch) = (bench.key("k"), batch(&bench.key_of_len(128)));
    let (mut holder, token, mut deaf, mut next) = held_with_two_waiters(bench, &key)?;
    let start = Instant::now();
    // The start of the stall is not observable. It follows the start of the flood, and the close comes 10 s
    // later.
    let patience = WRITE_STALL_TIMEOUT + 2 * bench.settings().timeout;
    deaf.flood_until_cut(&batch, MEANING, patience)?;
    if start.elapsed() < WRITE_STALL_TIMEOUT {
        let got = format!("a close after {:.3} s", start.elapsed().as_secs_f64());
        return Err(Stop::failed(got, "a close 10 s after the last byte was read"));
    }
    holder.give_back(token, &key)?;
    let token = next.granted(3, &key)?;
    next.give_back(token, &key)
}

fn undelivered_grant_is_released(bench: &mut Bench) -> Verdict {
    let (key, batch) = (bench.key("k"), batch(&bench.key_of_len(128)));
    let (mut holder, token, mut deaf, mut next) = held_with_two_waiters(bench, &key)?;
    // Stall the connection, so that the grant is buffered behind replies that cannot be written.
    let mut batches = 0;
    loop {
        let start = Instant::now();
        deaf.post(&batch, MEANING);
        batches += 1;
        if !deaf.is_taken(Duration::from_secs(3))? {
            // A frozen server also blocks the write. Check that it serves another client, then wait for the
            // write again.
            bench.peer()?.sentinel(&bench.key("awake"))?;
            // After a 10 s stall the server may close the connection, so a slow suite must not count that as
            // a failure.
            let is_taken = deaf.is_taken(Duration::from_secs(2));
            if !bench.seen_within(start, Duration::from_secs(9), is_taken)? {
                break;
            }
        }
        if batches == MOST {
            return Err(Stop::disturbed(
                "the transport never applied back-pressure",
                "the transport buffers fill up",
            ));
        }
    }
    holder.give_back(token, &key)?;
    let right = "A for owner 3, 10 s after the connection of owner 2 has stalled";
    match next.hear_within(WRITE_STALL_TIMEOUT + 2 * bench.settings().timeout, right)? {
        Heard::Reply(Reply::Acquired { token, owner: 3, key: name }) if name == key => {
            next.give_back(token, &key)
        }
        other => Err(Stop::failed(other.to_string(), right)),
    }
}
