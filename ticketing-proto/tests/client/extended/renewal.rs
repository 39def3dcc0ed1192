//! Renewal and loss (`XR`).

use std::assert_matches;

use ticketing_proto::client::CallError;
use ticketing_proto::wire::extended::Reason;

use super::*;
use crate::client::rig::{key, millis, wait};

fn auto() -> LockOptions {
    options(9).auto_renew()
}

fn confirm(frame: &Frame) -> Option<Reply<'static>> {
    match frame.op {
        'K' => Some(Reply::Renewed { id: frame.id }),
        'R' => Some(Reply::Released { id: frame.id }),
        'C' | 'W' => Some(cancelled(frame)),
        _ => None,
    }
}

#[test]
fn validity_counts_from_the_send_and_never_shrinks() {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, &options(1), 7);
    let expected = rig.now + millis(99_900);
    for lease in [100, 10] {
        let call = rig.broker.renew(rig.now, &grant.key, grant.token, Some(secs(lease)));
        let renew = rig.only(a, 'K');
        assert_eq!((renew.token, renew.request), (7, rig.broker.request_id(&grant.key, grant.token)));
        rig.pass(millis(900));
        rig.answer(a, Reply::Renewed { id: renew.id });
        assert_eq!(rig.broker.claim_renew(call), Some(Ok(expected)));
    }
    let renewed: Vec<_> = rig.events.iter().filter(|event| matches!(event, Event::Renewed { .. })).collect();
    assert_matches!(renewed[..], [Event::Renewed { valid_until, .. }] if *valid_until == expected);
}

#[test]
fn an_unknown_outcome_extends_nothing() {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, &options(1), 7);
    let call = rig.broker.renew(rig.now, &grant.key, grant.token, Some(secs(99)));
    rig.serve(a, secs(5), |frame| Some(Reply::Unknown { id: frame.id }));
    assert_eq!(rig.broker.claim_renew(call), Some(Err(CallError::Unconfirmed)));
    assert_eq!(rig.broker.valid_until(&grant.key, grant.token), Some(grant.valid_until));
}

#[test]
fn a_hold_is_renewed_after_each_third_of_its_lease() {
    let (mut rig, a) = Rig::standalone();
    rig.hold(a, &auto(), 7);
    assert_eq!(rig.serve(a, secs(600), confirm).len(), 60);
    assert_eq!((rig.losses(), rig.broker.stats().renewals), (vec![], 60));
}

#[test]
fn the_last_renewal_just_reaches_the_maximum_hold_time() {
    for (max_hold, leases) in [(45, &[30, 26][..]), (5, &[])] {
        let (mut rig, a) = Rig::standalone();
        let grant = rig.hold(a, &auto().max_hold(secs(max_hold)), 7);
        assert!(grant.valid_until <= rig.now + secs(max_hold));
        let renewals = rig.serve(a, secs(max_hold) - millis(1), confirm);
        assert_eq!(renewals.iter().map(|frame| frame.lease).collect::<Vec<_>>(), leases);
        assert_eq!(rig.losses(), []);
        rig.pass(millis(1));
        assert_eq!(rig.losses(), [(7, Loss::MaxHold)]);
    }
}

#[test]
fn the_last_renewal_of_a_scoped_call_adds_the_grace() {
    let (mut rig, a) = Rig::standalone();
    rig.hold(a, &auto().scoped().grace(secs(3)).max_hold(secs(45)), 7);
    let renewals = rig.serve(a, secs(45), confirm);
    assert_eq!(renewals.iter().map(|frame| frame.lease).collect::<Vec<_>>(), [30, 29]);
    assert_eq!(rig.losses(), [(7, Loss::MaxHold)]);
}

#[test]
fn breaking_one_of_100_holds_does_not_affect_the_others() {
    let (mut rig, a) = Rig::standalone();
    (1..=100).for_each(|value| _ = rig.hold(a, &auto(), value));
    let respond = |frame: &Frame| {
        if frame.token == 40 { Some(Reply::NotHeld { id: frame.id }) } else { confirm(frame) }
    };
    rig.serve(a, secs(10), respond);
    assert_eq!(rig.losses(), [(40, Loss::NotHeld)]);
    assert_eq!(rig.serve(a, secs(60), respond).len(), 6 * 99);
    assert_eq!(rig.broker.stats().lost_tickets, 1);
}

