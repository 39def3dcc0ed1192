//! Clients that only know the address of HAProxy, with the configuration from `docs/deploying.md`.

use std::fs;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use ticketing_proto::wire::extended::{Features, offered};
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::peer::Peer;
use ticketing_testkit::port::Port;
use ticketing_testkit::process::Process;
use ticketing_tokio::{ClientBuilder, LockOptions};
use tokio::runtime::Runtime;

use crate::cluster::{Cluster, IDS, current, others, wait_until};
use crate::jobs::Holder;

/// The lease of every holder, including those in `balancer.py`.
const LEASE: Duration = Duration::from_secs(15);
const CLIENTS: usize = 16;

#[derive(Clone, Copy)]
enum Checks {
    Plain,
    OverTls,
    /// The balancer keeps sending connections to a frozen node.
    None,
}

struct Balancer {
    _process: Process,
    port: Port,
}

impl Balancer {
    fn start(cluster: &Cluster, algorithm: &str, checks: Checks) -> Self {
        let (_, rest) = include_str!("../../../docs/deploying.md").split_once("```haproxy\n").unwrap();
        let (mut config, port) = (rest.split_once("```").unwrap().0.to_owned(), Port::reserve());
        let mut replace = |old: &str, new: &str| {
            assert!(config.contains(old), "the documented configuration lacks {old:?}");
            config = config.replace(old, new);
        };
        replace("bind 127.0.0.1:5225", &format!("bind {}", port.address()));
        replace("leastconn", algorithm);
        for id in IDS {
            let (client, admin) = (cluster.node(id).client.address(), cluster.node(id).admin.address());
            replace(&format!("10.0.0.{id}:5225 port 5226"), &format!("{client} port {}", admin.port()));
        }
        match checks {
            Checks::OverTls => replace("/etc/ticketing/", ""),
            Checks::Plain => replace(" check-ssl ca-file /etc/ticketing/ca.pem", ""),
            Checks::None => {
                replace("check inter 1s fall 2 rise 1 check-ssl ca-file /etc/ticketing/ca.pem", "no-check");
            }
        }
        fs::write(cluster.path("haproxy.cfg"), config).unwrap();
        let mut command = Command::new("/usr/sbin/haproxy");
        command.args(["-db", "-f", "haproxy.cfg"]).current_dir(cluster.path(""));
        let process = Process::start(command);
        wait_until("HAProxy listens", || TcpStream::connect(port.address()).is_ok());
        Self { _process: process, port }
    }

    fn reaches_follower(&self) -> bool {
        offered(&Peer::connect(self.port.address()).challenge()).contains(Features::FORWARDED)
    }
}

/// Rust and Python clients that renew their locks, and one waiter of each kind.
struct Jobs {
    holders: Vec<Holder>,
    waiter: Process,
    python: Process,
}

impl Jobs {
    fn start(cluster: &Cluster, balancer: &Balancer) -> Self {
        let address = balancer.port.address();
        let options = format!("--server {address}");
        let hold = |number| {
            Holder::start(cluster, &format!("{options} --lease {} jobs/rust-{number}", LEASE.as_secs()))
        };
        let holders = (0..CLIENTS).map(hold).collect();
        let waiter = Process::start(cluster.client(&format!("run {options} --wait 200 jobs/rust-0 -- true")));
        let mut python = Command::new("python3");
        python.envs(cluster.client_env.clone());
        python.current_dir(env!("CARGO_MANIFEST_DIR")).env("PYTHONPATH", "../ticketing-python/src");
        python.args(["-B", "tests/cluster_faults/balancer.py", &CLIENTS.to_string()]);
        python.env("TICKETING_SERVERS", address.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut python = Process::start(python);
        assert_eq!(python.lines().next().expect("the Python clients failed").unwrap(), "holding");
        for key in ["jobs/rust-0", "jobs/python-0"] {
            wait_until("the waiter is queued", || cluster.lock(key)["waiters"] == 1);
        }
        Self { holders, waiter, python }
    }

    /// Asserts that no lock was lost, and that the releases reach the waiters.
    fn finish(mut self) {
        self.holders.into_iter().for_each(Holder::finish);
        assert!(self.waiter.0.wait().unwrap().success());
        assert!(self.python.0.wait().unwrap().success());
    }
}

fn transfer(cluster: &Cluster, to: usize) {
    wait_until("leadership is transferred", || {
        cluster.admin(to, &format!("cluster transfer --yes {to}"));
        cluster.leader() == to
    });
    cluster.wait_until_healthy();
}

/// Freezes the leader, and returns once a lease that was not renewed has expired.
fn freeze_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.process(leader).stop();
    cluster.leader_among(&others(leader));
    sleep(LEASE);
}

