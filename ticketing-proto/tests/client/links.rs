//! Connection handling: handshake, backoff, routing and malformed replies (`CC`, `AU-7`, `FR-10`, `RD`).

use std::assert_matches;

use ticketing_proto::client::{AcquireError, Broker, BrokerConfig, Failure, ProtocolError, Unreached};
use ticketing_proto::id::Owner;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::{BadChallenge, Secret};
use ticketing_proto::wire::{Reason, Reply};

use crate::client::rig::{CHALLENGE, Rig, key, millis, secs, token, wait};

/// AU-2, A05: the control for the invalid challenges below.
#[test]
fn the_response_to_a_valid_challenge_matches_the_vector() {
    let config = BrokerConfig { secret: Secret::new(*b"secret"), ..BrokerConfig::new(["a:1"], 0) };
    let mut broker = Broker::new(Instant::ORIGIN, config).expect("valid");
    let Some(ticketing_proto::client::Event::Connect { connection, .. }) = broker.poll_event() else {
        panic!("expected a connect event")
    };
    broker.handle_connected(Instant::ORIGIN, connection);
    let mut out = Vec::new();
    assert!(!broker.poll_transmit(Instant::ORIGIN, connection, &mut out), "the server speaks first");
    CHALLENGE.iter().for_each(|&byte| broker.handle_data(Instant::ORIGIN, connection, &[byte]));
    assert!(broker.poll_transmit(Instant::ORIGIN, connection, &mut out));
    assert_eq!(out, b"WvDLEd0VIA9cVatiwxXYXRGMDSXw0ibHllLgAMBffdg\n");
    assert!(broker.is_ready());
}

/// A05, AU-7: with or without a secret.
#[test]
fn a_bad_challenge_is_not_answered() {
    let long = [b"sha256 ".as_slice(), &[b'x'; 186]].concat();
    let cases: [(&[u8], BadChallenge); 9] = [
        (b"none aB3dEf_g\n", BadChallenge::Algorithm),
        (b"plain aB3dEf_g\n", BadChallenge::Algorithm),
        (b"sha1 aB3dEf_g\n", BadChallenge::Algorithm),
        (b"SHA-256 aB3dEf_g\n", BadChallenge::Algorithm),
        (b" sha256 aB3dEf_g\n", BadChallenge::Algorithm),
        (b"sha256  aB3dEf_g\n", BadChallenge::Nonce),
        (b"sha256 aB3dEf_\n", BadChallenge::Nonce),
        (b"Enot_active\n", BadChallenge::Algorithm),
        (&long, BadChallenge::TooLong),
    ];
    for secret in [Secret::default(), Secret::new(*b"secret")] {
        for (challenge, error) in cases {
            let config = BrokerConfig { secret: secret.clone(), ..BrokerConfig::new(["a:1"], 0) };
            let mut rig = Rig::with(config);
            let id = rig.acquire("k", wait(secs(2)));
            let first = rig.peers[0].id;
            rig.broker.handle_connected(rig.now, first);
            rig.data(first, challenge);
            let failure = Failure::Protocol(ProtocolError::Challenge(error));
            assert_eq!(rig.peer(first).failure, Some(failure), "{}", challenge.escape_ascii());
            rig.pass(secs(2));
            assert_eq!(rig.error(id), AcquireError::Protocol(ProtocolError::Challenge(error)));
            assert_eq!(rig.seen(), []);
        }
    }
}

/// F23, FR-10: the connection closes immediately, and sent requests become indeterminate.
#[test]
fn a_malformed_reply_closes_the_connection() {
    let mut too_long = vec![b'M'];
    too_long.extend_from_slice(&[b'x'; 192]);
    let cases: [&[u8]; 9] = [
        b"Z\n",
        &too_long,
        b"M\xc3\x28\n",
        b"A\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\n",
        b"A\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01k\n",
        b"A\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0k\n",
        b"Enonsense\n",
        b"Mnowhere\n",
        b"T\0\0\0\0\0\0\0\x63k\n",
    ];
    for malformed in cases {
        let (mut rig, first) = Rig::ready();
        let (id, _) = rig.acquire_on(first, "k", wait(secs(20)));
        rig.data(first, malformed);
        assert_matches!(rig.peer(first).failure, Some(Failure::Protocol(_)), "{}", malformed.escape_ascii());
        assert_eq!(rig.error(id), AcquireError::Indeterminate);
        // Further input is ignored.
        rig.data(first, &[b'x'; 4096]);
    }
}

