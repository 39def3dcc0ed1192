//! The V3 binary protocol of `WIRES.md`.

use std::thread;
use std::time::{Duration, Instant};

use super::super::context::CaseContext;
use super::super::v3::Peer;
use super::super::wires::Wire;
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::wire::v3::{Frame, acquire, release, set};
use crate::wire::{self, Reply};

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "v3/fresh-nonces",
        &["W3-1"],
        "The server first sends a 28-byte greeting with a unique nonce.",
        fresh_nonces,
    ),
    Case::new("v3/wrong-proof", &["W3-2", "W3-3"], "A wrong proof gets `00` and a close.", wrong_proof),
    Case::new(
        "v3/end-inside-the-proof",
        &["W3-3"],
        "On EOF during the handshake, the server closes silently, because clients never reconnect after \
         `00`.",
        end_inside_the_proof,
    ),
    Case::new(
        "v3/silence",
        &["W3-3"],
        "The server closes silently if the handshake does not complete within 10 s.",
        silence,
    )
    .should()
    .slow(),
    Case::new(
        "v3/late-proof",
        &["W3-3"],
        "A correct proof that arrives after 11 s gets `01` or a silent close, but never `00`.",
        late_proof,
    )
    .slow(),
    Case::new(
        "v3/grant-and-release",
        &["W3-4"],
        "An acquire and its release are answered with their ids, and a second release gets `N`.",
        grant_and_release,
    ),
    Case::new(
        "v3/byte-by-byte",
        &["W3-4"],
        "Requests may be split at any position, and lengths and ids may contain any byte.",
        byte_by_byte,
    ),
    Case::new(
        "v3/each-reply-its-id",
        &["W3-4"],
        "Each waiter on a connection gets a reply with its own id.",
        each_reply_its_id,
    ),
    Case::new(
        "v3/refused-requests",
        &["W3-5"],
        "An invalid request gets an error with its id and a code, and the connection stays open.",
        refused_requests,
    ),
    Case::new(
        "v3/no-requests",
        &["W3-6"],
        "The server closes silently after a malformed frame.",
        no_requests,
    ),
    Case::new(
        "v3/early-timeout",
        &["W3-8"],
        "`T` arrives before the wait expires, by less than 1 s.",
        early_timeout,
    ),
    Case::new(
        "v3/set-has-one-token",
        &["W3-7"],
        "A set has one token and is released atomically, only by naming exactly its keys.",
        set_has_one_token,
    ),
    Case::new(
        "v3/set-all-or-none",
        &["W3-7"],
        "A set acquires none of its keys if any of them is held.",
        set_all_or_none,
    ),
    Case::new(
        "v3/set-is-not-overtaken",
        &["W3-7"],
        "A free key is reserved for a waiting set, and the set is granted when all its keys are free.",
        set_is_not_overtaken,
    ),
    Case::new(
        "v3/sets-end-as-a-whole",
        &["W3-7"],
        "When a set's lease expires, all its keys become free.",
        sets_end_as_a_whole,
    ),
    Case::new(
        "v3/token-is-good-elsewhere",
        &["WV-1"],
        "A lock granted over V3 is also held, and can be released, over the other protocol variants.",
        token_is_good_elsewhere,
    ),
];

fn fresh_nonces(context: &mut CaseContext) -> Verdict {
    let mut nonces = Vec::new();
    for _ in 0..4 {
        let mut peer = Peer::new(context.connect_over(Wire::V3)?);
        let nonce = peer.hello()?.nonce;
        if nonces.contains(&nonce) {
            return Err(Stop::failed("the same nonce twice", "a unique nonce"));
        }
        nonces.push(nonce);
    }
    Ok(())
}

