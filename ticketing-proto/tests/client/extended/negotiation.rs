//! Protocol selection, fallback and option validation (`XN`, `XA-8`, `XA-9`).

use std::assert_matches;

use ticketing_proto::client::{CallError, Failure, ProtocolError, Released};
use ticketing_proto::wire::{self, extended::Reason};

use super::*;
use crate::client::rig::{millis, wait};

fn base_cluster() -> (Rig, [ConnectionId; 3]) {
    let mut rig = Rig::extended(&NODES);
    let nodes = [0, 1, 2].map(|address| rig.newest(address));
    for node in nodes {
        rig.greet(node);
        rig.reply(node, wire::Reply::LeaderChanged { leader: Some("a:1") });
    }
    (rig, nodes)
}

#[test]
fn a_base_only_client_ignores_the_offer() {
    let mut rig = Rig::new(&["a:1"]);
    let a = rig.newest(0);
    rig.broker.handle_connected(rig.now, a);
    rig.data(a, OFFER);
    rig.acquire_on(a, "k", wait(secs(1)));
    assert!(!rig.broker.is_extended());
    assert_eq!(rig.broker.acquire_with(rig.now, &["k", "l"], &options(1)), Err(AcquireError::Unsupported));
    let ping = rig.broker.ping(rig.now);
    assert_eq!(rig.broker.claim_ping(ping), Some(Err(CallError::Unsupported)));
}

#[test]
fn calls_that_need_the_extension_fail_before_taking_a_lock() {
    let (mut rig, [a, ..]) = base_cluster();
    for options in [options(9).auto_renew(), options(9).label("job"), options(9).renewable()] {
        let id = rig.lock(&options);
        assert_eq!(rig.error(id), AcquireError::Unsupported);
    }
    assert_eq!(rig.seen(), []);
    let id = rig.lock(&options(9).label_if_supported("job"));
    rig.grant(a, &rig.seen()[0], 7);
    let grant = rig.ticket(id);
    let renew = rig.broker.renew(rig.now, &grant.key, grant.token, None);
    assert_eq!(rig.broker.claim_renew(renew), Some(Err(CallError::Unsupported)));
}

#[test]
fn old_base_connections_are_replaced_before_a_call_fails() {
    for is_upgraded in [true, false] {
        let (mut rig, [a, ..]) = base_cluster();
        rig.pass(secs(2));
        let id = rig.lock(&options(9).auto_renew());
        assert_eq!((rig.claim(id), rig.peer(a).failure), (None, Some(Failure::Replaced)));
        assert_eq!(rig.broker.last_failure(), None);
        if is_upgraded {
            let a = rig.offer(rig.newest(0));
            rig.only(a, 'A');
        } else {
            rig.greet(rig.newest(0));
            assert_eq!(rig.error(id), AcquireError::Unsupported);
        }
    }
}

#[test]
fn one_base_follower_does_not_fail_a_call() {
    let mut rig = Rig::extended(&NODES);
    rig.lock(&options(9).auto_renew());
    rig.greet(rig.newest(1));
    rig.pass(millis(300));
    let a = rig.offer(rig.newest(0));
    rig.only(a, 'A');
}

#[test]
fn an_upgrade_reaches_the_leader_without_disturbing_base_waiters() {
    let (mut rig, [a, b, c]) = base_cluster();
    let (waiter, sent) = rig.acquire_on(a, "old", wait(secs(20)));
    rig.reset(b);
    rig.pass(millis(200));
    rig.broker.handle_connected(rig.now, rig.newest(1));
    rig.data(rig.newest(1), OFFER);
    assert_eq!((rig.peer(a).failure, rig.peer(c).failure), (None, Some(Failure::Replaced)));
    assert_eq!(rig.open(), 3, "adapters have one socket per address");
    let leader = rig.offer(rig.newest(0));
    rig.lock_on(leader, &options(9).auto_renew());

    rig.grant(a, &sent, 7);
    let grant = rig.ticket(waiter);
    let release = rig.release(&grant);
    let Frame { id, .. } = rig.only(leader, 'R');
    rig.answer(leader, Reply::Released { id });
    assert_eq!(rig.claim_release(release), Some(Ok(Released::Released)));
    for address in 0..3 {
        assert_eq!(rig.peer(rig.newest(address)).failure, None);
    }
}

#[test]
fn base_waiters_on_every_connection_delay_the_refusal_by_a_second() {
    let mut rig = Rig::extended(&["a:1"]);
    (0..2).for_each(|index| rig.greet(rig.peers[index].id));
    (0..2).for_each(|_| _ = rig.lock(&options(60)));
    rig.pass(secs(2));
    let id = rig.lock(&options(60).auto_renew());
    rig.pass(secs(1));
    assert_eq!((rig.error(id), rig.peers.len()), (AcquireError::Unsupported, 2));
}

