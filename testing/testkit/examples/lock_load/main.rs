//! One closed-loop load generator for Ticketing's tokio client and HTTP API, etcd's lock service and the `redis` crate.
//!
//! Prints the operations per second as JSON. A load of acquires and releases adds the acquire latency in milliseconds.

mod calls;
mod etcd;
mod gateway;
mod redis;

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use ticketing_tokio::{AcquireOptions, Client, ClientBuilder, LockOptions, Released, Ticket};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Service {
    Ticketing,
    /// Ticketing with the base protocol
    Base,
    /// Ticketing's HTTP API
    TicketingHttp,
    /// Ticketing's `with_lock`
    Scoped,
    /// Ticketing's `once`
    Job,
    /// Ticketing's `with_lock` on a semaphore
    Semaphore,
    /// Ticketing, with a watch that reads each acquire and release
    Watch,
    Etcd,
    /// etcd's HTTP gateway
    EtcdHttp,
    Redis,
}

#[derive(Parser)]
struct Arguments {
    service: Service,
    /// Address of the server or the cluster's leader; over HTTP, of every node, separated by commas
    address: String,
    /// Concurrent operations
    tasks: NonZeroUsize,
    /// Keys that the tasks share
    keys: NonZeroUsize,
    /// Duration of the load
    seconds: f64,
}

/// One task's handle to a lock service.
trait Locker: Send + 'static {
    type Guard: Send;

    fn lock(&mut self, key: &str) -> impl Future<Output = Result<Self::Guard>> + Send;

    fn unlock(&mut self, key: &str, guard: Self::Guard) -> impl Future<Output = Result<()>> + Send;
}

impl Locker for Client {
    type Guard = Ticket;

    async fn lock(&mut self, key: &str) -> Result<Ticket> {
        Ok(self.acquire(key, AcquireOptions::new(Duration::ZERO).wait(Duration::from_secs(20))).await?)
    }

    async fn unlock(&mut self, _: &str, ticket: Ticket) -> Result<()> {
        match ticket.release().await? {
            Released::NotHeld => Err("a lock was lost".into()),
            _ => Ok(()),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let tasks = arguments.tasks.get();
    let address = &arguments.address;
    match arguments.service {
        Service::Ticketing | Service::Base => {
            measure(vec![connect(&arguments).await?; tasks], &arguments).await
        }
        Service::TicketingHttp | Service::EtcdHttp => {
            let is_etcd = arguments.service == Service::EtcdHttp;
            measure(gateway::sessions(address, tasks, is_etcd).await?, &arguments).await
        }
        Service::Scoped => {
            calls::scoped(connect(&arguments).await?, LockOptions::renewing(), &arguments).await
        }
        Service::Job => calls::job(connect(&arguments).await?, &arguments).await,
        Service::Semaphore => {
            calls::scoped(connect(&arguments).await?, LockOptions::renewing().limit(5), &arguments).await
        }
        Service::Watch => calls::watch(connect(&arguments).await?, &arguments).await,
        Service::Etcd => measure(etcd::sessions(address, tasks).await?, &arguments).await,
        Service::Redis => measure(redis::sessions(address, tasks).await?, &arguments).await,
    }
}

async fn connect(arguments: &Arguments) -> Result<Client> {
    let builder = ClientBuilder::new().address(&*arguments.address);
    let client = builder.base_protocol(arguments.service == Service::Base).build()?;
    tokio::time::timeout(Duration::from_secs(10), client.wait_ready()).await??;
    Ok(client)
}

async fn measure(lockers: Vec<impl Locker>, arguments: &Arguments) -> Result<()> {
    let start = Instant::now();
    let end = start + Duration::try_from_secs_f64(arguments.seconds)?;
    let mut tasks = JoinSet::new();
    for (index, mut locker) in lockers.into_iter().enumerate() {
        let key = format!("{:08x}{:08x}", std::process::id(), index % arguments.keys);
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            while let Some(requested) = Some(Instant::now()).filter(|&now| now < end) {
                let guard = locker.lock(&key).await?;
                latencies.push(requested.elapsed());
                locker.unlock(&key, guard).await?;
            }
            Ok(latencies)
        });
    }
    let results = tasks.join_all().await;
    let elapsed = start.elapsed().as_secs_f64();
    let mut latencies = results.into_iter().collect::<Result<Vec<_>>>()?.concat();
    latencies.sort_unstable();
    let percentile = |percent| {
        let latency: Option<&Duration> = latencies.get(latencies.len() * percent / 100);
        latency.map(|latency| latency.as_secs_f64() * 1e3).ok_or("no operation completed")
    };
    let rate = latencies.len() as f64 / elapsed;
    println!("{}", serde_json::json!({ "rate": rate, "p50": percentile(50_usize)?, "p99": percentile(99)? }));
    Ok(())
}
