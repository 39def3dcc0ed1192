//! Limits, slots, explained timeouts and their negotiation (`SH`).

use std::assert_matches;

use ticketing_proto::client::{Failure, InvalidLimit};
use ticketing_proto::label::Label;
use ticketing_proto::sharing::{Blocker, Holder};
use ticketing_proto::wire::extended::encode_blocked;

use super::*;
use crate::client::rig::{key, millis};

fn held(name: &str, value: u64, label: &str) -> Blocker {
    let (mut blocker, mut holder) = (Blocker::new(key(name).to_key()), Holder::new(token(value)));
    (holder.label, holder.age) = (Label::new(label).unwrap(), millis(12_340));
    (blocker.holder, blocker.holder_count) = (Some(holder), 1);
    blocker
}

impl Rig {
    fn block(&mut self, connection: ConnectionId, copy: &Frame, blocker: &Blocker) {
        let mut bytes = Vec::new();
        encode_blocked(copy.id, blocker, &mut bytes);
        self.data(connection, &bytes);
    }
}

#[test]
fn an_invalid_limit_fails_before_anything_is_sent() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    for (keys, options, error) in [
        (&["k"][..], options(1).limit(0), InvalidLimit::OutOfRange { limit: 0 }),
        (&["k"], options(1).limit(65_536), InvalidLimit::OutOfRange { limit: 65_536 }),
        (&["k"], options(1).limit(1).shared(), InvalidLimit::WithShared),
        (&["k", "l"], options(1).limit(2), InvalidLimit::KeySet),
        (&["k", "l"], options(1).shared(), InvalidLimit::KeySet),
    ] {
        assert_eq!(rig.broker.acquire_with(rig.now, keys, &options), Err(AcquireError::InvalidLimit(error)));
    }
    assert_eq!(rig.ops(a), "");
}

#[test]
fn a_ticket_has_the_slot_of_its_grant() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    for (options, limit, slot) in [(options(9).limit(5), 5, 0), (options(9).shared(), 65_535, 300)] {
        let id = rig.lock(&options);
        let copy = rig.only(a, 'G');
        assert_eq!(copy.limit, limit);
        rig.answer(a, Reply::acquired(copy.id, token(limit.into()), 0, slot));
        let grant = rig.ticket(id);
        assert_eq!(rig.broker.slot(&grant.key, grant.token), Some(slot));
    }
}

#[test]
fn a_resumed_acquire_keeps_its_limit_and_finds_its_slot() {
    let (mut rig, [a, b, _]) = Rig::sharing_cluster();
    let id = rig.lock(&options(9).limit(3));
    let first = rig.only(a, 'G');
    rig.announce(b, "b:1");
    rig.reset(a);
    let second = rig.only(b, 'G');
    assert_eq!((second.request, second.limit), (first.request, 3));
    rig.answer(b, Reply::acquired(second.id, token(7), 0, 2));
    let grant = rig.ticket(id);
    assert_eq!(rig.broker.slot(&grant.key, grant.token), Some(2));
}

#[test]
fn sharing_is_selected_from_the_leaders_offer_on_a_forwarded_connection() {
    let mut rig = Rig::extended(&NODES[..1]);
    let connection = rig.peers[0].id;
    rig.peer(connection).extended = Some(Vec::new());
    rig.broker.handle_connected(rig.now, connection);
    rig.data(connection, b"sha256 Tkt-Ext_AH0123456789abcdefghijklmnopqrstuvw\n");
    assert_eq!(mem::take(rig.unread(connection)), b"AD\n");
    rig.data(connection, SHARING_OFFER);
    assert!(mem::take(rig.unread(connection)).ends_with(b" AF\n"));
    rig.lock(&options(9).shared());
    rig.only(connection, 'G');
}

#[test]
fn only_a_limit_above_1_fails_against_an_older_server() {
    let (mut rig, [a, ..]) = Rig::cluster();
    let id = rig.lock(&options(9).limit(2));
    assert_eq!((rig.error(id), rig.ops(a)), (AcquireError::Unsupported, String::new()));
    let grant = rig.hold(a, &options(9).limit(1).explain_timeout(), 7);
    assert_eq!(rig.broker.slot(&grant.key, grant.token), Some(0));

    let mut rig = Rig::extended(&NODES[..1]);
    rig.peers.iter().map(|peer| peer.id).collect::<Vec<_>>().into_iter().for_each(|id| rig.greet(id));
    let id = rig.lock(&options(9).shared());
    assert_eq!((rig.error(id), rig.seen()), (AcquireError::Unsupported, vec![]));
}

#[test]
fn an_old_connection_is_replaced_before_a_limit_fails() {
    for is_upgraded in [true, false] {
        let (mut rig, [a, ..]) = Rig::cluster();
        rig.pass(secs(2));
        let id = rig.lock(&options(9).limit(2));
        assert_eq!((rig.claim(id), rig.peer(a).failure, rig.open()), (None, Some(Failure::Replaced), 3));
        if is_upgraded {
            let a = rig.offer_sharing(rig.newest(0));
            rig.only(a, 'G');
        } else {
            rig.offer(rig.newest(0));
            assert_eq!(rig.error(id), AcquireError::Unsupported);
        }
    }
}

