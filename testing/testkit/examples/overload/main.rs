//! Measures how a local three-node cluster behaves near and beyond its capacity. Prints one line of JSON for each
//! route and bottleneck, and fails if a target is missed. Linux only; needs `unshare`, `ip`, `tc` and `cc`.
//!
//! ```console
//! $ cargo run --release -p ticketing-testkit -F tools --example overload -- target/release/ticketing
//! ```
//!
//! Each combination runs in a network namespace of its own. See "Overload" in docs/internals/performance.md.

mod bottleneck;
mod caller;
mod http;
mod load;
mod site;

use std::env;
use std::error::Error;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde::Serialize;
use ticketing_testkit::cluster::IDS;
use tokio::time::sleep;

use bottleneck::Bottleneck;
use caller::{Acquire, Caller, Route};
use load::{Load, Work};
use site::{Fault, Site};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const RENEWAL_LOAD: f64 = 0.8;
const ACQUIRE_LOAD: f64 = 5.0;
/// The share of the offered renewals that counts as normal.
const NORMAL: f64 = 0.9;
const MAX_RECOVERY: Duration = Duration::from_secs(5);
const MIN_GOODPUT: f64 = 0.8;
const MAX_MEGABYTES: f64 = 100.0;
/// How long a load runs before it is measured.
const WARM_UP: Duration = Duration::from_secs(2);
/// How long renewals are observed after a fault.
const OBSERVATION: Duration = Duration::from_secs(9);
const OVERLOAD: Duration = Duration::from_secs(20);

#[derive(Parser)]
struct Args {
    /// Path of the `ticketing` binary
    binary: PathBuf,
    /// Only these routes to the leader
    #[arg(long, value_delimiter = ',')]
    route: Vec<Route>,
    /// Only these bottlenecks
    #[arg(long, value_delimiter = ',')]
    bottleneck: Vec<Bottleneck>,
    #[arg(long, hide = true)]
    is_isolated: bool,
}

#[derive(Serialize)]
struct Report {
    route: Route,
    bottleneck: Bottleneck,
    renewals_per_s: u32,
    /// The seconds from the end of each fault until renewals stay normal, or `None` if they never do.
    recovery_s: Vec<(Fault, Option<f64>)>,
    acquires_per_s: u32,
    /// The overload by scoped calls, the CLI or HTTP.
    scoped: Overload,
    /// The overload by plain acquires, whose goodput has no target.
    plain: Option<Overload>,
    /// The quiet holder's lowest remaining lease through the faults. 0 is a lost lock.
    fault_margin_s: f64,
    peak_mb: f64,
}

#[derive(Serialize)]
struct Overload {
    /// The confirmed acquires and releases, relative to their peak.
    goodput: f64,
    /// The quiet holder's lowest remaining lease. 0 is a lost lock.
    margin_s: f64,
}

impl Report {
    fn meets_targets(&self) -> bool {
        let is_prompt = |recovery: Option<f64>| recovery.is_some_and(|it| it <= MAX_RECOVERY.as_secs_f64());
        self.recovery_s.iter().all(|&(_, recovery)| is_prompt(recovery))
            && self.scoped.goodput >= MIN_GOODPUT
            && self.scoped.margin_s > 0.0
            && self.plain.as_ref().is_none_or(|plain| plain.margin_s > 0.0)
            && self.fault_margin_s > 0.0
            && self.peak_mb <= MAX_MEGABYTES
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    let is_met = if args.is_isolated { run(&args)? } else { run_each_isolated(&args)? };
    is_met.ok_or_else(|| "a target was missed".into())
}

fn names<T: ValueEnum>(selected: &[T]) -> Vec<String> {
    let values = if selected.is_empty() { T::value_variants() } else { selected };
    values.iter().filter_map(T::to_possible_value).map(|value| value.get_name().to_owned()).collect()
}

fn run_each_isolated(args: &Args) -> Result<bool> {
    let mut is_met = true;
    for bottleneck in names(&args.bottleneck) {
        for route in names(&args.route) {
            let mut command = Command::new("unshare");
            command.args(["--map-root-user", "--net"]).arg(env::current_exe()?).arg(&args.binary);
            command.args(["--is-isolated", "--route", &route, "--bottleneck", &bottleneck]);
            is_met &= command.status()?.success();
        }
    }
    Ok(is_met)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
async fn run(args: &Args) -> Result<bool> {
    let route = args.route[0];
    let bottleneck = args.bottleneck[0];
    let mut site = Site::start(&args.binary, bottleneck)?;
    let report = measure(&mut site, route, bottleneck).await;
    if !report.as_ref().is_ok_and(Report::meets_targets) {
        IDS.into_iter().for_each(|id| eprintln!("log of node {id}:\n{}", site.cluster.log(id)));
    }
    let report = report?;
    println!("{}", serde_json::to_string(&report)?);
    Ok(report.meets_targets())
}

async fn measure(site: &mut Site, route: Route, bottleneck: Bottleneck) -> Result<Report> {
    let caller = Caller::new(route, site)?;

    let acquires_per_s = load::capacity(&caller, &Work::Acquires(Acquire::Scoped)).await;
    let scoped = overload(&caller, Acquire::Scoped, acquires_per_s, "quiet-among-scoped").await?;
    let mut plain = None;
    if !route.is_http() {
        plain = Some(overload(&caller, Acquire::Plain, acquires_per_s, "quiet-among-plain").await?);
    }

    let renewals = Work::Renewals(caller.acquire_holds().await?);
    let renewals_per_s = load::capacity(&caller, &renewals).await;
    let holder = caller.hold_quietly("quiet-through-faults").await?;
    let offered = RENEWAL_LOAD * renewals_per_s;
    let load = Load::open(&caller, &renewals, offered);
    let mut recovery_s = Vec::new();
    for fault in Fault::ALL {
        sleep(WARM_UP).await;
        site.inject(fault).await?;
        let recovery = load.time_to_reach(NORMAL * offered, OBSERVATION).await;
        recovery_s.push((fault, recovery.map(|it| it.as_secs_f64())));
    }
    let fault_margin = holder.finish().await;

    Ok(Report {
        route,
        bottleneck,
        renewals_per_s: renewals_per_s as u32,
        recovery_s,
        acquires_per_s: acquires_per_s as u32,
        scoped,
        plain,
        fault_margin_s: rounded(fault_margin.as_secs_f64()),
        peak_mb: site.peak_megabytes()?.round(),
    })
}

/// Offers a multiple of `capacity` in acquires, while a quiet holder renews `key`.
async fn overload(caller: &Caller, acquire: Acquire, capacity: f64, key: &str) -> Result<Overload> {
    let holder = caller.hold_quietly(key).await?;
    let load = Load::open(caller, &Work::Acquires(acquire), ACQUIRE_LOAD * capacity);
    sleep(WARM_UP).await;
    let goodput = load.rate_over(OVERLOAD).await / capacity;
    let margin = holder.finish().await;
    load.finish().await;
    Ok(Overload { goodput: rounded(goodput), margin_s: rounded(margin.as_secs_f64()) })
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}
