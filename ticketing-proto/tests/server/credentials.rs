//! Named credentials on every protocol.

use std::assert_matches;

use ticketing_proto::server::{CloseReason, Credential, Credentials, InvalidCredential, Keyring, Wire};
use ticketing_proto::wire::Reason;
use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::messages::*;

use crate::server::rig::{self as base, Rig};

fn secret(text: &str) -> Secret {
    Secret::new(text.as_bytes())
}

/// Creates credentials from pairs of secret and prefix.
fn named(entries: &[(&str, &str)]) -> Credentials {
    let credential = |&(text, prefix)| Credential::new("team", secret(text), [prefix]).unwrap();
    Credentials::new(entries.iter().map(credential).collect()).unwrap()
}

fn reload(rig: &mut Rig, shared: &str, entries: &[(&str, &str)]) {
    rig.change(|hub| hub.set_credentials(secret(shared), Some(named(entries))));
}

/// The shared secret holds `b/k` with token 1 and `a/set,b/set` with token 2. Later logins only cover `a/`.
fn start() -> Rig {
    let mut rig = Rig::new().extended();
    reload(&mut rig, "root", &[("bob", "b/"), ("alice", "a/")]);
    rig.secret = secret("root");
    let root = rig.login_extended();
    rig.call(root, &[acquire(1, 1, "b/k"), acquire(2, 2, "a/set,b/set"), acquire(3, 3, "b/k")].concat());
    assert_untouched(&rig);
    rig.secret = secret("alice");
    rig
}

#[track_caller]
fn assert_untouched(rig: &Rig) {
    let usage = rig.server.hub().usage();
    assert_eq!((usage.keys.used, usage.waiters.used, usage.acquires.used), (3, 1, 1));
}

#[test]
fn extended_requests_must_be_covered_on_every_key_involved() {
    let mut rig = start();
    let a = rig.login_extended();
    let requests = [
        acquire(1, 9, "a"),
        acquire(1, 9, "a/free,b/free"),
        release(1, 1, "b/k"),
        release(1, 2, "a/set"),
        renew(1, 1, 1, "b/k"),
        renew(1, 2, 2, "a/set"),
        cancel(1, 2),
        cancel(1, 3),
        withdraw(1, 2, 2, 2),
    ];
    for request in &requests {
        assert_eq!(rig.call(a, request), "error id=1 reason=forbidden");
    }
    assert_eq!(rig.call(a, &resume(1, 2, "a/set")), "error id=1 reason=request_mismatch");
    assert_eq!(rig.call(a, &release(1, 0, "probe")), "not_held id=1");
    assert_untouched(&rig);
    assert_eq!(rig.server.hub().statistics().forbidden, requests.len() as u64);
    assert_eq!(rig.call(a, &acquire(1, 9, "a/free")), "acquired id=1 token=3 queued_ms=0");
}

#[test]
fn text_and_t2_clients_get_correlated_definite_refusals() {
    for (wire, durations, refusal) in [
        (Wire::Text, &[5, 30][..], base::busy(7, "b/free")),
        (Wire::T2, &[0, 5, 0, 30], base::timed_out(7, "b/free")),
    ] {
        let mut rig = start();
        let a = rig.login_over(wire);
        let header = [durations, &7_u64.to_be_bytes()].concat();
        rig.send(a, &base::frame(b'A', &header, b"b/free"));
        assert_eq!(rig.take(a), refusal);
        for (token, key) in [(1, "b/k"), (2, "a/set"), (0, "probe")] {
            rig.send(a, &base::release(token, key));
            assert_eq!(rig.take(a), base::not_held(token, key));
        }
        assert_untouched(&rig);
        assert_eq!(rig.server.hub().statistics().forbidden, 2);
        rig.send(a, &base::frame(b'A', &header, b"a/free"));
        assert_eq!(rig.take(a), base::acquired(3, 7, "a/free"));
    }
}

#[test]
fn v3_clients_get_bad_key() {
    let frame = |op, rest: &[u8]| [&[op, 0, 8 + rest.len() as u8][..], &7_u64.to_be_bytes(), rest].concat();
    let mut rig = start();
    let a = rig.login_over(Wire::V3);
    for request in [
        frame(b'A', b"\0\x1eb/free"),
        frame(b'S', b"\0\x1e\x02\x03a/x\x03b/x"),
        frame(b'R', b"\0\0\0\0\0\0\0\x01b/k"),
        frame(b'G', b"\0\0\0\0\0\0\0\x02\x02\x05a/set\x05b/set"),
    ] {
        rig.send(a, &request);
        assert_eq!(rig.take(a), frame(b'E', &[1]));
    }
    assert_untouched(&rig);
    rig.send(a, &frame(b'A', b"\0\x1ea/free"));
    assert_eq!(rig.take(a), frame(b'A', &3_u64.to_be_bytes()));
}

