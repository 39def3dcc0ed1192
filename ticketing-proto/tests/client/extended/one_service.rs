//! Servers whose description of themselves does not fit the configuration (`XN-5`, `XN-6`).

use ticketing_proto::client::{AcquireError, CallError, Failure, ReleaseError, Released, WrongService};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::wire::Reply;

use super::{NODES, options};
use crate::client::rig::{Rig, key, secs, token, wait};

/// Offers bits 0, 5 and 6: a standalone server without a secret.
const OPEN_STANDALONE: &[u8] = b"sha256 Tkt-Ext_Bh0123456789abcdefghijklmnopqrstuvw\n";
const STANDALONE: WrongService = WrongService::Standalone;

fn greet_as_standalone(rig: &mut Rig, connection: ConnectionId) {
    rig.broker.handle_connected(rig.now, connection);
    rig.data(connection, OPEN_STANDALONE);
}

#[test]
fn a_standalone_server_among_several_fails_pending_and_new_calls() {
    let mut rig = Rig::extended(&NODES);
    let acquire = rig.broker.acquire_with(rig.now, &["k"], &options(20)).expect("accepted");
    let watch = rig.broker.query_change(rig.now, "k", None);
    let release = rig.broker.release(rig.now, &key("k").to_key(), token(1));
    let standalone = rig.newest(1);
    greet_as_standalone(&mut rig, standalone);

    assert_eq!(rig.peer(standalone).failure, Some(Failure::WrongService(STANDALONE)));
    assert_eq!(rig.broker.stats().sessions, 0, "the challenge got no response");
    assert_eq!(rig.error(acquire), AcquireError::WrongService(STANDALONE));
    assert_eq!(rig.broker.claim_query(watch), Some(Err(CallError::WrongService(STANDALONE))));
    assert_eq!(rig.claim_release(release), Some(Err(ReleaseError::WrongService(STANDALONE))));

    let acquire = rig.broker.acquire_with(rig.now, &["k"], &options(20));
    assert_eq!(acquire, Err(AcquireError::WrongService(STANDALONE)));
    let ping = rig.broker.ping(rig.now);
    assert_eq!(rig.broker.claim_ping(ping), Some(Err(CallError::WrongService(STANDALONE))));
}

#[test]
fn a_hold_from_another_server_can_still_be_released() {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let node = rig.newest(0);
    let standalone = rig.newest(1);
    rig.greet(node);
    let (id, request) = rig.acquire_on(node, "k", wait(secs(2)));
    rig.grant(node, &request, 7);
    let grant = rig.claim(id).expect("a result").expect("granted");
    greet_as_standalone(&mut rig, standalone);

    assert_eq!(rig.broker.acquire(rig.now, "j", wait(secs(2))), Err(AcquireError::WrongService(STANDALONE)));
    let release = rig.release(&grant);
    rig.reply(node, Reply::Released { token: 7, key: key("k") });
    assert_eq!(rig.claim_release(release), Some(Ok(Released::Released)));
}

#[test]
fn the_client_recovers_once_the_server_has_become_a_node() {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let standalone = rig.newest(0);
    greet_as_standalone(&mut rig, standalone);
    rig.pass(secs(3));
    assert_eq!(rig.newest(0), standalone, "not faster than the longest backoff");
    rig.pass(secs(2));
    let node = rig.newest(0);
    rig.greet(node);
    rig.acquire_on(node, "k", wait(secs(2)));
}

#[test]
fn one_server_is_refused_only_if_it_must_ask_for_the_secret() {
    for expects_secret in [false, true] {
        let mut rig = Rig::new(&["a:1"]);
        if expects_secret {
            rig.broker.expect_secret();
        }
        let connection = rig.newest(0);
        greet_as_standalone(&mut rig, connection);
        let error = rig.broker.acquire(rig.now, "k", wait(secs(2))).err();
        assert_eq!(error, expects_secret.then_some(AcquireError::WrongService(WrongService::UnusedSecret)));
    }
}
