//! Lease renewal (`XR`).

use std::time::{Duration, Instant};
use std::{iter, thread};

use super::acquires::hold;
use crate::case::{Case, Stop, Verdict};
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Peer};
use crate::wire::extended::with_length;

pub(in super::super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "extension/renewal-extends",
        &["XR-1"],
        "A renewed hold expires one new lease after the renewal.",
        renewal_extends,
    ),
    Case::new("extension/resume-renews", &["XA-2"], "Finding a hold renews it.", resume_renews),
    Case::new(
        "extension/renewal-never-shortens",
        &["XR-1"],
        "A renewal or a copy with a shorter lease leaves the remaining lease intact.",
        renewal_never_shortens,
    ),
    Case::new(
        "extension/renewal-must-match",
        &["XR-1", "XA-1"],
        "A renewal with the wrong request id, token or key gets `N` and does not affect the hold.",
        renewal_must_match,
    ),
    Case::new(
        "extension/renewal-never-revives",
        &["XR-1"],
        "A renewal of an expired or released hold gets `N`, even if the key is free.",
        renewal_never_revives,
    ),
    Case::new(
        "extension/every-renewal-counts",
        &["XR-1"],
        "After up to 300 renewals, a hold expires one lease after the last. The leases do not add up.",
        every_renewal_counts,
    )
    .slow(),
    Case::new(
        "extension/longer-renewal",
        &["XR-1", "XA-2"],
        "A renewal or a copy extends a hold by its own lease, even if that is longer than the first.",
        longer_renewal,
    ),
    Case::new(
        "extension/refused-renewal",
        &["XR-1", "XF-2", "XA-4"],
        "A renewal that gets `N` or `E`, or a copy that gets `S`, extends nothing.",
        refused_renewal,
    ),
    Case::new(
        "extension/unnoticed-expiry",
        &["XR-1", "XA-2", "XA-3", "OP-6"],
        "A renewal, release, cancel or copy does not find an expired hold, even if nothing else has \
         touched its key.",
        unnoticed_expiry,
    ),
    Case::new(
        "extension/renewal-at-expiry",
        &["XR-1"],
        "A renewal that arrives as the lease ends either gets `K` and keeps the hold, or gets `N` and leaves the \
         key to the waiter.",
        renewal_at_expiry,
    ),
];

/// Checks that `renew`, called on another connection, restarts a 3 s lease.
fn expect_extension(context: &mut CaseContext, renew: fn(&mut Peer, &Acquire, u64) -> Verdict) -> Verdict {
    const LEASE: Duration = Duration::from_secs(3);
    let [mut peer, mut other] = [context.extended()?, context.extended()?];
    let request = Acquire { lease: 3, ..context.request("k", 0) };
    let next = context.request("k", 60);
    let start = Instant::now();
    let token = peer.acquire(&request)?.token()?;
    let (waiter, _) = context.checked_within(start, LEASE, peer.acquire(&next)?.queued())?;
    thread::sleep(Duration::from_secs(1));
    let renewed = Instant::now();
    context.checked_within(start, LEASE, renew(&mut other, &request, token))?;
    let token = peer.reply(waiter)?.token()?;
    context.expect_on_time("the next grant", renewed, LEASE, peer.frames.received_at())?;
    peer.release(token, request.key())
}

fn renewal_extends(context: &mut CaseContext) -> Verdict {
    expect_extension(context, |peer, request, token| peer.renew(request, token, request.lease)?.is(b'K', &[]))
}

fn resume_renews(context: &mut CaseContext) -> Verdict {
    expect_extension(context, |peer, request, token| peer.acquire(&request.resumed())?.finds(token))
}

fn renewal_never_shortens(context: &mut CaseContext) -> Verdict {
    let (mut peer, request, token) = hold(context)?;
    peer.renew(&request, token, 1)?.is(b'K', &[])?;
    peer.acquire(&Acquire { lease: 1, ..request.resumed() })?.finds(token)?;
    thread::sleep(Duration::from_millis(1500));
    peer.release(token, request.key())
}

fn renewal_must_match(context: &mut CaseContext) -> Verdict {
    let (mut peer, request, token) = hold(context)?;
    for index in [0, 15] {
        let mut other = request.clone();
        other.request_id[index] ^= 1;
        peer.renew(&other, token, 60)?.is(b'N', &[])?;
    }
    peer.renew(&request, token ^ (1 << 40), 60)?.is(b'N', &[])?;
    peer.renew(&Acquire { keys: vec![context.key("other")], ..request.clone() }, token, 60)?.is(b'N', &[])?;
    peer.renew(&request, token, 60)?.is(b'K', &[])?;
    peer.release(token, request.key())
}

fn renewal_never_revives(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    let [expired, released] = [Acquire { lease: 1, ..context.request("k", 0) }, context.request("k", 60)];
    let start = Instant::now();
    let expired_token = peer.acquire(&expired)?.token()?;
    let (waiter, _) =
        context.checked_within(start, Duration::from_secs(1), peer.acquire(&released)?.queued())?;
    let released_token = peer.reply(waiter)?.token()?;
    peer.release(released_token, released.key())?;
    peer.renew(&expired, expired_token, 60)?.is(b'N', &[])?;
    peer.renew(&released, released_token, 60)?.is(b'N', &[])?;
    context.expect_free(released.key(), "neither hold was revived")
}