fn wrong_proof(context: &mut CaseContext) -> Verdict {
    let mut peer = Peer::new(context.connect_over(Wire::V3)?);
    let hello = peer.hello()?;
    let wrong = hello.proof(b"certainly not the secret");
    // A request pipelined after the wrong proof must not be executed.
    let key = context.key("k");
    let later = Frame::new(b'A', 1, acquire(0, 60, &key)).encode();
    peer.stream.send_described(&[wrong, later].concat(), "a wrong proof, and an acquire")?;
    peer.expect_byte(0, "00, rejected")?;
    peer.expect_silent_close()?;
    let mut peer = context.v3()?;
    let token = peer.lock(60, &key)?;
    peer.unlock(token, &key)
}

fn end_inside_the_proof(context: &mut CaseContext) -> Verdict {
    let mut peer = Peer::new(context.connect_over(Wire::V3)?);
    let proof = peer.hello()?.proof(b"whatever");
    peer.stream.send_described(&proof[..31], "a proof without its last byte")?;
    peer.stream.half_close()?;
    peer.expect_silent_close()
}

fn silence(context: &mut CaseContext) -> Verdict {
    let start = Instant::now();
    let mut peer = Peer::new(context.connect_over(Wire::V3)?);
    peer.hello()?;
    peer.stream.extend_timeout(Duration::from_secs(10));
    peer.expect_silent_close()?;
    context.expect_on_time("a close", start, Duration::from_secs(10), peer.received_at())
}

fn late_proof(context: &mut CaseContext) -> Verdict {
    const EXPECTED: &str = "01, or a silent close";
    let mut peer = Peer::new(context.connect_over(Wire::V3)?);
    let hello = peer.hello()?;
    thread::sleep(Duration::from_secs(11));
    peer.stream.send_redacted(&hello.proof(&context.settings().secret), "the proof")?;
    match peer.stream.read_exact(1, EXPECTED)?.as_deref() {
        None | Some([1]) => Ok(()),
        Some(verdict) => Err(Stop::failed(crate::transcript::hex(verdict), EXPECTED)),
    }
}

fn grant_and_release(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let [mut peer, mut other] = [context.v3()?, context.v3()?];
    let token = peer.lock(60, &key)?;
    other.expect_held(&key)?;
    // The token alone authorizes a release, on any connection.
    other.unlock(token, &key)?;
    let id = peer.send_request(b'R', release(token, &key))?;
    peer.expect(b'N', id, &[])?;
    let next = peer.lock(60, &key)?;
    if next <= token {
        return Err(Stop::failed(format!("token {next} after {token}"), "increasing tokens"));
    }
    peer.unlock(next, &key)
}

fn byte_by_byte(context: &mut CaseContext) -> Verdict {
    let mut peer = context.v3()?;
    let mut key = context.key("k\0\t");
    key.resize(128, b'x');
    let id = 0x0a0a_000a_ff0a_0a0a;
    for (at, byte) in Frame::new(b'A', id, acquire(10, 60, &key)).encode().into_iter().enumerate() {
        peer.stream.send_described(&[byte], "one byte")?;
        if at == 0 {
            // Let the server read the op byte on its own.
            thread::sleep(Duration::from_millis(500));
        }
    }
    let token = peer.expect_grant(b'A', id)?;
    peer.unlock(token, &key)
}

fn each_reply_its_id(context: &mut CaseContext) -> Verdict {
    let keys = ["a", "b", "c"].map(|name| context.key(name));
    let [mut holder, mut peer] = [context.v3()?, context.v3()?];
    let mut tokens = Vec::new();
    for key in &keys {
        tokens.push(holder.lock(60, key)?);
    }
    let mut ids = Vec::new();
    for key in &keys {
        ids.push(peer.send_request(b'A', acquire(60, 60, key))?);
    }
    peer.sentinel(&context.key("queued"))?;
    for at in [1, 2, 0] {
        holder.unlock(tokens[at], &keys[at])?;
        let token = peer.expect_grant(b'A', ids[at])?;
        peer.unlock(token, &keys[at])?;
    }
    Ok(())
}

