//! The published clients find the leader of a three-node cluster and keep their locks across failovers.

use std::fs;
use std::time::{Duration, Instant};

use sha2::{Digest as _, Sha256};
use ticketing_interop::{SECRET, TEST_TIMEOUT};
use ticketing_testkit::cluster::{Cluster, IDS, wait_until};
use ticketing_testkit::port::Port;
use ticketing_testkit::programs::Program;

/// Longer than the whole test.
const LEASE: Duration = Duration::from_secs(250);
/// The lease of short-lived locks. If a killed node's grant is never delivered, the key is free again after
/// this time.
const SHORT: Duration = Duration::from_secs(20);
const BUDGET: Duration = Duration::from_secs(1);
/// The wait of each attempt. Attempts fail while there is no leader.
const WAIT: Duration = Duration::from_secs(5);

/// Starts a node with these V3 and T2 addresses.
fn start(cluster: &mut Cluster, id: usize, v3: &str, t2: &str) {
    let mut command = cluster.serve(id, Program::Ticketing.path());
    command.args(["--secret-file", "secret", "--listen-v3", v3, "--listen-t2", t2]);
    cluster.spawn(id, command);
    wait_until("the node runs", || !cluster.status(id).is_null());
}

/// Retries `ask` until it succeeds.
async fn persist<T, E: std::fmt::Debug>(mut ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(error) => assert!(start.elapsed() < 2 * TEST_TIMEOUT, "{error:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_the_loss_of_each_node() {
    let mut cluster = Cluster::new(Program::Ticketing.path(), tempfile::tempdir().unwrap());
    let ports = [(); 2].map(|()| IDS.map(|_| Port::reserve()));
    let [v3_at, t2_at] =
        ports.each_ref().map(|ports| ports.each_ref().map(|port| port.address().to_string()));
    // The long election timeout prevents spurious elections on a busy machine, which could make a release
    // indeterminate.
    cluster.configure(3, "election-timeout = 20");
    let mut file = fs::read_to_string(cluster.path("cluster.toml")).unwrap();
    for (id, t2) in IDS.iter().zip(&t2_at) {
        file = file.replace(&format!("id = {id}\n"), &format!("id = {id}\nclient-t2 = \"{t2}\"\n"));
    }
    fs::write(cluster.path("cluster.toml"), file).unwrap();
    fs::write(cluster.path("secret"), SECRET).unwrap();
    cluster.require_admin_token();
    for id in IDS {
        start(&mut cluster, id, &v3_at[id - 1], &t2_at[id - 1]);
    }
    let named = format!("ticketing cluster tests\n{}\n", cluster.addresses().join("\n"));
    let identity_fingerprint = Sha256::digest(named).into();
    let v3 = published_0_4::TicketBroker::builder().addrs(v3_at.clone()).token(SECRET);
    let v3 = v3.mode(published_0_4::BrokerMode::Cluster { identity_fingerprint }).connect().unwrap();
    let t2 = published_0_3::TicketBroker::builder().addrs(t2_at.clone()).token(SECRET).connect().unwrap();

    let held = persist(async || v3.acquire("held", WAIT, LEASE, BUDGET).await).await;
    let held_over_t2 = persist(async || t2.acquire("held-over-t2", WAIT, LEASE).await).await;
    let mut last = held.token().max(held_over_t2.token());
    for id in IDS {
        cluster.process(id).0.kill().unwrap();
        cluster.exit_code(id);
        let ticket = persist(async || v3.acquire("k", WAIT, SHORT, BUDGET).await).await;
        assert!(ticket.token() > last, "{} after {last}", ticket.token());
        persist(async || v3.acquire_set(&["a", "b"], WAIT, SHORT, BUDGET).await)
            .await
            .release()
            .await
            .unwrap();
        last = ticket.token();
        ticket.release().await.unwrap();
        let ticket = persist(async || t2.acquire("k", WAIT, SHORT).await).await;
        assert!(ticket.token() > last, "{} after {last}", ticket.token());
        last = ticket.token();
        assert!(ticket.release().await.unwrap());
        // The earlier holds still exclude clients of both protocols.
        let refused = v3.acquire("held-over-t2", Duration::from_secs(1), LEASE, BUDGET).await;
        assert!(refused.is_err());
        let refused = t2.acquire("held", Duration::from_secs(1), LEASE).await;
        assert!(refused.is_err());
        start(&mut cluster, id, &v3_at[id - 1], &t2_at[id - 1]);
    }
    // The client retries after 2 s, by which time its first attempt may have released the lock.
    let begun = Instant::now();
    let is_released = held.release().await.unwrap() == published_0_4::ReleaseOutcome::Released;
    assert!(is_released || begun.elapsed() >= Duration::from_secs(2));
    assert!(held_over_t2.release().await.unwrap());
}
