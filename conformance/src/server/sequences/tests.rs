//! Tests of the model on recorded traces. Each bug is paired with the reply of a correct server.

use std::time::Duration;

use super::model::State;
use super::search::{Finding, Leniency, search};
use super::step::{Acquire, Keys, Name, Op, Report, label};
use super::trace::{Call, EOF, Reply, Trace};
use crate::wire::extended::{EXTENSION, Holder, KeyState, SHARING};

const STRICT: Leniency = Leniency { tolerance: Some(Duration::from_secs(2)), allows_missing: false };

/// The op and fields of a reply.
type Answer = (u8, Vec<u8>);

fn plain(op: u8) -> Answer {
    (op, Vec::new())
}

fn cancelled(effect: u8) -> Answer {
    (b'C', vec![effect])
}

fn queued() -> Answer {
    (b'Q', vec![0; 16])
}

fn granted(token: u64) -> Answer {
    (b'A', [&token.to_be_bytes()[..], &[0; 4]].concat())
}

/// Returns an acquire of key 0.
const fn acquire(name: Name, wait: u8, lease: u8) -> Acquire {
    Acquire { name, keys: Keys::one(0), limit: 1, attempt: 0, wait, lease, has_position: false }
}

const fn renew(name: Name, lease: u8) -> Op {
    Op::Renew { name, grant: name, key: 0, lease }
}

const fn release(grant: Name) -> Op {
    Op::Release { grant, key: 0 }
}

/// Builds a trace. Each line takes 1 ms, and the token of a grant is assumed to equal its name.
struct Script(Trace);

impl Script {
    fn new() -> Self {
        Self(Trace {
            keys: vec![b"a".to_vec(), b"b".to_vec()],
            stamps: vec![Duration::ZERO],
            ..Trace::default()
        })
    }

    /// Starts with a hold of name 1.
    fn holding(lease: u8) -> Self {
        Self::new().call(Op::Acquire(acquire(1, 0, lease)), granted(1))
    }

    fn pause(mut self, millis: u64) -> Self {
        self.0.now += Duration::from_millis(millis);
        self
    }

    fn send(mut self, connection: usize, op: Op) -> Self {
        self.0.calls.push(Call {
            connection,
            features: EXTENSION | SHARING,
            id: self.0.calls.len() as u64 + 1,
            op,
            token: op.grant().map_or(0, u64::from),
            earlier: None,
            stamp: 0,
            sent: self.0.now,
            replies: Vec::new(),
        });
        self.pause(1)
    }

    fn reply(mut self, call: usize, (op, fields): Answer) -> Self {
        self.0.calls[call].replies.push(Reply { at: self.0.now, op, fields, text: String::new() });
        self.pause(1)
    }

    fn call(self, op: Op, answer: Answer) -> Self {
        let call = self.0.calls.len();
        self.send(0, op).reply(call, answer)
    }

    /// Makes the latest call present the position that `call` was given.
    fn presenting(mut self, call: usize) -> Self {
        self.0.calls.last_mut().unwrap().earlier = Some(call);
        self
    }

    /// Returns the clause that the trace violates.
    fn violated(&self, leniency: Leniency) -> Option<&'static str> {
        match search(&self.0, State::default(), leniency) {
            Finding::Legal(_) => None,
            Finding::Illegal(mismatches) => Some(mismatches[0].clause),
            Finding::Undecided => panic!("the trace is short"),
        }
    }
}

#[track_caller]
fn assert_distinguishes(script: impl Fn(Answer) -> Script, legal: Answer, illegal: Answer, clause: &str) {
    assert_eq!(script(legal).violated(STRICT), None);
    // A violation of safety remains one however late or slow the server may be.
    let lenient = Leniency { tolerance: None, allows_missing: true };
    assert_eq!(script(illegal).violated(lenient), Some(clause));
}

#[test]
fn every_renewal_moves_the_expiry() {
    let script = |answer| {
        let renewed =
            Script::holding(1).call(renew(1, 1), plain(b'K')).pause(700).call(renew(1, 1), plain(b'K'));
        renewed.pause(700).call(Op::Acquire(acquire(2, 0, 1)), answer)
    };
    assert_distinguishes(script, plain(b'T'), granted(2), "XR-1");
}

#[test]
fn renewal_fails_after_another_client_took_the_key() {
    let script = |answer| {
        Script::holding(1)
            .pause(1100)
            .call(Op::Acquire(acquire(2, 0, 30)), granted(2))
            .call(renew(1, 1), answer)
    };
    assert_distinguishes(script, plain(b'N'), plain(b'K'), "XR-1");
}

#[test]
fn old_cancel_leaves_the_next_holder_alone() {
    let script = |answer| {
        let next = Script::holding(30)
            .call(release(1), plain(b'R'))
            .call(Op::Acquire(acquire(2, 0, 30)), granted(2));
        next.call(Op::Cancel { name: 1 }, cancelled(0)).call(Op::Acquire(acquire(3, 0, 30)), answer)
    };
    assert_distinguishes(script, plain(b'T'), granted(3), "OP-2");
}

#[test]
fn set_is_not_granted_while_one_key_is_held() {
    let set = Op::Acquire(Acquire { keys: Keys(0b11), ..acquire(2, 0, 30) });
    assert_distinguishes(|answer| Script::holding(30).call(set, answer), plain(b'T'), granted(2), "XS-1");
}