/// CC-4
#[test]
fn a_handshake_times_out_after_10_s() {
    let mut rig = Rig::new(&["a:1"]);
    let (silent, unconnected) = (rig.peers[0].id, rig.peers[1].id);
    rig.pass(secs(4));
    rig.broker.handle_connected(rig.now, silent);
    rig.pass(millis(5999));
    assert_eq!((rig.peer(silent).failure, rig.peer(unconnected).failure), (None, None));
    rig.pass(millis(1));
    assert_eq!(rig.peer(silent).failure, Some(Failure::HandshakeTimeout));
    assert_eq!(rig.peer(unconnected).failure, Some(Failure::HandshakeTimeout));
}

/// C05, CC-3: each connection tries again after 100 ms, doubling to 3.2 s, with jitter.
#[test]
fn reconnects_back_off() {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let mut last = rig.now;
    for nominal in [100, 200, 400, 800, 1600, 3200, 3200] {
        let newest = rig.newest(0);
        rig.reset(newest);
        while rig.newest(0) == newest {
            rig.pass(millis(1));
        }
        let pause = rig.now.saturating_since(last);
        assert!(
            pause >= millis(nominal) && pause <= millis(nominal * 3 / 2 + 1),
            "{pause:?} after {nominal}"
        );
        last = rig.now;
    }
}

/// CC-4: `was_useful` tells the adapter whether to try another address of the same host name.
#[test]
fn a_session_is_useful_if_it_lasts_1_s_without_a_redirect() {
    for (lived, reason, was_useful) in
        [(999, None, false), (1000, None, true), (1000, Some(Reason::NoLeader), false)]
    {
        let (mut rig, first) = Rig::ready();
        rig.pass(millis(lived));
        match reason {
            None => rig.eof(first),
            Some(reason) => rig.reply(first, Reply::Error(reason)),
        }
        assert_eq!(rig.peer(first).was_useful, was_useful, "{lived} ms, {reason:?}");
    }
}

/// C05: a session shorter than 1 s does not reset the backoff, a longer one does.
#[test]
fn only_a_session_of_1_s_resets_the_backoff() {
    for (lived, is_failed) in [(999, true), (1000, false)] {
        let mut rig = Rig::new(&["a:1", "b:1"]);
        for _ in 0..4 {
            let newest = rig.newest(0);
            rig.reset(newest);
            rig.pass(secs(5));
        }
        let newest = rig.newest(0);
        rig.greet(newest);
        rig.pass(millis(lived));
        let end = rig.now;
        rig.eof(newest);
        while rig.newest(0) == newest {
            rig.pass(millis(1));
        }
        let pause = rig.now.saturating_since(end);
        assert_eq!(pause >= millis(1600), is_failed, "{pause:?} after {lived} ms");
    }
}

/// C05: clients that lose their server simultaneously do not reconnect simultaneously.
#[test]
fn jitter_spreads_many_clients() {
    let mut slots = std::collections::BTreeMap::new();
    for seed in 0..500 {
        let mut rig = Rig::with(BrokerConfig::new(["a:1", "b:1"], seed));
        for _ in 0..6 {
            let newest = rig.newest(0);
            rig.reset(newest);
            rig.pass(secs(5));
        }
        let (newest, start) = (rig.newest(0), rig.now);
        rig.reset(newest);
        while rig.newest(0) == newest {
            rig.pass(millis(10));
        }
        *slots.entry(rig.now.saturating_since(start).as_millis() / 100).or_insert(0) += 1;
    }
    assert!(slots.values().all(|&count| count <= 50), "{slots:?}");
}

/// CC-3
#[test]
fn a_refused_secret_fails_acquires_once_no_connection_can_carry_them() {
    let (mut rig, first, second) = Rig::both_ready();
    let (id, _) = rig.acquire_on(first, "k", wait(secs(20)));
    rig.reply(first, Reply::Error(Reason::AuthFailed));
    assert_eq!(rig.peer(first).failure, Some(Failure::Auth));
    rig.pass(millis(10));
    assert_eq!(rig.peer(second).seen.len(), 1, "nothing was executed, so it goes elsewhere");
    assert_eq!(rig.claim(id), None);
    rig.reply(second, Reply::Error(Reason::AuthFailed));
    assert_eq!(rig.error(id), AcquireError::Auth);
    assert_eq!(rig.broker.acquire(rig.now, "k", wait(secs(20))), Err(AcquireError::Auth));
    assert_eq!(rig.broker.last_failure(), Some(Failure::Auth));
    rig.pass(millis(3189));
    assert_eq!(rig.open(), 0, "not faster than the longest backoff");
    rig.pass(secs(2));
    assert_eq!(rig.open(), 2);
    let newest = rig.newest(0);
    rig.greet(newest);
    rig.acquire_on(newest, "k", wait(secs(20)));
}

