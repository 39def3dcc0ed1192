//! Compares the HTTP API with etcd's HTTP lock API on three local nodes, and measures the memory of waiting
//! requests. Linux only: `cargo bench -p ticketing-cli --bench http -- --help`.

mod client;
mod cluster;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::client::{Connection, Locker, Result, System};
use self::cluster::Cluster;

#[derive(Parser)]
struct Args {
    /// Path to the ticketing binary
    #[arg(long, default_value = env!("CARGO_BIN_EXE_ticketing"))]
    ticketing: PathBuf,
    /// Path to the etcd binary
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// Parent directory for both clusters' data
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// Throughput rounds; 0 skips the comparison
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds per system and round
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Connections, each with its own key, spread over the nodes
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Waiting requests; 0 skips the memory measurement
    #[arg(long, default_value_t = 5000)]
    waiters: u64,
    /// Passed by `cargo bench`
    #[arg(long = "bench", hide = true)]
    _bench: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    if args.rounds > 0 {
        compare(&args).await?;
    }
    if args.waiters > 0 {
        timeout(Duration::from_secs(200), measure_memory(&args)).await??;
    }
    Ok(())
}

async fn compare(args: &Args) -> Result<()> {
    let clusters = [
        Cluster::start(System::Ticketing, &args.ticketing, &args.dir).await?,
        Cluster::start(System::Etcd, &args.etcd, &args.dir).await?,
    ];
    let version = Connection::open(clusters[1].http[0]).await?.get("/version").await?;
    for cluster in &clusters {
        throughput(cluster, args.connections, 1).await?;
    }
    let mut rates = [Vec::new(), Vec::new()];
    for round in 0..args.rounds {
        for side in [round % 2, 1 - round % 2] {
            rates[side].push(throughput(&clusters[side], args.connections, args.seconds).await?);
        }
    }
    let [ours, theirs] = rates;
    let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect();
    let Args { connections, rounds, seconds, .. } = args;
    println!("HTTP lock and unlock, 3 nodes, {connections} connections, {rounds} rounds of {seconds} s");
    println!("Ticketing: {} pairs/s", spread(ours, 0));
    println!("etcd {}: {} pairs/s", version["etcdserver"].as_str().unwrap_or_default(), spread(theirs, 0));
    println!("Speed-up: {}", spread(ratios, 1));
    Ok(())
}

/// Returns lock and unlock pairs per second. Any failed request fails the benchmark.
async fn throughput(cluster: &Cluster, connections: usize, seconds: u64) -> Result<f64> {
    let mut lockers = Vec::new();
    for (index, &address) in cluster.http.iter().cycle().take(connections).enumerate() {
        lockers.push(Locker::new(cluster.system, address, index).await?);
    }
    let start = Instant::now();
    let work = |mut locker: Locker| async move {
        let mut pairs = 0;
        while start.elapsed().as_secs() < seconds {
            locker.lock_and_unlock().await?;
            pairs += 1;
        }
        Ok(pairs)
    };
    let counts = lockers.into_iter().map(work).collect::<JoinSet<Result<u32>>>().join_all().await;
    Ok(f64::from(counts.into_iter().sum::<Result<u32>>()?) / start.elapsed().as_secs_f64())
}

/// Queues every request through one follower, and reports how much all three nodes grew.
async fn measure_memory(args: &Args) -> Result<()> {
    let cluster = Cluster::start(System::Ticketing, &args.ticketing, &args.dir).await?;
    let acquire = async |address| -> Result<Value> {
        let body = json!({"key": "k", "wait": 250, "lease": 250});
        Connection::open(address).await?.post("/v1/acquire", &body).await
    };
    let queued = async |node: usize| -> Result<u64> {
        let lock =
            Connection::open(cluster.nodes.node(node + 1).admin.address()).await?.get("/api/locks/k").await?;
        Ok(lock["waiters"].as_u64().ok_or("no waiter count")?)
    };
    acquire(cluster.http[0]).await?;
    // Only the leader lists locks.
    let counts = [queued(0).await, queued(1).await, queued(2).await];
    let leader = counts.iter().position(Result::is_ok).ok_or("no leader")?;
    let follower = cluster.http[(leader + 1) % 3];
    let before = cluster.resident_bytes()?;
    let mut waiting: JoinSet<_> = (0..args.waiters).map(|_| async move { acquire(follower).await }).collect();
    while queued(leader).await? < args.waiters {
        if let Some(result) = waiting.try_join_next() {
            return Err(format!("a request stopped waiting: {result:?}").into());
        }
        sleep(Duration::from_millis(100)).await;
    }
    let each = cluster.resident_bytes()?.saturating_sub(before) as f64 / args.waiters as f64 / 1000.0;
    println!("{} waiting HTTP requests: {each:.1} KB each (RSS of all nodes, without TLS)", args.waiters);
    Ok(())
}

/// Formats samples as `median (min–max)`.
fn spread(mut samples: Vec<f64>, digits: usize) -> String {
    samples.sort_by(f64::total_cmp);
    let last = samples.len() - 1;
    let median = samples[last / 2].midpoint(samples[last.div_ceil(2)]);
    format!("{median:.digits$} ({:.digits$}–{:.digits$})", samples[0], samples[last])
}