#[test]
fn an_empty_shared_secret_admits_no_client_once_there_are_credentials() {
    for entries in [&[("alice", "a/")][..], &[]] {
        let mut rig = Rig::new();
        let anonymous = rig.login();
        reload(&mut rig, "", entries);
        rig.expect_close(anonymous, &base::error(Reason::NotActive));
        rig.change(|hub| hub.set_secret(Secret::default()));
        for wire in Wire::ALL {
            let id = rig.try_connect_over(wire).unwrap();
            let response = if wire == Wire::V3 { rig.proof(id).to_vec() } else { rig.response(id) };
            rig.send(id, &response);
            rig.eof(id);
            assert_eq!(rig.socket(id).closed, Some(CloseReason::AuthFailed));
        }
    }
}

#[test]
fn a_reload_rescopes_open_connections_and_rejects_waiters_only_if_it_narrows() {
    let mut rig = start();
    let (a, text) = (rig.login_extended(), rig.login());
    assert_eq!(rig.call(a, &acquire(1, 9, "a/set")), "queued id=1");
    rig.send(text, &base::acquire(60, 30, 1, "a/set"));
    reload(&mut rig, "root", &[("alice", "")]);
    assert_eq!(rig.call(a, &renew(2, 1, 1, "b/k")), "renewed id=2");
    rig.expect_quiet(text);
    reload(&mut rig, "root", &[("alice", "c/")]);
    assert_eq!(rig.replies(a), "error id=1 reason=no_leader");
    assert_eq!(rig.call(a, &resume(3, 9, "a/set")), "error id=3 reason=forbidden");
    rig.expect_close(text, &base::error(Reason::NotActive));
    assert_untouched(&rig);
    rig.expect_no_leaks();
}

#[test]
fn removing_a_secret_closes_its_connections_and_keeps_its_holds() {
    let mut rig = start();
    let (a, v3, in_handshake) = (rig.login_extended(), rig.login_over(Wire::V3), rig.connect());
    rig.call(a, &acquire(1, 9, "a/k"));
    reload(&mut rig, "root", &[("rotated", "a/")]);
    assert_eq!(rig.replies(a), "error id=0 reason=not_active");
    rig.expect_close(v3, b"");
    assert_eq!(rig.socket(v3).closed, Some(CloseReason::CredentialRemoved));
    let bytes = [rig.selection(in_handshake), cancel(1, 9)].concat();
    assert_eq!(rig.call(in_handshake, &bytes), "error id=0 reason=auth_failed");
    rig.secret = secret("rotated");
    let a = rig.login_extended();
    assert_eq!(rig.call(a, &renew(1, 9, 3, "a/k")), "renewed id=1");
}

#[test]
fn bearer_lookup_needs_the_whole_secret() {
    let keyring = Keyring::new(Secret::default(), Some(named(&[("alice", "a/"), ("bob ", "b/"), (" ", "")])));
    assert!(keyring.find(b"alice").unwrap().prefixes().eq(["a/"]));
    assert!(keyring.find_by(b"bob", <[u8]>::trim_ascii).unwrap().prefixes().eq(["b/"]));
    for wrong in ["", "alic", "alice2"] {
        assert_eq!(keyring.find_by(wrong.as_bytes(), <[u8]>::trim_ascii), None);
    }
    assert!(!keyring.is_open() && !format!("{keyring:?}").contains("alice"));
    assert!(Keyring::new(Secret::default(), None).find(b"anything").is_some());
}

#[test]
fn invalid_credentials_are_rejected() {
    assert_eq!(Credential::new("a\n", secret("s"), [""]), Err(InvalidCredential::Name));
    assert_eq!(Credential::new("a", secret(""), [""]), Err(InvalidCredential::EmptySecret));
    assert_eq!(Credential::new("a", secret("s"), [""; 0]), Err(InvalidCredential::Prefixes { count: 0 }));
    assert_matches!(Credential::new("a", secret("s"), ["a b"]), Err(InvalidCredential::Prefix(_)));
    let valid = Credential::new("a", secret("s"), [""]).unwrap();
    assert_matches!(Credentials::new(vec![valid.clone(); 2]), Err(InvalidCredential::SameSecret { .. }));
    assert_eq!(Credentials::new(vec![valid; 257]), Err(InvalidCredential::TooMany { count: 257 }));
}
