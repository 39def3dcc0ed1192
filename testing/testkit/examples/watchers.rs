//! Measures how long many watchers of one key take to learn of a change, on a local three-node cluster.
//!
//! ```console
//! $ cargo run --release -p ticketing-testkit -F tools --example watchers -- target/release/ticketing
//! ```

use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use ticketing_testkit::cluster::Cluster;
use ticketing_tokio::{ClientBuilder, LockOptions};
use tokio::sync::mpsc;
use tokio::time::sleep;

const KEY: &str = "leader";

#[derive(Parser)]
struct Args {
    /// Path of the `ticketing` binary
    binary: PathBuf,
    /// Number of watchers
    #[arg(long, default_value_t = 10_000)]
    watchers: usize,
    /// Number of clients that share the watchers
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Number of changes
    #[arg(long, default_value_t = 9, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let cluster = Cluster::start(&args.binary, &[])?;
    let connect = || ClientBuilder::new().addresses(cluster.addresses()).build();
    let clients = (0..args.clients).map(|_| connect()).collect::<Result<Vec<_>, _>>()?;
    let (report, mut reports) = mpsc::unbounded_channel();
    for client in clients.iter().cycle().take(args.watchers) {
        let (mut watch, report) = (client.watch(KEY), report.clone());
        tokio::spawn(async move {
            while let Some(state) = watch.next().await
                && report.send(state.map(|state| state.holder_count)).is_ok()
            {}
        });
    }
    let mut all_learn = async |holders: usize| -> Result<(), Box<dyn Error>> {
        for _ in 0..args.watchers {
            if usize::from(reports.recv().await.ok_or("a watcher stopped")??) != holders {
                return Err("a watcher reported a wrong state".into());
            }
        }
        Ok(())
    };
    all_learn(0).await?;

    let holder = connect()?;
    let options = LockOptions::new(Duration::ZERO).lease(Duration::from_secs(60)).label("10.0.0.1:8080");
    let (mut ticket, mut times) = (None, Vec::new());
    for _ in 0..args.rounds {
        // Let every watcher send its next query.
        sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        if ticket.take().is_none() {
            ticket = Some(holder.acquire_with(&[KEY], &options).await?);
        }
        all_learn(ticket.iter().len()).await?;
        times.push(start.elapsed());
    }
    times.sort();
    let [least, median, most] = [0, times.len() / 2, times.len() - 1].map(|at| times[at].as_millis());
    println!("{} watchers in {} clients, 3 nodes, {} changes", args.watchers, args.clients, args.rounds);
    println!("from the request to the last watcher: {median} ({least}–{most}) ms");
    Ok(())
}
