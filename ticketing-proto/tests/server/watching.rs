//! Queries and watches (`WA`).

use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Backend, Leader};
use ticketing_proto::server::{Credential, Credentials, Role};
use ticketing_proto::sharing::Version;
use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::messages::*;

use crate::server::extended_leader::{commit, lead, step_down};
use crate::server::rig::{Id, Rig, START, config, millis, secs, token};
use crate::server::sharing::{SHARED, share};

const FREE: &str = "version=00000000000000000000000000000000 holds=0 waiters=0 needs= holders=";

/// Encodes a query that waits for `k` to change from having only token 1.
fn watch(id: u64) -> Vec<u8> {
    query(id, "k", Some(Version::of(token(1), 1)), 60)
}

fn watchers<L: Backend>(rig: &Rig<L>) -> usize {
    rig.server.hub().locks().watchers()
}

/// Starts a server on which request 1 holds `k` with token 1.
fn start(limits: Limits) -> (Rig, Id) {
    let mut rig = Rig::with_limits(limits).extended();
    let a = rig.login_sharing();
    rig.call(a, &share(1, SHARED, 30));
    (rig, a)
}

fn start_leader() -> (Rig<Leader>, Id) {
    let config = config("", Limits::default());
    let leader = Leader::new(START, config.table());
    let mut rig = Rig::with_locks(config, leader).extended();
    rig.change(lead);
    let a = rig.login_sharing();
    rig.send(a, &share(1, SHARED, 30));
    rig.change(commit);
    rig.take(a);
    (rig, a)
}

/// google/trillian#1387
#[test]
fn a_watcher_learns_of_a_vacancy_but_not_of_renewals_or_waiters() {
    let (mut rig, a) = start(Limits::default());
    let requests = [watch(2), renew(3, 1, 1, "k"), acquire(4, 4, "k"), cancel(5, 4)];
    assert_eq!(
        rig.call(a, &requests.concat()),
        "renewed id=3; queued id=4; cancelled id=5 effect=1; finished id=4"
    );
    rig.send(a, &release(6, 1, "k"));
    rig.advance(secs(0));
    assert_eq!(rig.replies(a), format!("released id=6; holders id=2 {FREE}"));
}

#[test]
fn a_watcher_learns_of_an_expiry_on_time() {
    let (mut rig, a) = start(Limits::default());
    rig.send(a, &watch(2));
    rig.advance(secs(30));
    assert_eq!(rig.replies(a), format!("holders id=2 {FREE}"));
}

#[test]
fn a_reply_lists_as_many_holders_as_fit_in_a_frame() {
    let (mut rig, a) = start(Limits::default());
    rig.call(a, &Vec::from_iter((2..=200).flat_map(|id| share(id, SHARED, 30))));
    let reply = rig.call(a, &query(201, "k", None, 0));
    assert!(reply.contains("holds=200 waiters=0 needs= holders=1/0/65535/0/0/,2/1/"), "{reply}");
    assert_eq!(reply.matches("/65535/").count(), 103);
}

#[test]
fn watchers_are_limited_per_server_and_per_connection() {
    let (mut rig, a) = start(Limits { acquires_per_connection: 2, ..Limits::default() });
    rig.change(|hub| hub.with(START, |table| table.limit_watchers(3)));
    let b = rig.login_sharing();
    assert_eq!(rig.call(a, &[watch(2), watch(3), watch(4)].concat()), "busy id=4");
    assert_eq!(rig.call(b, &[watch(2), watch(3)].concat()), "busy id=3");
    assert!(rig.call(b, &query(4, "k", None, 0)).starts_with("holders id=4"));
    assert!(rig.call(a, &share(5, SHARED, 30)).starts_with("acquired_slot id=5"));
    rig.expect_no_leaks();
}

