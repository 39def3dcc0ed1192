//! Definite results of the HTTP API across partitions and leader changes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use ticketing_testkit::port::Port;

use crate::cluster::{Cluster, IDS, current, others, signal, wait_until};

fn request_id(number: usize) -> String {
    format!("7d444840-9dc0-41d1-b245-{number:012}")
}

struct Gateways([Port; 3]);

impl Gateways {
    fn start() -> (Cluster, Self) {
        let (mut cluster, ports) = (Cluster::new(""), IDS.map(|_| Port::reserve()));
        for (id, port) in IDS.into_iter().zip(&ports) {
            cluster.start_with(id, &current(), &["--listen-http", &port.address().to_string()]);
        }
        cluster.wait_until_healthy();
        (cluster, Self(ports))
    }

    /// Sends a request to node `id`, and returns a function that reads the response.
    fn send(&self, id: usize, operation: &str, body: &Value) -> impl FnOnce() -> Value + use<> {
        let (mut stream, body) = (TcpStream::connect(self.0[id - 1].address()).unwrap(), body.to_string());
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
        stream
            .write_all(format!("POST /v1/{operation} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())
            .unwrap();
        move || {
            let mut response = String::new();
            stream.read_to_string(&mut response).expect("a response");
            serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
        }
    }

    /// Repeats a request until its result is definite.
    fn call(&self, id: usize, operation: &str, body: &Value) -> Value {
        let mut reply = Value::Null;
        wait_until("the result is definite", || {
            reply = self.send(id, operation, body)();
            reply["definite"] != false
        });
        reply
    }

    /// Acquires a free key, and returns the body that releases it.
    fn take(&self, id: usize, key: &str, number: usize) -> Value {
        let held =
            self.call(id, "acquire", &json!({"key": key, "lease": 250, "request_id": request_id(number)}));
        assert!(held["token"].is_u64(), "{held}");
        json!({"key": key, "token": held["token"]})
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
    signal(cluster.process(deposed), Signal::SIGCONT);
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
