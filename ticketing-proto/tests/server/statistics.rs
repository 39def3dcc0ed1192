//! Statistics and readiness, checked against a scripted run.

use std::assert_matches;

use ticketing_proto::histogram::Histogram;
use ticketing_proto::limits::Limits;
use ticketing_proto::server::{HandshakeFailure, NotReady, Refused, Statistics, Wire};
use ticketing_proto::wire::Reason;

use crate::server::rig::{
    Id, Rig, acquire, acquired, busy, config, error, frame, millis, not_held, release, released, secs,
    timed_out,
};

const SECRET: &str = "sixteen bytes or more";

/// Returns the upper bound in seconds and the count of each non-empty bucket.
fn filled(histogram: &Histogram) -> Vec<(f64, u64)> {
    let filled = histogram.buckets().filter(|&(_, count)| count > 0);
    filled.map(|(end, count)| (end.expect("no sample is in the overflow bucket"), count)).collect()
}

/// A rig that counts the bytes that clients send.
struct Counted {
    rig: Rig,
    bytes_in: u64,
}

impl Counted {
    fn login(&mut self) -> Id {
        let id = self.rig.connect();
        let response = self.rig.response(id);
        self.send(id, &response, b"");
        id
    }

    #[track_caller]
    fn send(&mut self, id: Id, bytes: &[u8], answer: &[u8]) {
        self.bytes_in += bytes.len() as u64;
        self.rig.send(id, bytes);
        assert_eq!(self.rig.take(id), answer);
    }
}

