//! The HTTP API across partitions and leader changes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::cluster::{Cluster, IDS, current, others, wait_until};
use crate::gateways::{Gateways, credentials, request_id};

#[test]
#[ignore = "outlasts a lease on slow links: .ci/full faults"]
fn the_holders_of_all_credentials_survive_a_leadership_transfer_on_slow_links() {
    let mut cluster = Cluster::new("election-timeout = 3");
    let credentials = credentials(&mut cluster, 256);
    let gateways = Gateways::start_in(&mut cluster, &current(), &[credentials]);
    let leader = cluster.leader();
    let [follower, successor] = others(leader);
    // Neither gateway is on the next leader.
    let holders = gateways.hold(&[leader, follower], 256, 20);
    cluster.set_round_trip(200);
    // Until the leader has measured the new round trip, its health check of the successor can time out.
    wait_until("leadership is transferred", || {
        let transfer = cluster.admin(leader, &format!("cluster transfer --yes {successor}"));
        let is_unanswered = String::from_utf8_lossy(&transfer.stderr).contains("does not answer");
        assert!(transfer.status.success() || is_unanswered, "{transfer:?}");
        transfer.status.success()
    });
    sleep(Duration::from_secs(25));
    holders.finish();
    for log in IDS.map(|id| cluster.log(id)) {
        assert!(!log.contains("too many unauthenticated") && !log.contains("firewall"));
    }
}

#[test]
#[ignore = "partitions a cluster: .ci/full faults"]
fn a_cancelled_acquire_is_not_granted_when_its_node_reaches_a_new_leader() {
    let (cluster, gateways) = Gateways::start();
    let leader = cluster.leader();
    let [cut_off, successor] = others(leader);
    let hold = gateways.take(leader, "k", 1);
    let acquire = json!({"key": "k", "wait": 600, "lease": 200, "request_id": request_id(2)});
    let waiting = gateways.send(cut_off, "acquire", &acquire);
    wait_until("the request is queued", || cluster.lock("k")["waiters"] == 1);

    cluster.isolate(Some(cut_off));
    let cancelled = gateways.call(successor, "cancel", &json!({"request_id": request_id(2)}));
    assert!(cancelled["cancelled"].is_string(), "{cancelled}");
    gateways.call(successor, "release", &hold);
    wait_until("leadership is transferred", || {
        cluster.admin(successor, &format!("cluster transfer --yes {successor}"));
        cluster.leader_among(&[leader, successor]) == successor
    });
    cluster.isolate(None);

    let reply = waiting();
    assert!(reply["code"] == "request_finished" || reply["code"] == "unavailable", "{reply}");
    assert_eq!(gateways.call(cut_off, "acquire", &acquire)["code"], "request_finished");
    assert_eq!(cluster.lock("k"), Value::Null);
}

#[test]
#[ignore = "partitions a cluster: .ci/full faults"]
fn a_deposed_leader_does_not_deny_a_request_that_holds_the_lock() {
    let (mut cluster, gateways) = Gateways::start();
    let deposed = cluster.leader();
    let hold = gateways.take(deposed, "k", 1);
    cluster.process(deposed).stop();
    cluster.isolate(Some(deposed));
    let successor = cluster.leader_among(&others(deposed));
    gateways.call(successor, "release", &hold);
    let hold = gateways.take(successor, "k", 2);

    let acquire = json!({"key": "k", "request_id": request_id(2)});
    let copies: Vec<_> = (0..8).map(|_| gateways.send(deposed, "acquire", &acquire)).collect();
    cluster.process(deposed).signal(Signal::SIGCONT);
    for receive in copies {
        let reply = receive();
        assert_eq!(reply["definite"], false, "{reply}");
    }
    cluster.isolate(None);
    assert_eq!(gateways.call(deposed, "acquire", &acquire)["token"], hold["token"]);
}

#[test]
#[ignore = "partitions a cluster: .ci/full faults"]
fn a_follower_without_peers_fails_acquires_long_before_their_wait_ends() {
    let (cluster, gateways) = Gateways::start();
    let [follower, _] = others(cluster.leader());
    gateways.take(follower, "held", 1);
    let queued = gateways.send(follower, "acquire", &json!({"key": "held", "wait": 600}));
    wait_until("the request is queued", || cluster.lock("held")["waiters"] == 1);
    cluster.isolate(Some(follower));
    let fresh = gateways.send(follower, "acquire", &json!({"key": "free", "wait": 600}));
    for reply in [queued(), fresh()] {
        assert!(reply["code"] == "unavailable" && reply["definite"] == false, "{reply}");
    }
}

#[test]
#[ignore = "kills a node: .ci/full faults"]
fn an_uncollected_grant_ends_long_before_its_lease_if_its_node_or_the_leader_dies() {
    for kills_leader in [false, true] {
        let (mut cluster, gateways) = Gateways::start();
        let leader = cluster.leader();
        let [gateway, survivor] = others(leader);
        let hold = gateways.take(leader, "k", 1);
        let poll = json!({"key": "k", "wait": 600, "poll": 300, "lease": 250, "request_id": request_id(2)});
        let waiting = gateways.send(gateway, "acquire", &poll);
        wait_until("the request is queued", || cluster.lock("k")["waiters"] == 1);
        sleep(Duration::from_secs(3));
        gateways.call(leader, "release", &hold);
        assert_eq!(waiting()["code"], "still_waiting");
        cluster.stop(if kills_leader { leader } else { gateway }, Signal::SIGKILL);
        let next =
            gateways.call(survivor, "acquire", &json!({"key": "k", "wait": 40, "request_id": request_id(3)}));
        assert!(next["token"].is_u64(), "{next}");
    }
}

#[test]
#[ignore = "kills a node: .ci/full faults"]
fn a_wait_at_an_earlier_leader_does_not_use_up_the_lease() {
    let (mut cluster, gateways) = Gateways::start();
    let leader = cluster.leader();
    let [gateway, survivor] = others(leader);
    let hold = gateways.take(leader, "k", 1);
    let sent = Instant::now();
    let waiting = gateways.send(gateway, "acquire", &json!({"key": "k", "wait": 600, "lease": 10}));
    sleep(Duration::from_secs(15));
    cluster.stop(leader, Signal::SIGKILL);
    cluster.leader_among(&others(leader));
    gateways.call(survivor, "release", &hold);
    let held = waiting();
    let waited = held["waited"].as_f64().unwrap_or_default();
    assert!((10.0..sent.elapsed().as_secs_f64()).contains(&waited), "{held}");
}
