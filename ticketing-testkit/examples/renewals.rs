//! Keeps many holds renewed on a local three-node cluster, and reports how many were lost.
//!
//! ```console
//! $ cargo run --release -p ticketing-testkit --example renewals -- target/release/ticketing
//! ```
//!
//! A hold counts as kept only if its ticket stayed valid and the cluster confirms its release at the end.
//! The program fails if any hold was not kept. The nodes store their logs under `TMPDIR`.

#[path = "support/local_cluster.rs"]
mod local_cluster;

use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use local_cluster::LocalCluster;
use ticketing_tokio::{LockOptions, Released, Ticket};
use tokio::time::sleep;

/// Concurrent acquires or releases during setup and verification.
const WINDOW: usize = 1000;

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
    /// How long to keep the holds once all are acquired
    #[arg(long, default_value_t = 120, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of clients that share the holds
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let max_keys = (2 * args.holds + WINDOW).to_string();
    let cluster = LocalCluster::start(&args.binary, &["--max-keys", &max_keys]).await?;
    let clients = (0..args.clients).map(|_| cluster.connect()).collect::<Result<Vec<_>, _>>()?;
    let renewals = || clients.iter().map(|client| client.stats().renewals).sum::<u64>();

    let lease = Duration::from_secs(3 * args.interval);
    let options = LockOptions::new(Duration::ZERO).wait(Duration::from_secs(60)).lease(lease).auto_renew();
    let mut tickets = Vec::new();
    while tickets.len() < args.holds {
        let batch: Vec<_> = (tickets.len()..args.holds)
            .take(WINDOW)
            .map(|n| clients[n % clients.len()].acquire_with(&[format!("hold-{n}")], &options))
            .collect();
        for acquiring in batch {
            tickets.push(acquiring.await?);
        }
    }

    let (start, before, mut margin) = (Instant::now(), renewals(), lease);
    while start.elapsed().as_secs() < args.seconds {
        sleep(Duration::from_millis(500)).await;
        margin = tickets.iter().map(Ticket::remaining).fold(margin, Duration::min);
    }
    let (renewed, seconds) = (renewals() - before, start.elapsed().as_secs_f64());
    let lost = release_all(tickets).await;

    println!("holds     {} on 3 nodes, renewed every {} s for {seconds:.0} s", args.holds, args.interval);
    println!("renewals  {renewed} ({:.0}/s)", renewed as f64 / seconds);
    println!("margin    {margin:.1?} of a {lease:?} lease (lowest remaining, sampled every 0.5 s)");
    println!("lost      {lost}");
    if lost == 0 { Ok(()) } else { Err("some holds were lost".into()) }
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