#[test]
fn statistics_match_a_scripted_run() {
    let limits = Limits { connections: 4, waiters_per_key: 1, ..Limits::default() };
    let mut run = Counted { rig: Rig::with(config(SECRET, limits)), bytes_in: 0 };
    let (first, second) = (run.login(), run.login());

    run.send(first, &acquire(0, 200, 1, "held"), &acquired(1, 1, "held"));
    run.send(second, &acquire(10, 200, 1, "held"), b"");
    run.send(first, &acquire(10, 200, 2, "held"), &busy(2, "held"));
    run.rig.advance(secs(2));
    run.send(first, &release(1, "held"), &released(1, "held"));
    assert_eq!(run.rig.take(second), acquired(2, 1, "held"), "waited 2 s, as long as it was held");
    run.send(first, &acquire(0, 200, 3, "held"), &timed_out(3, "held"));
    run.send(first, &acquire(3, 200, 4, "held"), b"");
    run.rig.advance(secs(3));
    assert_eq!(run.rig.take(first), timed_out(4, "held"));
    run.send(first, &release(99, "held"), &not_held(99, "held"));
    run.send(first, &frame(b'A', &[0, 30, 0, 0, 0, 0, 0, 0, 0, 5], b"a b"), &error(Reason::BadKey));
    run.send(first, &frame(b'A', &[0, 251, 0, 0, 0, 0, 0, 0, 0, 6], b"k"), &error(Reason::BadLease));
    run.send(first, &acquire(0, 1, 7, "short"), &acquired(3, 7, "short"));
    run.rig.advance(secs(20));

    // An undelivered grant is revoked.
    let silent_client = run.login();
    run.rig.set_capacity(silent_client, 0);
    run.send(silent_client, &acquire(0, 200, 1, "unheard"), b"");
    run.rig.advance(millis(250));
    run.rig.reset(silent_client);
    // A disconnect removes the connection's waiter.
    let waiting = run.login();
    run.send(waiting, &acquire(200, 200, 1, "held"), b"");
    run.rig.reset(waiting);

    let wrong = run.rig.connect();
    assert_eq!(run.rig.take(wrong).len(), 51);
    run.send(wrong, &[&[b'A'; 43], &b"\n"[..]].concat(), &error(Reason::AuthFailed));
    run.rig.eof(wrong);
    let silent = run.rig.connect();
    let gone = run.rig.connect();
    assert_matches!(run.rig.try_connect(), Err(Refused::Connections { .. }));
    run.rig.eof(gone);
    run.rig.advance(secs(10));

    // `second` was granted the lock at 2 s, and has held it for 3 + 20 + 0.25 + 10 s.
    run.send(second, &release(2, "held"), &released(2, "held"));
    let unknown = *b"?\n";
    run.send(second, &unknown, &error(Reason::BadOp));
    run.rig.eof(second);
    assert_eq!(run.rig.server.hub().readiness(run.rig.now), Ok(()));
    run.rig.server.shut_down(run.rig.now);
    run.rig.pump();
    assert_eq!(run.rig.server.hub().readiness(run.rig.now), Err(NotReady::ShuttingDown));
    assert_eq!(run.rig.take(first), error(Reason::NotActive));
    assert_eq!(run.rig.try_connect(), Err(Refused::ShuttingDown));
    run.rig.eof(first);
    assert!(run.rig.server.is_drained());

    let seen = run.rig.server.hub().statistics();
    assert_eq!(filled(&seen.waits), [(2.0, 1)]);
    assert_eq!(filled(&seen.holds), [(0.25, 1), (1.0, 1), (2.0, 1), (64.0, 1)]);
    assert_eq!((seen.waits.sum(), seen.holds.sum()), (2.0, 0.25 + 1.0 + 2.0 + 33.25));
    let ids = [first, second, silent_client, waiting, wrong, silent, gone];
    let mut expected = Statistics::default();
    (expected.waits, expected.holds) = (seen.waits.clone(), seen.holds.clone());
    expected.granted_at_once = 3;
    expected.granted_waiters = 1;
    (expected.timed_out, expected.busy, expected.waiters_left) = (2, 1, 1);
    (expected.released, expected.not_held) = (2, 1);
    (expected.grants_taken_back, expected.expired) = (1, 1);
    for reason in [Reason::BadKey, Reason::BadLease, Reason::AuthFailed, Reason::BadOp, Reason::NotActive] {
        expected.errors[reason as usize] = 1;
    }
    for failure in [HandshakeFailure::WrongSecret, HandshakeFailure::TimedOut, HandshakeFailure::Ended] {
        expected.handshake_failures[failure as usize] = 1;
    }
    expected.accepted = ids.len() as u64;
    (expected.refused_connections, expected.refused_at_shutdown) = (1, 1);
    // 4 responses, 8 acquires, 3 releases, 2 frames with a wrong key or lease.
    expected.frames_in = 4 + 8 + 3 + 2;
    // 7 challenges; replies to all acquires but 2 and to all releases; 5 errors.
    expected.frames_out = 7 + 6 + 3 + 5;
    let text = &mut expected.wires[Wire::Text as usize];
    (text.accepted, text.ended, text.frames_in) = (7, 7, expected.frames_in);
    expected.bytes_in = run.bytes_in;
    expected.bytes_out = ids.iter().map(|&id| run.rig.socket(id).taken as u64).sum();
    assert_eq!(seen, expected);
}

#[test]
fn readiness_requires_tokens_and_capacity() {
    let mut limited = config("", Limits { keys: 10, ..Limits::default() });
    limited.tokens.last = crate::server::rig::token(12);
    let mut rig = Rig::with(limited);
    let id = rig.login();
    let hold = |rig: &mut Rig, owner: u64| rig.send(id, &acquire(0, 9, owner, &format!("k{owner}")));
    (1..=8).for_each(|owner| hold(&mut rig, owner));
    assert_eq!(rig.server.hub().readiness(rig.now), Ok(()));
    hold(&mut rig, 9);
    assert_eq!(rig.server.hub().readiness(rig.now), Err(NotReady::TooManyKeys));
    rig.advance(secs(20));
    assert_eq!(rig.server.hub().readiness(rig.now), Ok(()));
    (10..=12).for_each(|owner| hold(&mut rig, owner));
    assert_eq!(rig.server.hub().readiness(rig.now), Err(NotReady::TokensUsedUp));
}