#[test]
fn cancelled_request_id_stays_finished() {
    let script = |answer| {
        Script::new().call(Op::Cancel { name: 1 }, cancelled(0)).call(Op::Acquire(acquire(1, 0, 30)), answer)
    };
    assert_distinguishes(script, plain(b'F'), granted(1), "XA-4");
}

#[test]
fn query_reports_the_label_of_the_holder() {
    let state = |label| {
        let holder = Holder { token: 1, limit: 1, label, ..Holder::default() };
        (b'O', KeyState { holds: 1, holders: vec![holder], ..KeyState::default() }.encode())
    };
    let script = |answer| Script::holding(30).call(Op::Query { key: 0, wait: 0, version: None }, answer);
    assert_distinguishes(script, state(label(1)), state(label(2)), "WA-1");
}

#[test]
fn checkpoint_only_rises() {
    let advance = |number| Op::Report {
        name: 1,
        grant: 1,
        key: 0,
        report: Report { result: None, number, time: 9, due: 0 },
    };
    let stored =
        |number: u64| (b'V', [[number, 1, 9].map(u64::to_be_bytes).as_flattened(), b"\x08holder 1"].concat());
    let script = |answer| Script::holding(30).call(advance(5), stored(5)).call(advance(4), answer);
    assert_distinguishes(script, stored(5), stored(4), "CP-2");
}

#[test]
fn concurrent_acquires_have_one_winner_in_either_order() {
    let script = |answer| {
        let sent =
            Script::new().send(0, Op::Acquire(acquire(1, 0, 30))).send(1, Op::Acquire(acquire(2, 0, 30)));
        sent.reply(1, granted(2)).reply(0, answer)
    };
    assert_distinguishes(script, plain(b'T'), granted(3), "OP-2");
}

#[test]
fn renewal_may_fail_only_if_the_hold_ends_before_its_reply() {
    let pipelined =
        Script::holding(30).send(0, renew(1, 30)).call(release(1), plain(b'R')).reply(1, plain(b'N'));
    assert_eq!(pipelined.violated(STRICT), None);
    let sequential = Script::holding(30).call(renew(1, 30), plain(b'N')).call(release(1), plain(b'R'));
    assert_eq!(sequential.violated(STRICT), Some("XR-1"));
}

#[test]
fn missing_grant_is_legal_only_while_it_may_be_in_transit() {
    let script =
        Script::holding(30).call(Op::Acquire(acquire(2, 30, 30)), queued()).call(release(1), plain(b'R'));
    assert_eq!(script.violated(STRICT), Some("OP-1"));
    assert_eq!(script.violated(Leniency { allows_missing: true, ..STRICT }), None);
    assert_eq!(script.reply(1, granted(2)).violated(STRICT), None);
}

#[test]
fn position_before_an_immediate_grant_precedes_later_arrivals() {
    for limit in [1, 2] {
        let first = Acquire { limit, ..acquire(1, 30, 30) };
        let script = |winner| {
            Script::new()
                .call(Op::Acquire(first), queued())
                .reply(0, granted(1))
                .call(release(1), plain(b'R'))
                .call(Op::Acquire(acquire(2, 0, 30)), granted(2))
                .call(Op::Acquire(acquire(3, 30, 30)), queued())
                .call(Op::Acquire(Acquire { attempt: 1, has_position: true, ..first }), queued())
                .presenting(0)
                .call(release(2), plain(b'R'))
                .reply(winner, granted(3))
        };
        assert_eq!(script(4).violated(STRICT), None);
        assert_ne!(script(3).violated(STRICT), None);
    }
}

#[test]
fn immediate_grant_after_a_position_may_end_before_it_is_durable() {
    let script = |answer| {
        let placed = Script::new().call(Op::Acquire(acquire(1, 30, 30)), queued());
        placed.call(Op::Cancel { name: 1 }, cancelled(2)).reply(0, answer)
    };
    assert_eq!(script(plain(b'F')).violated(STRICT), None);
    assert_ne!(script(plain(b'T')).violated(STRICT), None);
}

#[test]
fn disconnect_may_revoke_an_immediate_grant_after_a_position() {
    let placed = Script::new().send(1, Op::Acquire(acquire(1, 30, 30))).reply(0, queued());
    let closed = placed.send(1, Op::Disconnect).reply(1, plain(EOF));
    assert_eq!(closed.call(Op::Acquire(acquire(2, 0, 30)), granted(2)).violated(STRICT), None);
}

#[test]
fn lease_may_end_late_only_within_the_tolerance() {
    let script = |millis| Script::holding(1).pause(millis).call(release(1), plain(b'R'));
    assert_eq!(script(2900).violated(STRICT), None);
    assert_eq!(script(3100).violated(STRICT), Some("OP-5"));
    assert_eq!(script(3100).violated(Leniency { tolerance: None, ..STRICT }), None);
}

#[test]
fn disturbance_excuses_a_lost_waiter_but_no_second_holder() {
    let script = |is_released| {
        let waiting = Script::holding(30).send(1, Op::Acquire(acquire(2, 30, 30))).reply(1, queued());
        let script = if is_released { waiting.call(release(1), plain(b'R')) } else { waiting };
        let mut script = script.call(Op::Acquire(acquire(3, 0, 30)), granted(3));
        script.0.connections = 1;
        script.0.assume_disconnects();
        script
    };
    let lenient = Leniency { tolerance: None, allows_missing: true };
    assert_eq!(script(true).violated(lenient), None);
    assert_eq!(script(false).violated(lenient), Some("OP-2"));
}