/// CC-3: the acquire reports the refused secret even if the other node is unreachable.
#[test]
fn a_refused_secret_is_reported_if_no_other_node_connects() {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let (refusing, down) = (rig.peers[0].id, rig.peers[1].id);
    rig.reset(down);
    rig.greet(refusing);
    let (id, _) = rig.acquire_on(refusing, "k", wait(secs(2)));
    rig.reply(refusing, Reply::Error(Reason::AuthFailed));
    rig.pass(millis(1999));
    assert_eq!(rig.claim(id), None, "the other one may still come up");
    rig.pass(millis(1));
    assert_eq!(rig.error(id), AcquireError::Auth);
}

/// AU-3: successful authentication has no reply. A refusal therefore remains the connection's last failure
/// until the next session gets a reply or lasts 1 s.
#[test]
fn a_refusal_is_reported_until_a_retry_succeeds() {
    for is_answered in [true, false] {
        let mut rig = Rig::new(&["a:1", "b:1"]);
        let refusing = rig.peers[0].id;
        rig.greet(refusing);
        rig.reply(refusing, Reply::Error(Reason::AuthFailed));
        rig.pass(secs(5));
        let again = rig.newest(0);
        rig.greet(again);
        let reported = |rig: &Rig| rig.broker.failures().map(|(_, failure)| failure).next().flatten();
        assert_eq!((reported(&rig), rig.broker.last_failure()), (Some(Failure::Auth), Some(Failure::Auth)));
        assert!(rig.broker.is_ready());
        let (_, request) = rig.acquire_on(again, "k", wait(secs(20)));
        if is_answered {
            rig.time_out(again, &request);
        } else {
            rig.pass(millis(999));
            assert_eq!(reported(&rig), Some(Failure::Auth));
            rig.pass(millis(1));
        }
        assert_eq!(reported(&rig), None);
    }
}

/// `AD-4`. A later close is the timeout of a server that waits for TLS or HTTP.
#[test]
fn a_prompt_close_before_the_challenge_is_named() {
    for (delay, failure) in [(millis(10), Failure::ClosedEarly), (secs(3), Failure::Lost)] {
        for close in [Rig::eof, Rig::reset] {
            let mut rig = Rig::new(&["a:1"]);
            let id = rig.acquire("k", wait(secs(4)));
            let connection = rig.peers[0].id;
            rig.broker.handle_connected(rig.now, connection);
            rig.pass(delay);
            close(&mut rig, connection);
            rig.pass(secs(4));
            assert_eq!(rig.error(id).unreached().unwrap().failure, Some(failure));
        }
    }
}

/// If no server was reached, the timeout carries the last connection error.
#[test]
fn a_timeout_reports_whether_a_server_was_reached() {
    let refused = "a:1: connection refused";
    // No failure yet, then a failure, then a failure with an OS error.
    let mut rig = Rig::new(&["a:1"]);
    for (connect_error, failure, text) in [
        (None, None, "no response yet"),
        (None, Some(Failure::Lost), "the connection was lost or could not be made"),
        (Some(refused), Some(Failure::Lost), refused),
    ] {
        rig.broker.note_connect_error(connect_error.map(Into::into));
        let id = rig.acquire("k", wait(secs(1)));
        if failure.is_some() {
            let newest = rig.newest(0);
            rig.reset(newest);
        }
        rig.pass(secs(1));
        let error = rig.error(id);
        let unreached = error.unreached().expect("no server was reached");
        assert_eq!((unreached.connect_error.as_deref(), unreached.failure), (connect_error, failure));
        let expected = format!("timed out: no server could be reached ({text}); nothing is held");
        assert_eq!(error.to_string(), expected);
        assert!(error.is_certain());
    }
    // An acquire held back by the in-flight limit reports the same.
    let config = BrokerConfig { max_in_flight: 1, ..BrokerConfig::new(["a:1"], 7) };
    let mut rig = Rig::with(config);
    let ids = [rig.acquire("k", wait(secs(1))), rig.acquire("k", wait(secs(1)))];
    rig.pass(secs(1));
    assert!(ids.into_iter().all(|id| rig.error(id).unreached().is_some()));
}

