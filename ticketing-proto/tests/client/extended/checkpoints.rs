//! Advances and reports (`CP-2`, `CP-7`, `ON-4`, `JB-8`, `JB-14`).

use std::assert_matches;

use ticketing_proto::checkpoint::{Checkpoint, MAX_NUMBER, Report, RunResult};
use ticketing_proto::client::{CallError, CallId};
use ticketing_proto::wire::extended::{Reason, encode_job};

use super::*;
use crate::client::rig::{key, millis};

const CHECKPOINTS_OFFER: &[u8] = b"sha256 Tkt-Ext_AV0123456789abcdefghijklmnopqrstuvw\n";
const JOBS_OFFER: &[u8] = b"sha256 Tkt-Ext_CV0123456789abcdefghijklmnopqrstuvw\n";

fn recorded(advance: &Frame) -> Reply<'static> {
    let token = Some(token(advance.token));
    Reply::Checkpoint { id: advance.id, number: advance.number, token, time: 9, label: "host" }
}

impl Rig {
    fn offer_checkpoints(&mut self, connection: ConnectionId) -> ConnectionId {
        self.offer_and_expect(connection, CHECKPOINTS_OFFER, *b"AV\n")
    }

    /// Three nodes with checkpoints, and a renewing ticket from the first, which is the leader.
    fn holding() -> (Self, [ConnectionId; 3], Grant) {
        let mut rig = Self::extended(&NODES);
        let nodes = [0, 1, 2].map(|address| rig.offer_checkpoints(rig.newest(address)));
        nodes.into_iter().for_each(|node| rig.announce(node, "a:1"));
        let grant = rig.hold(nodes[0], &options(0).lease(secs(30)).auto_renew(), 7);
        (rig, nodes, grant)
    }

    fn advance(&mut self, grant: &Grant, number: u64) -> CallId {
        self.broker.advance_checkpoint(self.now, &grant.key, grant.token, number, 9)
    }

    fn advance_by_id(&mut self, number: u64) -> CallId {
        let request = RequestId::from_bytes([1; 16]).unwrap();
        self.broker.advance_by_id(self.now, &key("k").to_key(), token(7), request, number, 9)
    }

    fn advanced(&mut self, id: CallId) -> Option<Result<u64, CallError>> {
        Some(self.broker.claim_advance(id)?.map(|checkpoint| checkpoint.number))
    }
}

#[test]
fn an_advance_carries_the_tickets_authority_and_returns_the_checkpoint() {
    let (mut rig, [a, ..], grant) = Rig::holding();
    let id = rig.advance(&grant, 42);
    let advance = rig.only(a, 'V');
    assert_eq!((advance.token, advance.number, &*advance.keys[0]), (7, 42, "k"));
    assert_eq!(advance.request, rig.broker.request_id(&grant.key, grant.token));
    rig.answer(a, recorded(&advance));
    assert!(rig.events.contains(&Event::AdvanceEnded(id)));
    let it = rig.broker.claim_advance(id).unwrap().unwrap();
    assert_eq!((it.number, it.token, it.time, it.label.as_str()), (42, Some(token(7)), 9, "host"));
    assert_eq!(rig.broker.valid_until(&grant.key, grant.token), Some(grant.valid_until));
}

#[test]
fn refusals_are_definite_and_not_held_loses_the_ticket() {
    let (mut rig, [a, ..], grant) = Rig::holding();
    let id = rig.advance(&grant, MAX_NUMBER + 1);
    assert_eq!((rig.advanced(id), rig.ops(a)), (Some(Err(CallError::BadNumber)), String::new()));
    for (reason, error) in [
        (Reason::NotExclusive, CallError::NotExclusive),
        (Reason::NoStateDir, CallError::NoStateDir),
        (Reason::TooManyCheckpoints, CallError::TooManyCheckpoints),
    ] {
        let id = rig.advance(&grant, 1);
        let advance = rig.only(a, 'V');
        rig.answer(a, Reply::Error { id: advance.id, reason });
        assert_eq!(rig.advanced(id), Some(Err(error)));
    }
    let id = rig.advance(&grant, 1);
    let advance = rig.only(a, 'V');
    rig.answer(a, Reply::NotHeld { id: advance.id });
    assert_eq!((rig.advanced(id), rig.losses()), (Some(Err(CallError::NotHeld)), vec![(7, Loss::NotHeld)]));
}

