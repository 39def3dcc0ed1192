//! Soak test: runs a server with hundreds of clients while injecting network faults.
//!
//! The clients are split evenly across the three adapters. They connect through a proxy that cuts, resets,
//! stalls, throttles and half-closes connections. External registers track each key's holder to check mutual
//! exclusion. After the faults stop, the test checks for leaked locks, waiters, file descriptors and memory.
//! It prints statistics every second and a final verdict, and exits with 0 on success or 1 on failure.
//!
//! ```sh
//! cargo run --release --package ticketing-testkit -F tools --example soak -- --server mio --seconds 600 --clients 200
//! ```
//!
//! The seed reproduces the random choices of the clients and the proxy, but not OS scheduling.

mod process;
mod register;
mod tally;
mod workload;

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use fastrand::Rng;
use tally::Tally;
use ticketing_host::server::{ServerConfig, fresh_tokens};
use ticketing_proto::limits::Limits;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::client::Client;
use ticketing_testkit::relay::{Fault, Relay};
use ticketing_testkit::server::Running;
use ticketing_tokio::tls::{ClientTls, ServerTls, system_time};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use workload::{LONGEST_LEASE, OUTCOMES, RARE_OUTCOMES, SLACK, World};

/// The number of concurrent acquires per client.
const WORKERS_PER_CLIENT: usize = 2;
/// The average number of workers per key.
const WORKERS_PER_KEY: usize = 2;
/// The minimum duration for the memory and rare-outcome checks. A shorter run does not warm up in its first
/// quarter.
const LONG_RUN_SECONDS: usize = 120;
/// The allowed memory growth, in addition to 10%.
const MEMORY_TOLERANCE_KIB: u64 = 4096;

#[derive(Parser)]
struct Options {
    /// Server adapter: `tokio`, `mio` or `async-std`.
    #[arg(long)]
    server: Adapter,
    /// Duration of fault injection, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: usize,
    /// Number of clients, each with two connections.
    #[arg(long, default_value_t = 200)]
    clients: usize,
    /// Random seed for the clients and the proxy. [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Use TLS on all connections.
    #[arg(long)]
    tls: bool,
    /// Keep using tickets this long after they expire, to verify that the test then fails.
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    overstay: u64,
}

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let options = Options::parse();
    let (server_tls, client_tls) = options.tls.then(make_tls).unzip();
    let mut config = ServerConfig::new(Secret::default(), fresh_tokens()?).in_memory();
    config.limits = limits(options.workers());
    config.tls = server_tls;
    let server =
        Running::on(options.server.default_flavour(), &[SocketAddr::from(([127, 0, 0, 1], 0))], config)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let is_good = runtime.block_on(run(&options, server.address(), client_tls.as_ref()))?;
    server.handle.shut_down();
    server.join()?;
    println!("verdict: {}", if is_good { "good" } else { "BAD" });
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Options {
    const fn workers(&self) -> usize {
        self.clients * WORKERS_PER_CLIENT
    }
}

/// Runs the soak test and returns whether it passed.
async fn run(options: &Options, server: SocketAddr, tls: Option<&ClientTls>) -> Result<bool, Box<dyn Error>> {
    let seed = options.seed.unwrap_or_else(|| fastrand::u64(..));
    let security = if options.tls { "TLS" } else { "plain" };
    println!("soak test: {}, {security}, {} clients, --seed {seed}", options.server.name(), options.clients);
    let mut rng = Rng::with_seed(seed);
    let workers = options.workers();
    let keys = workers.div_ceil(WORKERS_PER_KEY);
    let faults = Arc::new(Tally::default());
    let proxy = Relay::to(server);
    proxy.link().rng = rng.fork();
    let world = Arc::new(World::new(keys, Duration::from_secs(options.overstay)));
    let through_proxy = |number| connect(number, proxy.address, tls);

    let descriptors = warm_up(&world, through_proxy).await?;
    let clients = (0..options.clients).map(through_proxy).collect::<Result<Vec<_>, _>>()?;
    let injected = Arc::clone(&faults);
    proxy.link().on_fault = Some(Box::new(move |fault| injected.count(fault.name())));
    let mut working = JoinSet::new();
    for number in 0..workers {
        let client = clients[number % clients.len()].clone();
        working.spawn(workload::work(Arc::clone(&world), client, rng.fork()));
    }
    let memory = watch(&world, &faults, options.seconds).await?;

    proxy.link().on_fault = None;
    world.end();
    finish(&world, "the workload", working).await;
    println!("fault injection stopped; no requests in flight");
    let proofs = clients.iter().cloned().enumerate();
    let proofs = proofs.map(|(number, client)| workload::check_liveness(Arc::clone(&world), client, number));
    finish(&world, "the client liveness check", proofs.collect()).await;
    // Let the holds that could not be released expire.
    sleep(Duration::from_secs(LONGEST_LEASE)).await;
    let witness = connect(0, server, tls)?;
    let proofs = (0..keys).map(|key| workload::check_drained(Arc::clone(&world), witness.clone(), key));
    finish(&world, "the check for leaked locks", proofs.collect()).await;
    println!("{}", sum_of_stats(&clients));
    let closing = clients.iter().chain([&witness]).map(Client::close);
    finish(&world, "client shutdown", closing.collect()).await;
    check_descriptors(&world, descriptors).await?;
    check_memory(&world, &memory);
    let rare = if options.seconds < LONG_RUN_SECONDS { &[][..] } else { &RARE_OUTCOMES };
    for name in missing(&world, &faults).into_iter().chain(world.outcomes.missing(rare)) {
        world.violation(format_args!("expected outcome or fault never occurred: {name}"));
    }
    println!("outcomes: {}; faults: {faults}; violations: {}", world.outcomes, world.violations());
    Ok(world.violations() == 0)
}