#[test]
fn a_busy_client_of_a_base_cluster_checks_for_an_upgrade() {
    let (mut rig, [a, b, _]) = base_cluster();
    rig.pass(secs(60));
    assert_eq!(rig.peers.len(), 3);
    rig.acquire_on(a, "k", wait(secs(1)));
    assert_eq!((rig.peer(a).failure, rig.peer(b).failure), (None, Some(Failure::Replaced)));
}

#[test]
fn an_acquire_that_may_have_been_executed_never_changes_protocol() {
    let (mut rig, a) = Rig::standalone();
    let (id, _) = rig.lock_on(a, &options(2));
    rig.reset(a);
    rig.greet(rig.peers[1].id);
    rig.pass(secs(6));
    assert_eq!((rig.error(id), rig.seen()), (AcquireError::Indeterminate, vec![]));

    let mut rig = Rig::extended(&["a:1"]);
    let base = rig.peers[0].id;
    rig.greet(base);
    let id = rig.lock(&options(2));
    let extended = rig.offer(rig.peers[1].id);
    rig.reset(base);
    assert_eq!((rig.error(id), rig.frames(extended)), (AcquireError::Indeterminate, vec![]));
}

#[test]
fn a_redirected_acquire_falls_back_to_a_base_leader() {
    let mut rig = Rig::extended(&NODES);
    let b = rig.offer(rig.newest(1));
    let (id, copy) = rig.lock_on(b, &options(9));
    rig.greet(rig.newest(0));
    rig.answer(b, Reply::Moved { id: copy.id, leader: "a:1" });
    rig.pass(millis(10));
    rig.grant(rig.newest(0), &rig.seen()[0], 7);
    assert_eq!(rig.ticket(id).token, token(7));
}

#[test]
fn keys_are_sorted_and_options_are_validated() {
    let (mut rig, a) = Rig::standalone();
    let mut error =
        |keys: &[&str], options| rig.broker.acquire_with(rig.now, keys, &options).expect_err("invalid");
    assert_eq!(error(&[], options(1)), AcquireError::InvalidKeyCount { count: 0 });
    let many: Vec<_> = "a b c d e f g h i j k l m n o p q".split(' ').collect();
    assert_eq!(error(&many, options(1)), AcquireError::InvalidKeyCount { count: 17 });
    assert_matches!(error(&["k", "z z"], options(1)), AcquireError::InvalidKey(_));
    assert_eq!(error(&["k"], options(1).label("x".repeat(129))), AcquireError::InvalidLabel { len: 129 });
    assert!(error(&["k"], options(256)).to_string().ends_with("to 255 s"));
    assert!(error(&["k"], options(65_536).auto_renew()).to_string().ends_with("to 65535 s"));
    assert_matches!(error(&["k"], options(1).max_hold(secs(0))), AcquireError::InvalidMaxHold { .. });

    let options = options(65_535).auto_renew().label_if_supported("é".repeat(99));
    rig.broker.acquire_with(rig.now, &["b", "a", "b"], &options).expect("valid options");
    let Frame { keys, wait, label, .. } = rig.only(a, 'A');
    assert_eq!((keys.join(" "), wait, label), ("a b".into(), 65_535, "é".repeat(64)));
}

#[test]
fn a_wrong_secret_is_a_definite_failure() {
    let (mut rig, a) = Rig::standalone();
    let b = rig.offer(rig.peers[1].id);
    let (id, ping) = (rig.lock(&options(9)), rig.broker.ping(rig.now));
    for connection in [a, b] {
        rig.answer(connection, Reply::Error { id: 0, reason: Reason::AuthFailed });
    }
    assert_eq!(
        (rig.error(id), rig.broker.claim_ping(ping)),
        (AcquireError::Auth, Some(Err(CallError::Auth)))
    );
}

#[test]
fn a_mismatched_reply_closes_the_connection_and_the_acquire_resumes() {
    for reply in [|id| Reply::Renewed { id }, |id| Reply::TimedOut { id: id + 400 }] {
        let (mut rig, [a, b, _]) = Rig::cluster();
        let (_, copy) = rig.lock_on(a, &options(9));
        rig.answer(a, reply(copy.id));
        assert_eq!(rig.peer(a).failure, Some(ProtocolError::UnknownAnswer.into()));
        assert_eq!(rig.only(b, 'A').request, copy.request);
    }
}

#[test]
fn debug_output_hides_the_seed_and_request_ids() {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, &options(1), 7);
    let request = rig.broker.request_id(&grant.key, grant.token).expect("an extended ticket");
    rig.broker.renew(rig.now, &grant.key, grant.token, None);
    assert!(rig.broker.poll_transmit(rig.now, a, &mut Vec::new()));
    let text = format!("{:?}", rig.broker);
    let bytes = format!("{:?}", request.expose());
    for secret in [bytes.trim_matches(['[', ']']), &request.expose_hex(), "165, 165"] {
        assert!(!text.contains(secret));
    }
}