#[test]
fn a_refusal_is_in_doubt_only_after_a_copy_that_may_have_raised_the_number() {
    for (number, first, expected) in [
        (1, 'M', CallError::NotHeld),
        (1, 'I', CallError::Unconfirmed),
        (1, '-', CallError::Unconfirmed),
        (0, 'I', CallError::NotHeld),
        (0, '-', CallError::NotHeld),
    ] {
        let (mut rig, [a, b, _], _) = Rig::holding();
        let id = rig.advance_by_id(number);
        let advance = rig.only(a, 'V');
        match first {
            'M' => rig.answer(a, Reply::Moved { id: advance.id, leader: "b:1" }),
            'I' => rig.answer(a, Reply::Unknown { id: advance.id }),
            _ => {}
        }
        rig.announce(b, "b:1");
        rig.pass(millis(100));
        let repeat = rig.only(b, 'V');
        rig.answer(b, Reply::NotHeld { id: repeat.id });
        assert_eq!(rig.advanced(id), Some(Err(expected)), "{number} {first}");
    }
}

#[test]
fn an_advance_is_repeated_after_a_lost_connection() {
    let (mut rig, [a, b, _], grant) = Rig::holding();
    let id = rig.advance(&grant, 42);
    rig.only(a, 'V');
    rig.announce(b, "b:1");
    rig.reset(a);
    let repeat = rig.only(b, 'V');
    rig.answer(b, recorded(&repeat));
    assert_eq!(rig.advanced(id), Some(Ok(42)));
}

#[test]
fn an_unanswered_advance_ends_with_its_ticket_or_after_60_s() {
    for (is_renewed, lasts) in [(true, 60), (false, 30)] {
        let mut rig = Rig::extended(&NODES[..1]);
        let a = rig.offer_checkpoints(rig.peers[0].id);
        let grant = rig.hold(a, &options(0).lease(secs(30)).auto_renew(), 7);
        let id = rig.advance(&grant, 42);
        let respond = |frame: &Frame| match frame.op {
            'K' if is_renewed => Some(Reply::Renewed { id: frame.id }),
            _ => Some(Reply::Unknown { id: frame.id }),
        };
        rig.serve(a, secs(lasts - 1), respond);
        assert_eq!(rig.advanced(id), None);
        rig.serve(a, secs(1), respond);
        assert_eq!(rig.advanced(id), Some(Err(CallError::Unconfirmed)));
    }
}

#[test]
fn an_old_connection_is_replaced_before_an_advance_is_unsupported() {
    for is_upgraded in [false, true] {
        let mut rig = Rig::extended(&NODES[..1]);
        let old = rig.offer_sharing(rig.peers[0].id);
        rig.pass(secs(2));
        let id = rig.advance_by_id(0);
        rig.pump();
        let new = rig.newest(0);
        assert_eq!((rig.advanced(id), new == old), (None, false));
        if is_upgraded {
            rig.offer_checkpoints(new);
            rig.pass(millis(50));
            rig.only(new, 'V');
        } else {
            rig.offer_sharing(new);
            rig.pass(millis(50));
            assert_eq!(rig.advanced(id), Some(Err(CallError::Unsupported)));
        }
    }
}

#[test]
fn a_ticket_that_has_advanced_outlasts_a_node_without_checkpoints() {
    let mut rig = Rig::extended(&NODES[..1]);
    let first = rig.offer_checkpoints(rig.peers[0].id);
    let grant = rig.hold(first, &options(0).lease(secs(30)).auto_renew(), 7);
    rig.advance(&grant, 0);
    let read = rig.only(first, 'V');
    rig.answer(first, recorded(&read));
    rig.reset(first);
    let replaying = rig.offer_sharing(rig.peers[1].id);
    let id = rig.advance(&grant, 42);
    rig.pass(millis(500));
    assert_eq!((rig.advanced(id), rig.ops(replaying)), (None, String::new()));
    let current = rig.offer_checkpoints(rig.newest(0));
    rig.pass(millis(250));
    let advance = rig.only(current, 'V');
    rig.answer(current, recorded(&advance));
    assert_eq!(rig.advanced(id), Some(Ok(42)));
}

