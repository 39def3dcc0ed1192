//! One address in front of a cluster: forwarding (`XP`) and stalled handshakes (`CC-8`).

use ticketing_proto::client::Failure;

use super::*;
use crate::client::rig::millis;

const FOLLOWER: &[u8] = b"sha256 Tkt-Ext_AD0123456789abcdefghijklmnopqrstuvw\n";

impl Rig {
    /// Sends a follower's challenge, and returns whether the client selects forwarding.
    fn meet_follower(&mut self, connection: ConnectionId) -> bool {
        self.peer(connection).extended = Some(Vec::new());
        self.broker.handle_connected(self.now, connection);
        self.data(connection, FOLLOWER);
        mem::take(self.unread(connection)) == b"AD\n"
    }

    /// Completes both handshakes of a forwarded connection.
    fn forward(&mut self, connection: ConnectionId, leader: &str) -> ConnectionId {
        assert!(self.meet_follower(connection));
        self.data(connection, OFFER);
        assert!(self.unread(connection).drain(..47).skip(43).eq(*b" AB\n"));
        self.announce(connection, leader);
        connection
    }

    /// Accepts every new connection, as the kernel of a frozen node does, until the client opens number
    /// `count`.
    fn freeze_until(&mut self, count: usize) -> ConnectionId {
        while self.peers.len() < count {
            for index in 0..self.peers.len() {
                self.broker.handle_connected(self.now, self.peers[index].id);
            }
            self.pass(millis(10));
        }
        self.newest(0)
    }
}

#[test]
fn a_single_address_is_forwarded_and_requests_wait_for_the_leaders_challenge() {
    let mut rig = Rig::extended(&["balancer:1"]);
    let (id, follower) = (rig.lock(&options(9)), rig.peers[0].id);
    assert!(rig.meet_follower(follower));
    assert!(rig.unread(follower).is_empty() && !rig.broker.is_ready());
    rig.data(follower, OFFER);
    rig.unread(follower).drain(..47);
    let copy = rig.only(follower, 'A');
    rig.answer(follower, acquired(&copy, 7));
    assert_eq!(rig.ticket(id).token, token(7));
}

#[test]
fn a_list_is_only_forwarded_if_it_lacks_the_leader() {
    for (leader, is_forwarded) in [("c:1", false), ("unlisted:1", true)] {
        let mut rig = Rig::extended(&NODES);
        let a = rig.newest(0);
        assert!(!rig.meet_follower(a));
        rig.announce(a, leader);
        assert_eq!(rig.meet_follower(rig.newest(1)), is_forwarded);
    }
}

#[test]
fn a_direct_connection_is_preferred() {
    let mut rig = Rig::extended(&["balancer:1"]);
    rig.forward(rig.peers[0].id, "a:1");
    let direct = rig.offer(rig.peers[1].id);
    rig.announce(direct, "a:1");
    (0..2).for_each(|_| _ = rig.lock_on(direct, &options(9)));
}

#[test]
fn a_wrong_secret_is_reported_by_the_follower() {
    let mut rig = Rig::extended(&["balancer:1"]);
    let id = rig.lock(&options(9));
    for follower in [rig.peers[0].id, rig.peers[1].id] {
        rig.meet_follower(follower);
        rig.data(follower, b"Eauth_failed\n");
    }
    assert_eq!(rig.error(id), AcquireError::Auth);
}

#[test]
fn a_follower_that_cannot_forward_gives_a_definite_timeout_and_a_backoff() {
    let mut rig = Rig::extended(&["balancer:1"]);
    let (id, mut refused) = (rig.lock(&options(5)), 0);
    for _ in 0..500 {
        while let Some(&crate::client::rig::Peer { id, .. }) = rig.peers.get(refused) {
            rig.meet_follower(id);
            rig.data(id, b"Eno_leader\n");
            refused += 1;
        }
        rig.pass(millis(10));
    }
    assert!(refused <= 12, "{refused} connections");
    assert!(rig.error(id).unreached().expect("no node served").is_unserved());
}

#[test]
fn a_waiter_resumes_when_its_forwarded_connection_closes() {
    let mut rig = Rig::extended(&["balancer:1"]);
    let old = rig.forward(rig.peers[0].id, "a:1");
    let (_, first) = rig.lock_on(old, &options(60));
    rig.answer(old, queued(&first, 3));
    rig.eof(old);
    rig.pass(millis(150));
    let new = rig.forward(rig.newest(0), "b:1");
    let second = rig.only(new, 'A');
    assert_eq!((second.request, second.position), (first.request, Some(Position::new(1, 3))));
}

#[test]
fn a_lease_survives_a_frozen_leader_that_accepts_several_connections() {
    let (mut rig, first) = Rig::standalone();
    let second = rig.offer(rig.peers[1].id);
    rig.announce(first, "a:1");
    rig.announce(second, "a:1");
    rig.hold(first, &options(1).lease(secs(15)).auto_renew(), 7);
    let (granted_at, healthy) = (rig.now, rig.freeze_until(2 + 6));
    assert!(rig.now < granted_at + secs(12), "{:?}", rig.now.saturating_since(granted_at));
    rig.forward(healthy, "b:1");
    rig.serve(healthy, secs(30), |frame| Some(Reply::Renewed { id: frame.id }));
    assert_eq!(rig.losses(), []);
}

#[test]
fn a_new_client_replaces_one_stalled_handshake_and_waits_for_the_other() {
    let mut rig = Rig::extended(&["balancer:1"]);
    let (start, slow, stalled) = (rig.now, rig.peers[0].id, rig.peers[1].id);
    rig.freeze_until(3);
    assert_eq!((rig.peer(stalled).failure, rig.now), (Some(Failure::Stalled), start + secs(2)));
    rig.pass(millis(7999));
    rig.offer(slow);
    assert!(rig.broker.is_ready());
}

#[test]
fn the_stall_timeout_grows_until_a_slow_node_can_answer() {
    let (mut rig, leader) = Rig::standalone();
    rig.announce(leader, "a:1");
    rig.pass(secs(14));
    let lives: Vec<_> =
        rig.peers[1..].array_windows().map(|[peer, next]| next.since.saturating_since(peer.since)).collect();
    assert_eq!(lives, [[millis(500); 4], [secs(1); 4], [secs(2); 4]].concat());
}

#[test]
fn a_follower_that_is_connecting_to_the_leader_is_not_stalled() {
    let (mut rig, leader) = Rig::standalone();
    let follower = rig.peers[1].id;
    rig.announce(leader, "a:1");
    rig.meet_follower(follower);
    rig.pass(millis(9999));
    assert_eq!(rig.peer(follower).failure, None);
    rig.pass(millis(1));
    assert_eq!(rig.peer(follower).failure, Some(Failure::HandshakeTimeout));
}

#[test]
fn a_base_client_is_not_forwarded_but_replaces_stalled_handshakes() {
    let mut rig = Rig::new(&["balancer:1"]);
    let (follower, stalled) = (rig.peers[0].id, rig.peers[1].id);
    assert!(!rig.meet_follower(follower));
    rig.data(follower, b"La:1\n");
    rig.pass(millis(500));
    assert_eq!(rig.peer(stalled).failure, Some(Failure::Stalled));
}
