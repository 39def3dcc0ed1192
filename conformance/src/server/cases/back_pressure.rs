//! Clients that read slowly or not at all.

use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::peer::{Peer, Received};
use crate::case::{Case, Stop, Verdict};
use crate::wire::{self, Reply};

/// The server closes a connection whose pending output makes no progress for this long (`AD-6`).
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const CASES: &[Case<CaseContext>] = &[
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
    .should()
    .slow(),
    Case::new(
        "back-pressure/undelivered-grant-is-released",
        &["OP-7", "AD-6"],
        "A grant that was never written to the transport is released when its connection closes, without \
         waiting for lease expiry.",
        undelivered_grant_is_released,
    )
    .should()
    .slow(),
];

/// The number of no-op releases per batch. With a 128-byte key, the requests and the replies are about 1 MB
/// each.
const BATCH: usize = 7_600;
/// More batches than any transport can buffer.
const MAX_BATCHES: usize = 16;
const DESCRIPTION: &str = "7600 no-op releases, without reading replies";

fn batch(key: &[u8]) -> Vec<u8> {
    wire::release(1, key).repeat(BATCH)
}

/// R01
fn slow_reader(context: &mut CaseContext) -> Verdict {
    const PAUSE: Duration = Duration::from_secs(4);
    let start = Instant::now();
    let batch = batch(&context.key_of_len(128));
    let mut peer = context.peer()?;
    peer.sentinel(&context.key("before"))?;
    // Fill all buffers between client and server, but stop before the server's write timeout.
    let mut batches = 0;
    let mut is_written = true;
    while is_written && batches < MAX_BATCHES && start.elapsed() < PAUSE {
        peer.post(&batch, DESCRIPTION);
        batches += 1;
        is_written = peer.write_completes_within(PAUSE.saturating_sub(start.elapsed()))?;
    }
    context.peer()?.sentinel(&context.key("others-are-served"))?;
    for count in 0..batches * BATCH {
        match peer.recv("N for each release")? {
            Received::Reply(Reply::NotHeld { .. }) => {}
            other => {
                return Err(Stop::failed(format!("{other}, after {count} replies"), "N for each release"));
            }
        }
    }
    if !is_written && !peer.write_completes_within(context.settings().timeout)? {
        return Err(Stop::failed(
            "the write is still blocked after all replies arrived",
            "the server reads all input",
        ));
    }
    peer.sentinel(&context.key("after"))
}

/// Returns a holder, its token, and two waiters queued in order as owners 2 and 3.
fn held_with_two_waiters(context: &mut CaseContext, key: &[u8]) -> Result<(Peer, u64, Peer, Peer), Stop> {
    let mut holder = context.peer()?;
    let token = holder.lock(250, 1, key)?;
    let mut first = context.peer()?;
    first.acquire(255, 250, 2, key)?;
    first.sentinel(&context.key("queued"))?;
    let mut second = context.peer()?;
    second.acquire(255, 60, 3, key)?;
    second.sentinel(&context.key("queued"))?;
    Ok((holder, token, first, second))
}

/// R01
fn no_reader(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let batch = batch(&context.key_of_len(128));
    let (mut holder, token, mut stalled, mut next) = held_with_two_waiters(context, &key)?;
    let start = Instant::now();
    // The start of the stall is not observable. It follows the start of the flood, and the close comes 10 s
    // later.
    let timeout = WRITE_STALL_TIMEOUT + 2 * context.settings().timeout;
    stalled.flood_until_closed(&batch, DESCRIPTION, timeout)?;
    if start.elapsed() < WRITE_STALL_TIMEOUT {
        let got = format!("a close after {:.3} s", start.elapsed().as_secs_f64());
        return Err(Stop::failed(got, "a close 10 s after the last byte was read"));
    }
    holder.unlock(token, &key)?;
    let token = next.expect_grant(3, &key)?;
    next.unlock(token, &key)
}

fn undelivered_grant_is_released(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let batch = batch(&context.key_of_len(128));
    let (mut holder, token, mut stalled, mut next) = held_with_two_waiters(context, &key)?;
    // Stall the connection, so that the grant is buffered behind replies that cannot be written.
    let mut batches = 0;
    loop {
        let start = Instant::now();
        stalled.post(&batch, DESCRIPTION);
        batches += 1;
        if !stalled.write_completes_within(Duration::from_secs(3))? {
            // A frozen server also blocks the write. Check that it serves another client, then wait for the
            // write again.
            context.peer()?.sentinel(&context.key("awake"))?;
            // After a 10 s stall the server may close the connection, so a slow suite must not count that as
            // a failure.
            let is_written = stalled.write_completes_within(Duration::from_secs(2));
            if !context.checked_within(start, Duration::from_secs(9), is_written)? {
                break;
            }
        }
        if batches == MAX_BATCHES {
            return Err(Stop::disturbed(
                "the transport never applied back-pressure",
                "the transport buffers fill up",
            ));
        }
    }
    holder.unlock(token, &key)?;
    let expected = "A for owner 3, 10 s after the connection of owner 2 has stalled";
    match next.recv_within(WRITE_STALL_TIMEOUT + 2 * context.settings().timeout, expected)? {
        Received::Reply(Reply::Acquired { token, owner: 3, key: name }) if name == key => {
            next.unlock(token, &key)
        }
        other => Err(Stop::failed(other.to_string(), expected)),
    }
}