fn refused_requests(context: &mut CaseContext) -> Verdict {
    let mut peer = context.v3()?;
    let [a, b] = ["a", "b"].map(|name| context.key(name));
    let long = context.key_of_len(129);
    let many: Vec<Vec<u8>> = (0..17).map(|at| context.key(&format!("{at:02}"))).collect();
    let many: Vec<&[u8]> = many.iter().map(Vec::as_slice).collect();
    let refused = [
        (b'A', acquire(0, 5, b"with space"), 1),
        (b'A', acquire(0, 5, b"with\nLF"), 1),
        (b'A', acquire(0, 5, b"\xc0\xaf"), 1),
        (b'A', acquire(0, 5, &long), 1),
        (b'R', release(7, b""), 1),
        (b'A', acquire(0, 0, &a), 2),
        (b'A', acquire(0, 251, &a), 2),
        (b'S', acquire(0, 5, &set(&[&b, &a])), 5),
        (b'S', acquire(0, 5, &set(&[&a, &a])), 5),
        (b'S', acquire(0, 5, &set(&[])), 5),
        (b'S', acquire(0, 5, &set(&many)), 5),
        (b'S', acquire(0, 5, &set(&[&a, &b])[..20]), 5),
        (b'R', release(0, &a), 7),
    ];
    for (op, fields, code) in refused {
        let id = peer.send_request(op, fields)?;
        peer.expect(b'E', id, &[code])?;
    }
    let token = peer.lock(60, &a)?;
    peer.unlock(token, &a)
}

fn no_requests(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let frames = [
        ("an unknown op", b"Z\0\x08".to_vec()),
        ("an acquire without a lease", Frame::new(b'A', 1, [5]).encode()),
        ("a frame that is too long", b"S\xff\xff".to_vec()),
        ("id 0", Frame::new(b'A', 0, acquire(0, 5, &key)).encode()),
    ];
    for (what, bytes) in frames {
        let mut peer = context.v3()?;
        peer.stream.send_described(&bytes, what)?;
        peer.expect_silent_close()?;
    }
    Ok(())
}

fn early_timeout(context: &mut CaseContext) -> Verdict {
    const WAIT: Duration = Duration::from_secs(2);
    /// The minimum margin that counts as early. Smaller differences are round-trip jitter.
    const EARLY: Duration = Duration::from_millis(5);
    let key = context.key("k");
    let mut holder = context.v3()?;
    holder.lock(60, &key)?;
    // Use the minimum of several samples, so that a scheduling delay on this machine neither hides nor causes
    // a failure.
    let mut round_trip = Duration::MAX;
    for _ in 0..5 {
        let start = Instant::now();
        holder.expect_held(&key)?;
        round_trip = round_trip.min(holder.received_at().saturating_duration_since(start));
    }
    let mut waiters = Vec::new();
    for _ in 0..5 {
        let mut peer = context.v3()?;
        let start = Instant::now();
        waiters.push((peer.send_request(b'A', acquire(2, 5, &key))?, start, peer));
        thread::sleep(Duration::from_millis(100));
    }
    let mut earliest = Duration::MAX;
    for (id, start, peer) in &mut waiters {
        peer.expect(b'T', *id, &[])?;
        earliest = earliest.min(peer.received_at().saturating_duration_since(*start));
    }
    let got = format!("`T` after {:.3} s", earliest.as_secs_f64());
    let expected = "`T` after 1 to 2 s";
    match earliest {
        early if early <= WAIT - Duration::from_secs(1) => Err(Stop::failed(got, expected)),
        late if late >= WAIT - EARLY + round_trip => Err(Stop::late(got, expected)),
        _ => Ok(()),
    }
}

