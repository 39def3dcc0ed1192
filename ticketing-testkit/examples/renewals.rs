//! Keeps many holds renewed on a local three-node cluster, and reports how many were lost.
//!
//! ```console
//! $ cargo run --release -p ticketing-testkit --example renewals -- target/release/ticketing
//! ```
//!
//! A hold counts as kept only if its ticket stayed valid and the cluster confirms its release at the end.
//! The program fails if any hold was not kept. The nodes store their logs under `TMPDIR`.

use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use ticketing_testkit::port::Port;
use ticketing_tokio::{Client, ClientBuilder, LockOptions, Released, Ticket};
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

struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let directory = tempfile::tempdir()?;
    let ports = [(); 3].map(|()| (Port::reserve(), Port::reserve()));
    let _nodes = start_cluster(&args, directory.path(), &ports)?;
    let addresses = ports.each_ref().map(|(client, _)| client.address().to_string());
    let connect = |_| ClientBuilder::new().addresses(addresses.clone()).build();
    wait_for_extension(&connect(0)?).await?;
    let clients = (0..args.clients).map(connect).collect::<Result<Vec<_>, _>>()?;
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

fn start_cluster(args: &Args, directory: &Path, ports: &[(Port, Port)]) -> Result<Vec<Node>, Box<dyn Error>> {
    let mut file = "cluster = \"renewals\"\nsecret-file = \"secret\"\n".to_owned();
    for (id, (client, peer)) in (1..).zip(ports) {
        writeln!(
            file,
            "[[node]]\nid = {id}\nclient = \"{}\"\npeer = \"{}\"",
            client.address(),
            peer.address()
        )?;
    }
    fs::write(directory.join("cluster.toml"), file)?;
    fs::write(directory.join("secret"), format!("{:032x}", fastrand::u128(..)))?;
    let binary = args.binary.canonicalize().map_err(|error| format!("{}: {error}", args.binary.display()))?;
    let max_keys = (2 * args.holds + WINDOW).to_string();
    let start = |id: usize| {
        let id = id.to_string();
        let mut command = Command::new(&binary);
        command.args(["serve", "--cluster", "cluster.toml", "--node", &id, "--state-dir", &id]);
        command.args(["--max-keys", &max_keys, "--log-level", "error"]);
        Ok(Node(command.env_clear().current_dir(directory).stdout(Stdio::null()).spawn()?))
    };
    (1..=ports.len()).map(start).collect()
}

/// Waits until the cluster has elected a leader that offers the extension.
async fn wait_for_extension(client: &Client) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let options = LockOptions::new(Duration::ZERO).renewable();
    while let Err(error) = client.acquire_with(&["ready"], &options).await {
        if start.elapsed() > Duration::from_secs(60) {
            return Err(format!("the cluster did not start: {error}").into());
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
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