#[test]
fn a_partitioned_holder_is_notified_before_its_lease_expires_on_the_server() {
    let (mut rig, [a, ..]) = Rig::cluster();
    rig.hold(a, &auto(), 7);
    rig.pass(millis(29_969));
    assert_eq!(rig.losses(), []);
    rig.pass(millis(1));
    assert_eq!((rig.losses(), rig.broker.outstanding()), (vec![(7, Loss::Expired)], 0));
}

#[test]
fn errors_during_an_election_do_not_end_renewal() {
    let (mut rig, [a, b, c]) = Rig::cluster();
    rig.hold(a, &auto(), 7);
    rig.pass(secs(10));
    rig.reset(a);
    rig.reset(c);
    for error in [
        |id| Reply::Moved { id, leader: "a:1" },
        |id| Reply::Error { id, reason: Reason::NoLeader },
        |id| Reply::Error { id, reason: Reason::Forbidden },
        |id| Reply::Unknown { id },
        |id| Reply::Busy { id },
    ] {
        let retries = rig.serve(b, secs(3), |frame| Some(error(frame.id))).len();
        assert!((3..40).contains(&retries), "{retries} retries");
    }
    rig.serve(b, secs(60), confirm);
    assert_eq!(rig.losses(), []);
}

#[test]
fn an_unanswered_renewal_is_tried_elsewhere_but_not_repeated() {
    for lease in [1, 30] {
        let (mut rig, [a, b, _]) = Rig::cluster();
        rig.hold(a, &auto().lease(secs(lease)), 7);
        rig.pass(secs(lease) / 3);
        let renewal = rig.only(a, 'K');
        let hedges = rig.serve(b, (secs(lease) / 6).min(secs(1)), |frame| {
            Some(Reply::Moved { id: frame.id, leader: "a:1" })
        });
        assert_eq!(hedges.len(), 1);
        assert_eq!(rig.serve(a, millis(200), confirm), []);
        rig.answer(a, Reply::Renewed { id: renewal.id });
        rig.serve(a, secs(lease * 2), confirm);
        assert_eq!(rig.losses(), []);
    }
}

#[test]
fn a_dead_connection_to_the_leader_is_replaced_within_a_short_lease() {
    for lease in [1, 2, 6, 30] {
        let (mut rig, [a, ..]) = Rig::cluster();
        rig.pass(secs(1));
        rig.hold(a, &auto().lease(secs(lease)), 7);
        while rig.newest(0) == a {
            for follower in [rig.newest(1), rig.newest(2)] {
                rig.serve(follower, millis(5), |frame| Some(Reply::Moved { id: frame.id, leader: "a:1" }));
            }
        }
        let a = rig.offer(rig.newest(0));
        rig.serve(a, secs(lease * 2), confirm);
        assert_eq!(rig.losses(), [], "lease {lease}");
    }
}

#[test]
fn a_slow_confirmation_counts_from_its_send() {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, &auto(), 7);
    let renewals = rig.serve(a, secs(19), |_| None);
    rig.answer(a, Reply::Renewed { id: renewals[0].id });
    assert_eq!(rig.broker.valid_until(&grant.key, grant.token), Some(grant.valid_until + secs(10)));
    assert_eq!(rig.peer(a).failure, None);
}

#[test]
fn an_expired_ticket_is_never_revived() {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, &auto(), 7);
    rig.pass(secs(10));
    let Frame { id, .. } = rig.only(a, 'K');
    rig.pause(secs(20));
    rig.answer(a, Reply::Renewed { id });
    assert_eq!(rig.losses(), [(7, Loss::Expired)]);
    let call = rig.broker.renew(rig.now, &grant.key, grant.token, None);
    assert_eq!(rig.broker.claim_renew(call), Some(Err(CallError::NotHeld)));
    assert_eq!((rig.frames(a), rig.broker.stats().renewals), (vec![], 0));
}

#[test]
fn an_acquire_cancelled_at_any_step_is_never_renewed() {
    for step in 0..4 {
        let (mut rig, a) = Rig::standalone();
        let id = rig.broker.acquire_with(rig.now, &["k"], &auto()).expect("valid options");
        let copy = (step > 0).then(|| rig.only(a, 'A'));
        let mut replies = copy.iter().flat_map(|copy| [queued(copy, 1), acquired(copy, 7)]);
        replies.by_ref().take(usize::saturating_sub(step, 1)).for_each(|reply| rig.answer(a, reply));
        rig.broker.cancel(rig.now, id);
        replies.for_each(|reply| rig.answer(a, reply));
        let ops: String = rig.serve(a, secs(60), confirm).iter().map(|frame| frame.op).collect();
        assert_eq!(ops, if step == 0 { "" } else { "C" });
        assert_eq!(rig.broker.outstanding(), 0);
    }
}