/// RD-1, CA-10
#[test]
fn a_timeout_reports_that_no_server_is_granting() {
    for is_ready_at_call in [true, false] {
        let mut rig = Rig::new(&["a:1"]);
        let first = rig.peers[0].id;
        let call = |rig: &mut Rig| rig.acquire("k", wait(secs(1)));
        let id = if is_ready_at_call {
            rig.greet(first);
            call(&mut rig)
        } else {
            let id = call(&mut rig);
            rig.greet(first);
            id
        };
        rig.reply(first, Reply::Error(Reason::NotActive));
        rig.pass(secs(1));
        let error = rig.error(id);
        assert!(error.unreached().is_some_and(Unreached::is_unserved), "{error:?}");
        assert_eq!(
            error.to_string(),
            "timed out: no server is granting locks (the server may be starting, stopping or in quarantine \
             after a crash, or the cluster may have no leader); nothing is held"
        );
    }
}

/// CC-1
#[test]
fn one_broken_connection_does_not_interrupt_service() {
    let (mut rig, first, second) = Rig::both_ready();
    rig.reset(first);
    rig.acquire_on(second, "k", wait(secs(20)));
    assert!(rig.broker.is_ready());
}

/// CC-2
#[test]
fn requests_are_distributed_round_robin() {
    let (mut rig, first, second) = Rig::both_ready();
    for n in 0..10 {
        rig.acquire(&format!("k{n}"), wait(secs(20)));
    }
    assert_eq!((rig.peer(first).seen.len(), rig.peer(second).seen.len()), (5, 5));
}

/// CC-2, RD-3: the leader's address in `L` and `M` is compared as text, ignoring case.
#[test]
fn requests_go_to_the_known_leader() {
    let mut rig = Rig::new(&["a:1", "b:1", "c:1"]);
    let (a, b, c) = (rig.peers[0].id, rig.peers[1].id, rig.peers[2].id);
    [a, b, c].into_iter().for_each(|peer| rig.greet(peer));
    rig.reply(a, Reply::LeaderChanged { leader: Some("B:1") });
    for n in 0..3 {
        rig.acquire_on(b, &format!("k{n}"), wait(secs(20)));
    }
    rig.reply(b, Reply::Moved { leader: "c:1" });
    assert_eq!(rig.peer(b).failure, Some(Failure::Redirected));
    rig.pass(millis(10));
    assert_eq!(rig.peer(c).seen.len(), 3, "all three are retried where the leader is");
    rig.reply(c, Reply::LeaderChanged { leader: Some("stranger:1") });
    let before = rig.peer(a).seen.len();
    (0..4).for_each(|n| _ = rig.acquire(&format!("m{n}"), wait(secs(20))));
    assert!(rig.peer(a).seen.len() > before, "an unknown address clears it: round robin again");
    rig.reply(c, Reply::LeaderChanged { leader: None });
    assert_eq!(rig.peer(c).failure, None);
}

/// CC-2: an acquire waits for a pending connection to the leader for a tenth of its remaining wait, up to 250
/// ms, and then uses another connection. An acquire with a zero wait is not delayed.
#[test]
fn the_wait_for_a_connecting_leader_is_bounded() {
    for (wait_of, delay) in
        [(secs(0), millis(0)), (secs(1), millis(100)), (secs(2), millis(200)), (secs(20), millis(250))]
    {
        let mut rig = Rig::new(&["a:1", "b:1", "c:1"]);
        let (a, b) = (rig.peers[0].id, rig.peers[1].id);
        [a, b].into_iter().for_each(|peer| rig.greet(peer));
        rig.reply(a, Reply::LeaderChanged { leader: Some("c:1") });
        rig.acquire("k", wait(wait_of));
        if !delay.is_zero() {
            rig.pass(delay - millis(1));
            assert_eq!(rig.seen(), []);
            rig.pass(millis(1));
        }
        assert_eq!(rig.seen().len(), 1, "a usable connection gets the request");
        // A zero-wait acquire does not queue behind delayed ones.
        rig.acquire("l", wait(secs(20)));
        rig.acquire("m", wait(secs(0)));
        assert_eq!(rig.seen().len(), 2);
        // Releases are not delayed.
        rig.broker.release(rig.now, &key("k").to_key(), token(7));
        rig.pump();
        assert_eq!(rig.releases_of(7), 1);
    }
}

/// CC-2
#[test]
fn delayed_requests_go_to_a_leader_that_connects_in_time() {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let (a, b) = (rig.peers[0].id, rig.peers[1].id);
    rig.greet(a);
    rig.reply(a, Reply::LeaderChanged { leader: Some("b:1") });
    rig.acquire("k", wait(secs(20)));
    rig.pass(millis(249));
    rig.greet(b);
    assert_eq!((rig.peer(a).seen.len(), rig.peer(b).seen.len()), (0, 1));
}