async fn finish(world: &World, what: &str, tasks: JoinSet<()>) {
    if timeout(3 * SLACK, tasks.join_all()).await.is_err() {
        world.violation(format_args!("{what} timed out"));
    }
}

/// Returns limits low enough that admission gates close (`AD-1`) and queues fill (`AD-3`) occasionally.
fn limits(workers: usize) -> Limits {
    let workers = u32::try_from(workers).unwrap_or(u32::MAX);
    Limits { waiters: (workers / 4).max(1), waiters_per_key: (workers / 10).max(2), ..Limits::default() }
}

fn make_tls() -> (ServerTls, ClientTls) {
    let authority = Authority::new("soak test CA");
    (authority.identity(&["127.0.0.1"]).server(system_time()), authority.trust(system_time()))
}

/// Creates client `number`, cycling through the adapters.
fn connect(number: usize, address: SocketAddr, tls: Option<&ClientTls>) -> io::Result<Client> {
    let adapter = Adapter::ALL[number % Adapter::ALL.len()];
    Client::builder(adapter).address(address.to_string()).tls(tls.cloned()).build()
}

/// Opens and closes a client of each adapter to create one-time resources. Returns the number of open file
/// descriptors once it is stable.
async fn warm_up(
    world: &Arc<World>,
    connect: impl Fn(usize) -> io::Result<Client>,
) -> Result<usize, Box<dyn Error>> {
    for number in 0..Adapter::ALL.len() {
        let client = connect(number)?;
        workload::check_liveness(Arc::clone(world), client.clone(), number).await;
        client.close().await;
    }
    let (mut descriptors, mut since) = (process::descriptors()?, Instant::now());
    while since.elapsed() < Duration::from_secs(3) {
        sleep(Duration::from_millis(100)).await;
        let now = process::descriptors()?;
        if now != descriptors {
            (descriptors, since) = (now, Instant::now());
        }
    }
    Ok(descriptors)
}

/// Returns the required outcomes and faults that have not occurred yet.
fn missing(world: &World, faults: &Tally) -> Vec<&'static str> {
    [world.outcomes.missing(&OUTCOMES), faults.missing(&Fault::ALL.map(Fault::name))].concat()
}

/// Prints statistics every second for `seconds`. On a slow machine it continues, up to `LONG_RUN_SECONDS`,
/// until every required outcome has occurred. Returns each second's resident memory in KiB.
async fn watch(world: &World, faults: &Tally, seconds: usize) -> Result<Vec<u64>, Box<dyn Error>> {
    let mut second = interval(Duration::from_secs(1));
    second.set_missed_tick_behavior(MissedTickBehavior::Skip);
    second.tick().await;
    let start = Instant::now();
    let mut memory = Vec::new();
    let mut before = 0;
    while memory.len() < seconds || memory.len() < LONG_RUN_SECONDS && !missing(world, faults).is_empty() {
        second.tick().await;
        let resident = process::resident_kib()?;
        let total = world.outcomes.total();
        println!(
            "{} s, {} new outcomes: {}; faults: {faults}; {resident} KiB, {} descriptors",
            start.elapsed().as_secs(),
            total - before,
            world.outcomes,
            process::descriptors()?,
        );
        memory.push(resident);
        before = total;
    }
    Ok(memory)
}

/// Checks that peak memory in the last quarter of the run is within tolerance of the second quarter's.
fn check_memory(world: &World, resident: &[u64]) {
    if resident.len() < LONG_RUN_SECONDS {
        return println!("memory check skipped: the run is shorter than {LONG_RUN_SECONDS} s");
    }
    let quarter = resident.len() / 4;
    let most = |of: &[u64]| of.iter().copied().max().unwrap_or(0);
    let (early, late) = (most(&resident[quarter..2 * quarter]), most(&resident[3 * quarter..]));
    println!("peak memory: {early} KiB in the second quarter, {late} KiB in the last quarter");
    if late > early + early / 10 + MEMORY_TOLERANCE_KIB {
        world.violation(format_args!("memory grew from {early} KiB to {late} KiB"));
    }
}

/// Checks that closing all clients returns the number of file descriptors to `before`.
async fn check_descriptors(world: &World, before: usize) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let mut after = process::descriptors()?;
    while after != before && start.elapsed() < SLACK {
        sleep(Duration::from_millis(100)).await;
        after = process::descriptors()?;
    }
    println!("file descriptors: {before} before the workload, {after} after");
    if after != before {
        world.violation(format_args!("{after} file descriptors are open, expected {before}"));
    }
    Ok(())
}

fn sum_of_stats(clients: &[Client]) -> String {
    let stats: Vec<_> = clients.iter().map(Client::stats).collect();
    let sum = |of: fn(&ticketing_tokio::Stats) -> u64| stats.iter().map(of).sum::<u64>();
    format!(
        "clients: {} sessions, {} failed sessions, {} unusable grants, {} abandoned compensating releases",
        sum(|stats| stats.sessions),
        sum(|stats| stats.failed_sessions),
        sum(|stats| stats.compensated_grants),
        sum(|stats| stats.compensations_expired + stats.compensations_overflowed),
    )
}