#[test]
fn renewal_never_outlives_its_ticket_or_client() {
    let endings: [fn(&mut Rig, Grant); 6] = [
        |rig, grant| _ = rig.broker.release(rig.now, &grant.key, grant.token),
        |rig, grant| _ = rig.broker.release(rig.now, &key("other").to_key(), grant.token),
        |rig, grant| rig.broker.discard(rig.now, grant.key, grant.token),
        |rig, grant| _ = rig.broker.detach(rig.now, &grant.key, grant.token),
        |rig, grant| {
            rig.broker.cancel_by_id(rig.now, rig.broker.request_id(&grant.key, grant.token).expect("held"));
        },
        |rig, _| rig.broker.close(rig.now),
    ];
    // The renewal is not due yet, queued, or sent and unanswered.
    for (span, takes) in [(9, usize::MAX), (10, 0), (10, usize::MAX)] {
        for end in endings {
            let (mut rig, a) = Rig::standalone();
            let id = rig.broker.acquire_with(rig.now, &["k", "other"], &auto()).expect("valid options");
            rig.serve(a, secs(0), |copy| Some(acquired(copy, 7)));
            let grant = rig.ticket(id);
            rig.takes = takes;
            rig.serve(a, secs(span), |_| None);
            end(&mut rig, grant);
            rig.takes = usize::MAX;
            assert!(rig.serve(a, secs(60), confirm).iter().all(|frame| frame.op != 'K'));
        }
    }
}

#[test]
fn a_watched_base_ticket_reports_its_expiry_once() {
    let (mut rig, a) = Rig::ready();
    let [watched, released, _] = [7, 8, 9].map(|value| {
        let (id, sent) = rig.acquire_on(a, "k", wait(secs(1)));
        rig.grant(a, &sent, value);
        rig.ticket(id)
    });
    for grant in [&watched, &watched, &released] {
        assert!(rig.broker.watch(rig.now, &grant.key, grant.token));
    }
    rig.release(&released);
    rig.pass(secs(30));
    assert_eq!(rig.losses(), [(7, Loss::Expired)]);
    assert!(!rig.broker.watch(rig.now, &watched.key, watched.token));
}

/// Renews `count` holds that are all due together, through a failover, and then drops them all.
fn renew_many(count: u64) {
    let (mut rig, [a, b, _]) = Rig::cluster();
    let grants: Vec<_> = (1..=count).map(|value| rig.hold(a, &auto(), value)).collect();
    rig.pass(secs(10));
    assert_eq!(rig.frames(a).len(), 1024, "renewals in flight are bounded");
    rig.announce(b, "b:1");
    rig.serve(b, secs(25), confirm);
    assert_eq!((rig.losses(), rig.broker.stats().renewals), (vec![], 3 * count));
    grants.into_iter().for_each(|grant| rig.broker.discard(rig.now, grant.key, grant.token));
    rig.broker.close(rig.now);
    assert_eq!(rig.serve(b, secs(0), confirm).len() as u64, count);
    assert!(rig.is_closed);
}

#[test]
fn more_holds_than_fit_in_the_window_are_all_renewed() {
    renew_many(2500);
}

#[test]
#[ignore = "100,000 holds: .ci/full slow-tests"]
fn one_client_renews_100_000_holds() {
    renew_many(100_000);
}

#[test]
fn automatic_renewal_outlasts_a_storage_failure_or_an_unknown_reason() {
    use ticketing_proto::wire::extended::Reason;

    for reason in [Reason::StorageFailed, Reason::Unknown] {
        let (mut rig, a) = Rig::standalone();
        rig.hold(a, &options(0).lease(secs(30)).auto_renew(), 1);
        let error = move |frame: &Frame| Some(Reply::Error { id: frame.id, reason });
        assert!(rig.serve(a, secs(28), error).len() > 10);
        rig.serve(a, secs(30), |frame| Some(Reply::Renewed { id: frame.id }));
        assert_eq!((rig.losses(), rig.peer(a).failure), (vec![], None));
    }
}