#[test]
fn a_report_returns_the_job_fields_and_by_id_cannot_lose_the_ticket() {
    let mut rig = Rig::extended(&NODES[..1]);
    let a = rig.offer_and_expect(rig.peers[0].id, JOBS_OFFER, *b"CV\n");
    let grant = rig.hold(a, &options(0).lease(secs(30)).auto_renew(), 7);
    let start = Report::new(RunResult::Start, 42, 9, 99);
    let id = rig.broker.report(rig.now, &grant.key, grant.token, start.clone());
    let report = rig.only(a, 'J');
    assert_eq!((report.token, report.number), (7, 42));
    let mut checkpoint = Checkpoint::default();
    checkpoint.due = 99;
    let mut reply = Vec::new();
    encode_job(report.id, &checkpoint, &mut reply);
    rig.data(a, &reply);
    assert_eq!(rig.broker.claim_advance(id), Some(Ok(checkpoint)));

    let id = rig.broker.report_by_id(rig.now, &grant.key, grant.token, report.request.unwrap(), start);
    let report = rig.only(a, 'J');
    rig.answer(a, Reply::NotHeld { id: report.id });
    assert_eq!((rig.advanced(id), rig.losses()), (Some(Err(CallError::NotHeld)), vec![]));
}

#[test]
fn a_result_outlasts_a_node_without_jobs() {
    let mut rig = Rig::extended(&NODES[..1]);
    let replaying = rig.offer_checkpoints(rig.peers[0].id);
    let request = RequestId::from_bytes([1; 16]).unwrap();
    let success = Report::new(RunResult::Success, 42, 9, 0);
    let id = rig.broker.report_result(rig.now, &key("k").to_key(), token(7), request, success);
    rig.pass(millis(500));
    assert_eq!((rig.advanced(id), rig.ops(replaying)), (None, String::new()));
    let current = rig.offer_and_expect(rig.peers[1].id, JOBS_OFFER, *b"CV\n");
    rig.pass(millis(250));
    assert_eq!(rig.only(current, 'J').number, 42);
}

#[test]
fn a_result_is_sent_until_closing_has_finished() {
    let mut rig = Rig::extended(&NODES[..1]);
    let a = rig.offer_and_expect(rig.peers[0].id, JOBS_OFFER, *b"CV\n");
    let grant = rig.hold(a, &options(0).lease(secs(30)).auto_renew(), 7);
    let request = rig.broker.request_id(&grant.key, grant.token).unwrap();
    let success = Report::new(RunResult::Success, 42, 9, 0);
    rig.broker.close(rig.now);
    let sent = rig.broker.report_result(rig.now, &grant.key, grant.token, request, success.clone());
    assert_eq!(rig.only(a, 'J').number, 42);
    rig.pass(secs(5));
    assert_eq!(rig.advanced(sent), Some(Err(CallError::Unconfirmed)));
    let refused = rig.broker.report_result(rig.now, &grant.key, grant.token, request, success);
    assert_eq!(rig.advanced(refused), Some(Err(CallError::Closed)));
}

#[test]
fn without_jobs_a_report_is_unsupported_and_a_gateways_read_falls_back() {
    let (mut rig, [a, ..], grant) = Rig::holding();
    let id = rig.broker.report(rig.now, &grant.key, grant.token, Report::default());
    rig.pump();
    assert_eq!((rig.advanced(id), rig.ops(a)), (Some(Err(CallError::Unsupported)), String::new()));

    let request = rig.broker.request_id(&grant.key, grant.token).unwrap();
    let id = rig.broker.read_for_gateway(rig.now, &grant.key, grant.token, request);
    rig.pass(millis(1));
    let read = rig.only(a, 'V');
    rig.answer(a, recorded(&read));
    assert_matches!(rig.broker.claim_for_gateway(id), Some(Ok((_, false))));
}
