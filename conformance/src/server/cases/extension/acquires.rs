//! Resumable acquires (`XA`).

use std::thread;
use std::time::{Duration, Instant};

use crate::case::{Case, Stop, Verdict};
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Peer};

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "extension/resume-hold",
        &["XA-1", "XA-2"],
        "A copy on another connection finds the hold with the same token, if it names the same keys.",
        resume_hold,
    ),
    Case::new(
        "extension/resume-waiter",
        &["XA-2"],
        "A later copy takes over the waiter and its queue position, and an earlier copy cannot take it \
         back.",
        resume_waiter,
    ),
    Case::new(
        "extension/cancel",
        &["XA-3"],
        "A cancel from any connection removes the waiter or releases the hold.",
        cancel,
    ),
    Case::new(
        "extension/failure-is-final",
        &["XA-4"],
        "A delayed copy is not granted after a timeout or a cancel.",
        failure_is_final,
    ),
    Case::new(
        "extension/wrong-stamp",
        &["XA-4"],
        "An acquire with a stamp that the server did not issue gets `S` and is not executed, even if it has a hold.",
        wrong_stamp,
    ),
    Case::new(
        "extension/copy-after-release",
        &["XA-4", "XA-5"],
        "After a resumed request was granted and released, its delayed first copy gets `F`.",
        copy_after_release,
    ),
    Case::new(
        "extension/withdraw",
        &["XA-5"],
        "`W` removes the copy's waiter or revokes its grant, and the request id stays usable.",
        withdraw,
    ),
    Case::new(
        "extension/resumed-grant-is-kept",
        &["XA-5"],
        "A grant that another connection has found cannot be revoked.",
        resumed_grant_is_kept,
    ),
    Case::new(
        "extension/queued-time",
        &["XA-6"],
        "A grant never reports a longer time queued than has elapsed since its own copy was sent.",
        queued_time,
    ),
    Case::new(
        "extension/position",
        &["XA-7"],
        "Waiters that left the queue and present their positions regain their order, ahead of newcomers.",
        position,
    ),
    Case::new(
        "extension/queued-time-is-close",
        &["XA-6"],
        "A grant reports most of the time queued, so that its holder can use the whole lease.",
        queued_time_is_close,
    )
    .should(),
    Case::new(
        "extension/position-after-a-close",
        &["XA-7", "OP-9"],
        "A waiter that lost its connection rejoins behind earlier waiters, and ahead of later ones of the \
         base protocol.",
        position_after_a_close,
    ),
    Case::new(
        "extension/waits-and-leases",
        &["XF-1", "XA-9", "OP-3", "OP-6"],
        "Waits and leases end on time, and a wait of 257 s is not cut to 8 bits.",
        waits_and_leases,
    ),
];

/// Acquires the key `k` on a new connection. Returns the connection, the request and the token.
pub(super) fn hold(context: &mut CaseContext) -> Result<(Peer, Acquire, u64), Stop> {
    let mut peer = context.extended()?;
    let request = context.request("k", 0);
    let token = peer.acquire(&request)?.token()?;
    Ok((peer, request, token))
}

fn resume_hold(context: &mut CaseContext) -> Verdict {
    let (mut first, request, token) = hold(context)?;
    let mut second = context.extended()?;
    second.acquire(&request.resumed())?.finds(token)?;
    let other_keys = Acquire { keys: vec![context.key("other")], ..request.resumed() };
    second.acquire(&other_keys)?.is(b'E', b"request_mismatch")?;
    first.release(token, request.key())
}

fn resume_waiter(context: &mut CaseContext) -> Verdict {
    let (mut first, held, token) = hold(context)?;
    let mut second = context.extended()?;
    let request = context.request("k", 60);
    let (replaced, _) = first.acquire(&request)?.queued()?;
    let (newcomer, _) = first.acquire(&context.request("k", 60))?.queued()?;
    let (resumed, _) = second.acquire(&request.resumed())?.queued()?;
    first.reply(replaced)?.is(b'U', &[])?;
    first.acquire(&request)?.is(b'U', &[])?;
    first.release(token, held.key())?;
    let token = second.reply(resumed)?.token()?;
    second.release(token, held.key())?;
    let token = first.reply(newcomer)?.token()?;
    first.release(token, held.key())
}

