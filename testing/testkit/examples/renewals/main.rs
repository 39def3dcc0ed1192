//! Keeps many holds renewed on a local three-node cluster, through snapshots and the kill of the leader. Prints
//! memory, renewal margins and pauses as JSON. Linux only.
//!
//! ```console
//! $ cargo run --release -p ticketing-testkit -F tools --example renewals -- target/release/ticketing
//! ```
//!
//! A hold counts as kept only if its ticket stayed valid and the cluster confirms its release at the end.
//! The program fails if any hold was not kept. The nodes store their logs under `TMPDIR`.

mod probe;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use clap::{Parser, value_parser};
use serde_json::json;
use ticketing_testkit::cluster::Cluster;
use ticketing_tokio::{AcquireOptions, Client, ClientBuilder, LockOptions, Released, Ticket};
use tokio::task::JoinSet;
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Concurrent acquires or releases during setup and verification.
const WINDOW: usize = 1000;
/// The number of tickets whose remaining lease is sampled. Reading all of them would delay their renewals.
const SAMPLED: usize = 10_000;
/// The sample consists of runs of this many consecutive tickets.
const SAMPLE_RUN: usize = 10;
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// The longest wait for every node to take a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Parser)]
struct Args {
    /// Path of the `ticketing` binary
    binary: PathBuf,
    /// Number of holds
    #[arg(long, default_value_t = 100_000)]
    holds: usize,
    /// Seconds between renewals; the lease is three times as long
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=83))]
    interval: u64,
    /// Minimum time before the leader is killed; the kill also waits for a snapshot on every node
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Number of clients that share the holds
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    let max_keys = (2 * args.holds + WINDOW).to_string();
    let mut cluster = Cluster::start(&args.binary, &["--max-keys", &max_keys])?;
    let connect = |_| Ok(ClientBuilder::new().addresses(cluster.addresses()).build()?);
    let clients = (0..args.clients).map(connect).collect::<Result<Vec<_>>>()?;
    let renewals = || clients.iter().map(|client| client.stats().renewals).sum::<u64>();
    let lease = Duration::from_secs(3 * args.interval);
    let began = Instant::now();
    let report_step = |step: &str| eprintln!("{step} after {:.0?}", began.elapsed());
    let tickets = acquire_all(&clients, args.holds, lease).await?;
    report_step("acquired the holds");

    let grants = probe::start(ClientBuilder::new().addresses(cluster.addresses()));
    let (start, since, before, mut margin) = (Instant::now(), SystemTime::now(), renewals(), lease);
    while start.elapsed().as_secs() < args.seconds || !have_snapshots(&cluster, since) {
        if start.elapsed() > SNAPSHOT_TIMEOUT {
            return Err("no snapshot became due; use more holds or a shorter interval".into());
        }
        margin = margin.min(sample_margin(&tickets).await);
    }
    let rate = (renewals() - before) as f64 / start.elapsed().as_secs_f64();
    let leader = find_leader(&cluster).await?;
    // A pause that follows the last snapshot must end before it can be counted.
    sleep(SETTLING_TIME).await;
    let pause = grants.try_iter().map(|grant| grant.granted - grant.requested).max();
    let follower = cluster.process(leader % 3 + 1).0.id();
    let memory = (megabytes(cluster.process(leader).0.id())?, megabytes(follower)?);
    let disk = directory_len(&cluster.path(&leader.to_string()))?;

    let (killed, mut failover_margin) = (Instant::now(), lease);
    cluster.process(leader).0.kill()?;
    report_step("killed the leader");
    while killed.elapsed() < lease / 2 {
        failover_margin = failover_margin.min(sample_margin(&tickets).await);
    }
    let next_grant = grants.try_iter().find(|grant| grant.requested >= killed).map(|it| it.granted - killed);
    let lost = release_all(tickets).await;
    report_step("released the holds");

    let report = json!({
        "rate": rate,
        "leader_mb": memory.0,
        "follower_mb": memory.1,
        "disk_mb": disk as f64 / 1e6,
        "margin_s": margin.as_secs_f64(),
        "pause_ms": pause.ok_or("the probe got no grant")?.as_secs_f64() * 1e3,
        "failover_ms": next_grant.ok_or("the probe got no grant after the kill")?.as_secs_f64() * 1e3,
        "failover_margin_s": failover_margin.as_secs_f64(),
        "lost": lost,
    });
    println!("{report}");
    if lost == 0 { Ok(()) } else { Err("some holds were lost".into()) }
}

async fn acquire_all(clients: &[Client], holds: usize, lease: Duration) -> Result<Vec<Ticket>> {
    let options = LockOptions::renewing().wait(Duration::from_secs(60)).lease(lease);
    let mut tickets = Vec::with_capacity(holds);
    while tickets.len() < holds {
        let batch: Vec<_> = (tickets.len()..holds)
            .take(WINDOW)
            .map(|n| clients[n % clients.len()].acquire_with(&[format!("hold-{n:011}")], &options))
            .collect();
        for acquiring in batch {
            tickets.push(acquiring.await?);
        }
    }
    Ok(tickets)
}

/// Waits briefly, and returns the shortest remaining lease in an evenly spaced sample of the tickets.
async fn sample_margin(tickets: &[Ticket]) -> Duration {
    sleep(Duration::from_millis(250)).await;
    // Neighboring tickets belong to different clients.
    let sample = tickets.chunks(SAMPLE_RUN).step_by((tickets.len() / SAMPLED).max(1)).flatten();
    sample.map(Ticket::remaining).min().unwrap_or_default()
}

/// Returns whether every node has completed a snapshot after `since`.
fn have_snapshots(cluster: &Cluster, since: SystemTime) -> bool {
    (1..=3).all(|node| {
        let snapshot = cluster.path(&format!("{node}/snapshot"));
        fs::metadata(snapshot).and_then(|file| file.modified()).is_ok_and(|at| at > since)
    })
}

/// Returns the id of the node that grants a lock over the base protocol, which followers do not forward.
async fn find_leader(cluster: &Cluster) -> Result<usize> {
    let mut attempts = JoinSet::new();
    for (node, address) in (1..).zip(cluster.addresses()) {
        let client = ClientBuilder::new().address(address).base_protocol(true).build()?;
        let acquiring = client.acquire("leader", AcquireOptions::new(Duration::ZERO));
        attempts.spawn(async move { acquiring.await.map(|_| node) });
    }
    Ok(attempts.join_next().await.ok_or("the cluster has no nodes")???)
}

/// Returns the peak resident memory of a process.
fn megabytes(process: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_circumfix("VmHWM:", "kB"));
    Ok(kib.ok_or("a node has exited")?.trim().parse::<f64>()? * 1024.0 / 1e6)
}

/// Returns the total size of the files under `path`.
fn directory_len(path: &Path) -> Result<u64> {
    let len = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_len(&entry.path()),
        // The node may have deleted the file.
        metadata => Ok(metadata.map_or(0, |metadata| metadata.len())),
    };
    fs::read_dir(path)?.map(|entry| len(entry?)).sum()
}

/// Releases every hold, and returns how many were not confirmed as still held.
async fn release_all(mut tickets: Vec<Ticket>) -> usize {
    let mut lost = 0;
    while !tickets.is_empty() {
        let batch = tickets.drain(tickets.len().saturating_sub(WINDOW)..);
        let batch: Vec<_> = batch.map(|ticket| (ticket.loss(), ticket.release())).collect();
        for (loss, releasing) in batch {
            lost += usize::from(releasing.await != Ok(Released::Released) || loss.is_some());
        }
    }
    lost
}