#[test]
fn a_connection_with_waiters_is_replaced_only_after_an_upgrade() {
    for is_upgraded in [true, false] {
        let (mut rig, [a, b, _]) = Rig::cluster();
        let (_, waiter) = rig.lock_on(a, &options(60));
        rig.answer(a, queued(&waiter, 1));
        rig.pass(millis(1500));
        let id = rig.lock(&options(9).limit(2));
        assert_eq!((rig.peer(a).failure, rig.peer(b).failure), (None, Some(Failure::Replaced)));
        if is_upgraded {
            rig.offer_sharing(rig.newest(1));
            assert_eq!(rig.peer(a).failure, Some(Failure::Replaced));
            let a = rig.offer_sharing(rig.newest(0));
            let frames = rig.frames(a);
            let sent = Vec::from_iter(frames.iter().map(|frame| (frame.op, frame.position)));
            assert_eq!(sent, [('A', Some(Position::new(1, 1))), ('G', None)]);
        } else {
            rig.offer(rig.newest(1));
            assert_eq!((rig.error(id), rig.peer(a).failure), (AcquireError::Unsupported, None));
        }
    }
}

#[test]
fn a_timeout_keeps_its_variant_unless_an_explanation_is_requested() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let (id, copy) = rig.lock_on(a, &options(0));
    rig.block(a, &copy, &held("k", 7, "job"));
    assert_eq!(rig.error(id), TIMEOUT);
    assert_eq!(TIMEOUT.to_string(), "timed out waiting for the lock to become available");
}

#[test]
fn an_explained_timeout_names_the_key_the_holder_and_the_waiters() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let own = rig.hold(a, &options(0), 9);
    let mut several = held("k", 7, "");
    (several.holder_count, several.waiting) = (5, 3);
    several.holder.as_mut().unwrap().age = secs(3 * 3600 + 125);
    let mut reserved = Blocker::new(own.key.clone());
    (reserved.reserved, reserved.waiting) = (true, 1);
    for (blocker, text) in [
        (held("users", 7, "a\nb"), r#""users" is held by "a\nb" for 12.3 s, with no other waiter"#),
        (
            several,
            r#""k" has 5 holders, including a client without a label for 3 h 2 min, with 3 other waiters"#,
        ),
        (
            reserved,
            r#""k" is free, but reserved for a key set that waits for other keys, with 1 other waiter"#,
        ),
        (
            Blocker::new(own.key),
            r#""k" has no holder, but the server is not granting it yet, with no other waiter"#,
        ),
        (
            held("k", 9, "me"),
            r#""k" is held by "me" for 12.3 s, with no other waiter; the key is held through this same client"#,
        ),
    ] {
        let id = rig.broker.acquire_with(rig.now, &["k", "users"], &options(0).explain_timeout()).unwrap();
        let copy = rig.only(a, 'A');
        rig.block(a, &copy, &blocker);
        let error = rig.error(id);
        assert_eq!((error.to_string(), error.blocker()), (format!("timed out: key {text}"), Some(&blocker)));
        assert!(error.is_timeout() && error.is_certain());
        assert_eq!(rig.ops(a), "", "the explanation needs no request");
    }
}

#[test]
fn a_reader_waits_for_its_own_lock_even_if_an_older_reader_is_named() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let id = rig.lock(&options(0).shared());
    let copy = rig.only(a, 'G');
    rig.answer(a, Reply::acquired(copy.id, token(9), 0, 1));
    let own = rig.ticket(id);
    let mut readers = held("k", 7, "older");
    readers.holder_count = 2;
    for expected in [true, false] {
        let (id, copy) = rig.lock_on(a, &options(0).explain_timeout());
        rig.block(a, &copy, &readers);
        assert_matches!(rig.error(id), AcquireError::Blocked { is_own, .. } if is_own == expected);
        rig.release(&own);
        rig.frames(a);
    }
}

#[test]
fn the_withdrawal_at_the_deadline_brings_the_explanation() {
    for has_resumed in [false, true] {
        let (mut rig, [mut node, b, _]) = Rig::sharing_cluster();
        let (id, mut copy) = rig.lock_on(node, &options(1).explain_timeout());
        if has_resumed {
            rig.announce(b, "b:1");
            rig.reset(node);
            (node, copy) = (b, rig.only(b, 'A'));
        }
        rig.answer(node, queued(&copy, 1));
        rig.pass(millis(1500));
        let frames = rig.frames(node);
        assert_eq!(String::from_iter(frames.iter().map(|it| it.op)), if has_resumed { "WC" } else { "W" });
        rig.block(node, &copy, &held("k", 7, "job"));
        frames.iter().for_each(|frame| rig.answer(node, cancelled(frame)));
        assert_eq!(rig.error(id).blocker(), Some(&held("k", 7, "job")));
    }
}

#[test]
fn an_unexplained_timeout_renegotiates_at_most_once_a_minute() {
    let (mut rig, [a, ..]) = Rig::cluster();
    for (pause, failure) in [(59, None), (1, Some(Failure::Replaced))] {
        rig.pass(secs(pause));
        let (id, copy) = rig.lock_on(a, &options(0).explain_timeout());
        rig.answer(a, Reply::TimedOut { id: copy.id });
        assert_eq!((rig.error(id), rig.peer(a).failure), (TIMEOUT, failure));
    }
}