fn cancel(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, _) = hold(context)?;
    let mut other = context.extended()?;
    let request = context.request("k", 60);
    let (waiter, _) = peer.acquire(&request)?.queued()?;
    other.cancel(&request)?.is(b'C', &[1])?;
    peer.reply(waiter)?.is(b'F', &[])?;
    other.cancel(&held)?.is(b'C', &[2])?;
    context.expect_free(held.key(), "both requests were cancelled")
}

fn failure_is_final(context: &mut CaseContext) -> Verdict {
    let mut delayed = context.extended()?;
    let (mut peer, held, token) = hold(context)?;
    let [timed_out, cancelled] = [context.request("k", 0), context.request("k", 0)];
    peer.acquire(&timed_out.resumed())?.is(b'T', &[])?;
    peer.cancel(&cancelled)?.is(b'C', &[0])?;
    peer.release(token, held.key())?;
    delayed.expect_finished(&timed_out)?;
    delayed.acquire(&cancelled)?.is(b'F', &[])
}

fn wrong_stamp(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    let request = context.request("k", 0);
    let stamp = peer.call(b'A', &[&request.fields(u32::MAX)])?.stamp()?;
    context.expect_free(request.key(), "the acquire was not executed")?;
    let token = peer.acquire(&request)?.token()?;
    peer.call(b'A', &[&request.resumed().fields(stamp ^ 0x100)])?.stamp()?;
    peer.release(token, request.key())
}

fn copy_after_release(context: &mut CaseContext) -> Verdict {
    let mut delayed = context.extended()?;
    let mut peer = context.extended()?;
    let request = context.request("k", 0);
    let token = peer.acquire(&request.resumed())?.token()?;
    peer.release(token, request.key())?;
    delayed.expect_finished(&request)
}

fn withdraw(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    let request = context.request("k", 60);
    let (waiter, _) = peer.acquire(&request)?.queued()?;
    peer.withdraw(&request, waiter, 0)?.is(b'C', &[1])?;
    peer.reply(waiter)?.is(b'T', &[])?;
    let (waiter, _) = peer.acquire(&request.resumed())?.queued()?;
    peer.release(token, held.key())?;
    let token = peer.reply(waiter)?.token()?;
    peer.withdraw(&request, waiter, token)?.is(b'C', &[2])?;
    context.expect_free(held.key(), "the grant was revoked")?;
    let next = peer.acquire_waiting(&request.resumed().resumed())?.token()?;
    if next <= token {
        return Err(Stop::failed(format!("token {next} after {token}"), "a new grant with a greater token"));
    }
    peer.release(next, held.key())
}

fn resumed_grant_is_kept(context: &mut CaseContext) -> Verdict {
    let (mut first, request, token) = hold(context)?;
    let mut second = context.extended()?;
    second.acquire(&request.resumed())?.finds(token)?;
    first.withdraw(&request, 1, token)?.is(b'C', &[0])?;
    drop(first);
    context.expect_held(request.key(), "the second connection holds the lock")?;
    second.release(token, request.key())
}

fn position(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, mut token) = hold(context)?;
    let mut requests = Vec::new();
    for _ in 0..3 {
        let request = context.request("k", 60);
        let (waiter, position) = peer.acquire(&request)?.queued()?;
        peer.withdraw(&request, waiter, 0)?.is(b'C', &[1])?;
        requests.push(Acquire { position, ..request.resumed() });
    }
    requests.push(context.request("k", 60));
    let mut peer = context.extended()?;
    let mut waiters = [0; 4];
    for index in [3, 2, 0, 1] {
        waiters[index] = peer.acquire(&requests[index])?.queued()?.0;
    }
    for waiter in waiters {
        peer.release(token, held.key())?;
        token = peer.reply(waiter)?.token()?;
    }
    peer.release(token, held.key())
}

const QUEUED: Duration = Duration::from_millis(500);