/// CC-2
#[test]
fn an_unreachable_leader_does_not_block_requests() {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let (a, b) = (rig.peers[0].id, rig.peers[1].id);
    rig.greet(a);
    rig.reply(a, Reply::LeaderChanged { leader: Some("b:1") });
    rig.acquire("k", wait(secs(20)));
    assert_eq!(rig.seen(), []);
    rig.reset(b);
    rig.acquire("l", wait(secs(20)));
    assert_eq!(rig.peer(a).seen.len(), 2);
}

/// The client does not reconnect in a tight loop to a node that sends unsolicited redirects.
#[test]
fn unsolicited_redirects_do_not_cause_a_reconnect_storm() {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    for _ in 0..100 {
        let newest = rig.newest(0);
        if rig.peer(newest).failure.is_none() {
            rig.greet(newest);
            rig.reply(newest, Reply::Error(Reason::NotActive));
        }
        rig.pass(millis(10));
    }
    let tries = rig.peers.iter().filter(|peer| peer.address == 0).count();
    assert!((5..=11).contains(&tries), "{tries} in a second");
}

/// FR-4: keep-alives are ignored in this direction too.
#[test]
fn lone_line_feeds_are_ignored() {
    let (mut rig, first) = Rig::ready();
    rig.data(first, &[b'\n'; 100_000]);
    let (id, request) = rig.acquire_on(first, "k", wait(secs(20)));
    rig.data(first, b"\n\n");
    rig.reply(first, Reply::Busy { owner: request.owner(), key: key("k") });
    assert_eq!(rig.error(id), AcquireError::Busy);
}

/// A11
#[test]
fn debug_output_shows_no_secret() {
    let config = BrokerConfig { secret: Secret::new(*b"hunter2hunter2!!"), ..BrokerConfig::new(["a:1"], 0) };
    let text = format!("{config:?} {:?}", Broker::new(Instant::ORIGIN, config.clone()).expect("valid"));
    assert!(!text.contains("hunter2") && !text.contains("104, 117, 110"), "{text}");
}

/// With arbitrary server input, the broker does not panic and every acquire completes by its deadline.
#[test]
fn random_input_never_panics_and_every_acquire_completes() {
    let mut random = fastrand::Rng::with_seed(42);
    for _ in 0..500 {
        let mut rig = Rig::new(&["a:1"]);
        let ids: Vec<_> = (0..4).map(|n| rig.acquire(&format!("k{n}"), wait(secs(2)))).collect();
        for _ in 0..20 {
            let peer = rig.peers[random.usize(..rig.peers.len())].id;
            match random.u8(..6) {
                0 => rig.greet(peer),
                1 => rig.eof(peer),
                2 => {
                    let owner = Owner::new(random.u64(1..=5)).expect("not 0");
                    rig.reply(
                        peer,
                        Reply::Acquired { token: token(random.u64(1..=3)), owner, key: key("k1") },
                    );
                }
                3 => {
                    let mut bytes: Vec<u8> = (0..random.u8(..40)).map(|_| random.u8(..)).collect();
                    bytes.insert(0, b"ATBRNMLE\n"[random.usize(..9)]);
                    bytes.push(b'\n');
                    rig.data(peer, &bytes);
                }
                4 => rig.broker.handle_write_failed(rig.now, peer),
                _ => rig.pass(millis(random.u64(..200))),
            }
        }
        rig.pass(secs(5));
        for id in ids {
            assert!(rig.claim(id).is_some());
        }
        rig.broker.close(rig.now);
        rig.pump();
        rig.pass(secs(5));
        assert!(rig.is_closed);
        assert_eq!(rig.broker.outstanding(), 0);
        assert_eq!(rig.broker.poll_timeout(), None::<Instant>);
    }
}

/// A client with the extension checks a silent connection for a stall every 2 s.
#[test]
fn a_close_just_after_a_check_for_a_stall_is_not_prompt() {
    let config = BrokerConfig::new(["a:1"], 7);
    let mut rig = Rig::around(|now| Broker::with_extension(now, config, [1; 32]).expect("valid"));
    let connection = rig.peers[0].id;
    rig.broker.handle_connected(rig.now, connection);
    rig.pass(millis(2500));
    rig.eof(connection);
    assert_eq!(rig.broker.last_failure(), Some(Failure::Lost));
}