fn every_renewal_counts(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(3);
    let mut peer = context.extended()?;
    let request = Acquire { lease: 3, ..context.request("k", 0) };
    let mut renewed = Instant::now();
    let token = peer.acquire(&request)?.token()?;
    let next = peer.acquire(&context.request("k", 60))?;
    let (waiter, _) = context.checked_within(renewed, LEASE, next.queued())?;
    // A slow server gets fewer of the rapid renewals.
    let start = Instant::now();
    let rapid = iter::repeat_n(Duration::ZERO, 295).take_while(|_| start.elapsed() < Duration::from_secs(5));
    for pause in rapid.chain([Duration::from_millis(700); 5]) {
        thread::sleep(pause);
        let sent = Instant::now();
        let renewal = peer.renew(&request, token, 3)?;
        context.checked_within(renewed, LEASE, renewal.is(b'K', &[]))?;
        renewed = sent;
    }
    let token = peer.reply(waiter)?.token()?;
    context.expect_on_time("the next grant", renewed, LEASE, peer.frames.received_at())?;
    peer.release(token, request.key())
}

fn longer_renewal(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let mut peer = context.extended()?;
    let [renewed, found] = ["renewed", "found"].map(|name| Acquire { lease: 2, ..context.request(name, 0) });
    let start = Instant::now();
    let tokens = [peer.acquire(&renewed)?.token()?, peer.acquire(&found)?.token()?];
    let renewal = peer.renew(&renewed, tokens[0], 250)?;
    let copy = peer.acquire(&Acquire { lease: 250, ..found.resumed() })?;
    context.checked_within(start, LEASE, renewal.is(b'K', &[]).and_then(|()| copy.finds(tokens[1])))?;
    thread::sleep(LEASE + Duration::from_millis(500));
    peer.release(tokens[0], renewed.key())?;
    peer.release(tokens[1], found.key())
}

fn refused_renewal(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    let mut peer = context.extended()?;
    let request = Acquire { lease: 2, ..context.request("k", 0) };
    let next = context.request("k", 60);
    let start = Instant::now();
    let token = peer.acquire(&request)?.token()?;
    let (waiter, _) = context.checked_within(start, LEASE, peer.acquire(&next)?.queued())?;
    peer.renew(&next, token, 60)?.is(b'N', &[])?;
    peer.renew(&request, token - 1, 60)?.is(b'N', &[])?;
    peer.renew(&request, token, 251)?.is(b'E', b"bad_lease")?;
    peer.call(b'A', &[&Acquire { lease: 60, ..request.resumed() }.fields(u32::MAX)])?.stamp()?;
    let token = peer.reply(waiter)?.token()?;
    context.expect_on_time("the next grant", start, LEASE, peer.frames.received_at())?;
    peer.release(token, request.key())
}

fn unnoticed_expiry(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    let requests = ["a", "b", "c", "d"].map(|name| Acquire { lease: 1, ..context.request(name, 0) });
    let tokens: Vec<_> =
        requests.iter().map(|request| peer.acquire(request)?.token()).collect::<Result<_, _>>()?;
    thread::sleep(Duration::from_millis(1200));
    peer.renew(&requests[0], tokens[0], 60)?.is(b'N', &[])?;
    peer.call(b'R', &[&tokens[1].to_be_bytes(), &with_length(requests[1].key())])?.is(b'N', &[])?;
    peer.cancel(&requests[2])?.is(b'C', &[0])?;
    let copy = peer.acquire(&requests[3].resumed())?;
    if copy.is(b'F', &[]).is_err() && copy.token()? <= tokens[3] {
        return Err(Stop::failed(copy.to_string(), "a new grant with a greater token"));
    }
    Ok(())
}

fn renewal_at_expiry(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(2);
    /// When each renewal is sent, in microseconds after the arrival of its grant.
    const DELAYS: [u64; 12] = [
        2_020_000, 1_984_000, 1_992_000, 1_996_000, 1_997_000, 1_998_000, 1_998_500, 1_999_000, 1_999_500,
        2_000_000, 2_001_000, 2_004_000,
    ];
    let [mut holder, mut waiter] = [context.extended()?, context.extended()?];
    let start = Instant::now();
    let mut holds = Vec::new();
    for (index, delay) in DELAYS.repeat(3).into_iter().enumerate() {
        let name = index.to_string();
        let request = Acquire { lease: 2, ..context.request(&name, 0) };
        let sent = Instant::now();
        let token = holder.acquire(&request)?.token()?;
        let due = holder.frames.received_at() + Duration::from_micros(delay);
        let next = waiter.acquire(&context.request(&name, 60))?;
        let (next, _) = context.checked_within(sent, LEASE, next.queued())?;
        holds.push((request, token, due, next));
        // A slow server gets fewer holds, so that the first renewal is still on time.
        if start.elapsed() > LEASE * 3 / 4 {
            break;
        }
        thread::sleep(Duration::from_millis(40).saturating_sub(sent.elapsed()));
    }

    let mut renewals = Vec::new();
    for (request, token, due, _) in &holds {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        renewals.push(holder.renew(request, *token, 60)?);
    }
    // Collect the grants so far.
    waiter.call(b'P', &[])?.is(b'P', &[])?;
    for ((request, token, _, next), renewal) in holds.into_iter().zip(renewals) {
        if renewal.is(b'N', &[]).is_err() {
            renewal.is(b'K', &[])?;
            if let Ok(reply) = waiter.earlier_reply(next) {
                reply.token()?;
                let got = format!("both \"{renewal}\" for the holder and \"{reply}\" for its waiter");
                return Err(Stop::failed(got, "only one of them"));
            }
            holder.release(token, request.key())?;
        }
        let token = waiter.reply(next)?.token()?;
        waiter.release(token, request.key())?;
    }
    Ok(())
}