/// Keeps `request` queued for [`QUEUED`], and checks that its grant does not overstate that time. Returns the
/// reported time.
fn grant_after_pause(peer: &mut Peer, request: &Acquire, blocking_token: u64) -> Result<Duration, Stop> {
    let sent = Instant::now();
    let (waiter, _) = peer.acquire(request)?.queued()?;
    thread::sleep(QUEUED);
    peer.release(blocking_token, request.key())?;
    let (token, queued) = peer.reply(waiter)?.grant()?;
    expect_lower_bound(queued, peer.frames.received_at() - sent)?;
    peer.release(token, request.key()).map(|()| queued)
}

fn expect_lower_bound(queued: Duration, elapsed: Duration) -> Verdict {
    // Allow for clock drift, and for a server that subtracts two readings of a millisecond clock.
    match queued <= elapsed.mul_f64(1.001) + Duration::from_millis(1) {
        true => Ok(()),
        false => Err(Stop::failed(format!("a queued time of {queued:?}"), format!("at most {elapsed:?}"))),
    }
}

fn queued_time(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    for history in ["none", "replaced", "withdrawn"] {
        let sent = Instant::now();
        let (token, queued) = peer.acquire_waiting(&context.request("k", 60))?.grant()?;
        expect_lower_bound(queued, peer.frames.received_at() - sent)?;
        let mut request = context.request("k", 60);
        if history != "none" {
            let (waiter, position) = peer.acquire(&request)?.queued()?;
            thread::sleep(QUEUED);
            if history == "withdrawn" {
                peer.withdraw(&request, waiter, 0)?.is(b'C', &[1])?;
            }
            request = Acquire { position, ..request.resumed() };
        }
        grant_after_pause(&mut peer, &request, token)?;
    }
    Ok(())
}

fn queued_time_is_close(context: &mut CaseContext) -> Verdict {
    let (mut peer, _, token) = hold(context)?;
    match grant_after_pause(&mut peer, &context.request("k", 60), token)? {
        queued if queued >= QUEUED / 2 => Ok(()),
        queued => Err(Stop::failed(format!("a queued time of {queued:?}"), format!("about {QUEUED:?}"))),
    }
}

fn position_after_a_close(context: &mut CaseContext) -> Verdict {
    let (mut peer, held, token) = hold(context)?;
    let mut lost = context.extended()?;
    let mut later = context.peer()?;
    let request = context.request("k", 60);
    let (earlier, _) = peer.acquire(&context.request("k", 60))?.queued()?;
    let (_, position) = lost.acquire(&request)?.queued()?;
    later.acquire(60, 60, 1, held.key())?;
    later.sentinel(&context.key("queued"))?;
    lost.frames.stream.half_close()?;
    lost.frames.expect_silent_close()?;
    let (resumed, _) = peer.acquire(&Acquire { position, ..request.resumed() })?.queued()?;
    peer.release(token, held.key())?;
    for waiter in [earlier, resumed] {
        let token = peer.reply(waiter)?.token()?;
        peer.release(token, held.key())?;
    }
    let token = later.expect_grant(1, held.key())?;
    later.unlock(token, held.key())
}

fn waits_and_leases(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(3);
    const WAIT: Duration = Duration::from_secs(2);
    let (mut short, held, token) = hold(context)?;
    let mut long = context.extended()?;
    let expiring = Acquire { lease: 3, ..context.request("expiring", 0) };
    let granted = Instant::now();
    long.acquire(&expiring)?.token()?;
    let next = long.acquire(&context.request("expiring", 257))?;
    let (next, _) = context.checked_within(granted, LEASE, next.queued())?;
    let sent = Instant::now();
    let (waiter, _) = short.acquire(&context.request("k", 2))?.queued()?;
    short.reply(waiter)?.is(b'T', &[])?;
    context.expect_on_time("`T`", sent, WAIT, short.frames.received_at())?;
    let next = long.reply(next)?.token()?;
    context.expect_on_time("the next grant", granted, LEASE, long.frames.received_at())?;
    long.release(next, expiring.key())?;
    short.release(token, held.key())
}