fn set_has_one_token(context: &mut CaseContext) -> Verdict {
    let [a, b, c] = ["a", "b", "c"].map(|name| context.key(name));
    let mut peer = context.v3()?;
    let id = peer.send_request(b'S', acquire(0, 60, &set(&[&a, &b, &c])))?;
    let token = peer.expect_grant(b'S', id)?;
    let others = [
        (b'R', release(token, &a)),
        (b'G', release(token, &set(&[&a, &b]))),
        (b'G', release(token, &set(&[&a, &b, &c, &context.key("d")]))),
    ];
    for (op, fields) in others {
        let id = peer.send_request(op, fields)?;
        peer.expect(b'E', id, &[6])?;
    }
    for key in [&a, &b, &c] {
        peer.expect_held(key)?;
    }
    let id = peer.send_request(b'G', release(token, &set(&[&a, &b, &c])))?;
    peer.expect(b'G', id, &[])?;
    for key in [&a, &b, &c] {
        let token = peer.lock(60, key)?;
        peer.unlock(token, key)?;
    }
    let id = peer.send_request(b'G', release(token, &set(&[&a, &b, &c])))?;
    peer.expect(b'N', id, &[])
}

fn set_all_or_none(context: &mut CaseContext) -> Verdict {
    let [a, b] = ["a", "b"].map(|name| context.key(name));
    let [mut holder, mut peer] = [context.v3()?, context.v3()?];
    let held = holder.lock(60, &b)?;
    let id = peer.send_request(b'S', acquire(0, 60, &set(&[&a, &b])))?;
    peer.expect(b'T', id, &[])?;
    let token = peer.lock(60, &a)?;
    peer.unlock(token, &a)?;
    holder.unlock(held, &b)
}

fn set_is_not_overtaken(context: &mut CaseContext) -> Verdict {
    let [a, b] = ["a", "b"].map(|name| context.key(name));
    let [mut holder, mut peer, mut newcomer] = [context.v3()?, context.v3()?, context.v3()?];
    let held = holder.lock(60, &a)?;
    let id = peer.send_request(b'S', acquire(60, 60, &set(&[&a, &b])))?;
    peer.sentinel(&context.key("queued"))?;
    newcomer.expect_held(&b)?;
    let later = newcomer.send_request(b'A', acquire(60, 60, &b))?;
    newcomer.sentinel(&context.key("queued"))?;
    holder.unlock(held, &a)?;
    let token = peer.expect_grant(b'S', id)?;
    newcomer.sentinel(&context.key("not-granted-yet"))?;
    let id = peer.send_request(b'G', release(token, &set(&[&a, &b])))?;
    peer.expect(b'G', id, &[])?;
    let token = newcomer.expect_grant(b'A', later)?;
    newcomer.unlock(token, &b)
}

fn sets_end_as_a_whole(context: &mut CaseContext) -> Verdict {
    let [a, b] = ["a", "b"].map(|name| context.key(name));
    let [mut holder, mut peer] = [context.v3()?, context.v3()?];
    let id = holder.send_request(b'S', acquire(0, 3, &set(&[&a, &b])))?;
    holder.expect_grant(b'S', id)?;
    let ids = [peer.send_request(b'A', acquire(60, 60, &b))?, peer.send_request(b'A', acquire(60, 60, &a))?];
    let mut received =
        [peer.recv("two grants")?, peer.recv("another grant")?].map(|frame| (char::from(frame.op), frame.id));
    received.sort_unstable();
    expect_eq("the op and id of each reply", &received, &ids.map(|id| ('A', Some(id))))
}

fn token_is_good_elsewhere(context: &mut CaseContext) -> Verdict {
    let key = context.key("k");
    let mut peer = context.v3()?;
    let mut other = context.text_peer()?;
    let token = peer.lock(60, &key)?;
    let wrong = token ^ 1 << 63;
    other.release(wrong, &key)?;
    other.expect(&Reply::NotHeld { token: wrong, key: key.clone() })?;
    other.send(&wire::release(token, &key))?;
    other.expect(&Reply::Released { token, key: key.clone() })?;
    let next = peer.lock(60, &key)?;
    peer.unlock(next, &key)
}