#[test]
fn closing_a_connection_removes_its_watchers() {
    let closes: [fn(&mut Rig, Id); 3] =
        [Rig::reset, Rig::eof, |rig, _| rig.change(|hub| hub.shut_down(START))];
    for close in closes {
        let (mut rig, a) = start(Limits::default());
        rig.send(a, &watch(2));
        assert_eq!(watchers(&rig), 1);
        close(&mut rig, a);
        rig.advance(secs(0));
        assert_eq!(watchers(&rig), 0);
    }
}

#[test]
fn a_read_only_credential_watches_its_keys_until_it_loses_them() {
    let mut rig = Rig::with(config("root", Limits::default())).extended();
    rig.secret = Secret::new(*b"root");
    let a = rig.login_sharing();
    rig.call(a, &[share(1, SHARED, 30), acquire(2, 2, "other"), acquire(3, 3, "k,other")].concat());
    let allow = |rig: &mut Rig, prefix| {
        let credential = Credential::new("observer", Secret::new(*b"o"), [prefix]).unwrap().read_only();
        rig.change(|hub| hub.set_credentials(Secret::new(*b"root"), Credentials::new(vec![credential]).ok()));
    };
    allow(&mut rig, "k");
    rig.secret = Secret::new(*b"o");
    let b = rig.login_sharing();
    let refused = [
        share(1, SHARED, 9),
        renew(1, 1, 1, "k"),
        release(1, 1, "k"),
        cancel(1, 9),
        query(1, "other", None, 0),
    ];
    for request in refused {
        assert_eq!(rig.call(b, &request), "error id=1 reason=forbidden");
    }
    assert!(rig.call(b, &query(2, "k", None, 0)).contains("waiters=1 needs= "), "`other` is hidden");
    assert_eq!(rig.call(b, &watch(3)), "");
    allow(&mut rig, "x");
    assert_eq!(rig.replies(b), "error id=3 reason=no_leader");
    assert_eq!(rig.call(b, &watch(4)), "error id=4 reason=forbidden");
}

#[test]
fn one_commit_confirms_every_watcher_of_a_change() {
    let (mut rig, a) = start_leader();
    rig.send(a, &Vec::from_iter((2..1002).flat_map(watch)));
    assert_eq!(rig.change(|hub| hub.with(START, Leader::take_entry)), None);
    rig.send(a, &release(2000, 1, "k"));
    rig.advance(secs(0));
    assert_eq!(rig.replies(a), "");
    rig.change(|hub| hub.with(START, |leader| leader.take_entry().map(|_| leader.handle_committed(START))));
    assert_eq!(rig.replies(a).matches(FREE).count(), 1000);
}

#[test]
fn idle_watchers_cause_at_most_four_commits_per_second() {
    let (mut rig, a) = start_leader();
    let mut commits = 0;
    for step in 0..300 {
        if step < 100 {
            rig.send(a, &query(step + 2, "k", Some(Version::of(token(1), 1)), 1));
        }
        rig.advance(millis(10));
        let now = rig.now;
        let commit = |leader: &mut Leader| leader.take_entry().map(|_| leader.handle_committed(now));
        commits += rig.change(|hub| hub.with(now, commit)).iter().len();
    }
    assert_eq!((rig.replies(a).matches("holders id=").count(), commits), (100, 5));
}

/// etcd-io/etcd#18163
#[test]
fn a_deposed_leader_names_no_holder() {
    let (mut rig, a) = start_leader();
    assert_eq!(rig.call(a, &[query(2, "k", None, 0), watch(3)].concat()), "");
    rig.change(step_down);
    assert_eq!(rig.replies(a), "unknown id=3; unknown id=2; leader_changed leader=");
}

#[test]
fn a_transfer_redirects_watchers() {
    let (mut rig, a) = start_leader();
    rig.send(a, &watch(2));
    rig.change(|hub| hub.set_role(START, Role::Moved { leader: "there:2".into() }));
    assert_eq!(rig.replies(a), "moved id=2 leader=there:2; leader_changed leader=there:2");
    assert_eq!(watchers(&rig), 0);
}