fn jobs_survive_a_frozen_leader(algorithm: &str) {
    let mut cluster = Cluster::running("");
    let balancer = Balancer::start(&cluster, algorithm, Checks::None);
    let jobs = Jobs::start(&cluster, &balancer);
    freeze_leader(&mut cluster);
    jobs.finish();
}

#[test]
#[ignore = "needs HAProxy: .ci/full faults"]
fn jobs_survive_a_frozen_leader_behind_least_connections_without_health_checks() {
    jobs_survive_a_frozen_leader("leastconn");
}

#[test]
#[ignore = "needs HAProxy: .ci/full faults"]
fn jobs_survive_a_frozen_leader_behind_round_robin_without_health_checks() {
    jobs_survive_a_frozen_leader("roundrobin");
}

#[test]
#[ignore = "needs HAProxy: .ci/full faults"]
fn jobs_that_stick_to_one_node_survive_its_promotion_and_freeze() {
    let mut cluster = Cluster::running("");
    let balancer = Balancer::start(&cluster, "source", Checks::Plain);
    let lead_until = |cluster: &Cluster, is_follower| {
        wait_until("the balancer's node has the role", || {
            let has_role = balancer.reaches_follower() == is_follower;
            if !has_role {
                transfer(cluster, others(cluster.leader())[0]);
            }
            has_role
        });
    };
    lead_until(&cluster, true);
    let ping =
        cluster.client(&format!("ping --forward --server {}", balancer.port.address())).output().unwrap();
    assert!(ping.status.success(), "{ping:?}");
    let jobs = Jobs::start(&cluster, &balancer);
    lead_until(&cluster, false);
    freeze_leader(&mut cluster);
    jobs.finish();
}

#[test]
#[ignore = "needs HAProxy: .ci/full faults"]
fn tls_and_scoped_credentials_apply_through_a_follower() {
    let mut cluster = Cluster::new("");
    let authority = Authority::new("tests");
    let (identity, secret) = (authority.identity(&["127.0.0.1"]), "the-secret-of-the-jobs");
    for (name, text) in [
        ("ca.pem", authority.pem()),
        ("cert.pem", identity.certificate),
        ("key.pem", identity.key),
        ("credentials", format!("jobs {secret} jobs/")),
        ("right", secret.to_owned()),
        ("wrong", "some-other-long-secret".to_owned()),
    ] {
        fs::write(cluster.path(name), text).unwrap();
    }
    let options = ["--tls-cert", "cert.pem", "--tls-key", "key.pem", "--credentials-file", "credentials"];
    cluster.require_admin_token();
    IDS.into_iter().for_each(|id| cluster.start_with(id, &current(), &options));
    cluster.client_env =
        vec![("TICKETING_TLS_CA", cluster.path("ca.pem")), ("TICKETING_SECRET_FILE", cluster.path("right"))];
    cluster.wait_until_healthy();
    let follower = cluster.node(others(cluster.leader())[0]).client.address();
    for (secret, key, code) in [("right", "jobs/k", 0), ("right", "other", 77), ("wrong", "jobs/k", 77)] {
        let mut run = cluster.client(&format!("run --server {follower} --wait 30 {key} -- true"));
        let output = run.env("TICKETING_SECRET_FILE", cluster.path(secret)).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
    wait_until("the leader logs the forbidden request", || {
        let logs = IDS.map(|id| cluster.log(id)).concat();
        logs.lines().any(|line| line.contains("outside the credential's prefixes") && line.contains("jobs"))
    });
    let balancer = Balancer::start(&cluster, "leastconn", Checks::OverTls);
    let jobs = Jobs::start(&cluster, &balancer);
    freeze_leader(&mut cluster);
    jobs.finish();
}

#[test]
#[ignore = "needs HAProxy and 10,000 descriptors: .ci/full faults"]
fn a_thousand_clients_keep_their_locks_when_the_leader_freezes() {
    let (mut cluster, runtime) = (Cluster::running(""), Runtime::new().unwrap());
    let balancer = Balancer::start(&cluster, "leastconn", Checks::Plain);
    let options = LockOptions::new(Duration::ZERO).wait(Duration::from_secs(60)).lease(LEASE).auto_renew();
    let acquire = |number| {
        let (address, options) = (balancer.port.address().to_string(), options.clone());
        runtime.spawn(async move {
            let client = ClientBuilder::new().address(address).build().unwrap();
            client.acquire_with(&[format!("key-{number}")], &options).await.unwrap()
        })
    };
    let tasks: Vec<_> = (0..1000).map(acquire).collect();
    let tickets: Vec<_> = tasks.into_iter().map(|task| runtime.block_on(task).unwrap()).collect();
    freeze_leader(&mut cluster);
    assert_eq!(tickets.iter().filter(|ticket| ticket.remaining().is_zero()).count(), 0);
}
