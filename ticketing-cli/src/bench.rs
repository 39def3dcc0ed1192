//! `ticketing bench`: generates load, measures the server and verifies mutual exclusion.

pub(crate) mod args;
mod checker;
mod dial;
mod engine;
mod load;
mod pace;
mod plan;
mod plot;
mod report;
mod stats;
mod wire;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::ClockId;
use signal_hook::consts::{SIGINT, SIGTERM};
use ticketing_program::{Escaped, output};
use ticketing_proto::key::Key;
use ticketing_tokio::{WrongService, now};

use self::args::BenchArgs;
use self::checker::Evidence;
use self::dial::{Dialer, Servers};
use self::engine::{End, Engine};
use self::load::Load;
use self::plan::Plan;
use self::report::{Report, RunInfo};
use self::stats::Second;
use crate::connection::{Connection, Failed};
use crate::destination::Destination;
use crate::exit::{self, Failure, say};
use crate::streams::create_output;
use crate::tls;

/// The CPU utilization above which the load generator may be the bottleneck.
const CPU_BOUND: f64 = 0.9;

/// Runs the benchmark, prints the report and returns the exit code.
pub(crate) fn bench(args: &BenchArgs) -> Result<u8, Failure> {
    let plan = Plan::new(args)?;
    let (destination, _) = Destination::resolve(&args.client, say)?;
    let Destination { addresses, secret, secret_path, tls, expects_secret } = destination;
    let tls = tls::client(&tls)?;
    // Create the file first, so that a bad path fails before the run.
    let plot = args.plot.as_deref().map(|path| create(path).map(|file| (path, file))).transpose()?;

    let has_secret = !secret.is_empty();
    let servers = Servers { addresses: addresses.clone(), tls, secret, secret_path, wire: plan.wire };
    let dialer = Dialer::start(servers, plan.connections).map_err(|error| {
        Failure::new(exit::SYSTEM, format_args!("cannot start connection threads: {error}"))
    })?;
    let connections = connect(&dialer, &addresses, plan.connections)?;
    for (_, connection) in &connections {
        WrongService::check(connection.offer, addresses.len(), expects_secret).map_err(Failure::usage)?;
    }
    let interrupted = Arc::new(AtomicUsize::new(0));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_usize(signal, Arc::clone(&interrupted), signal as usize)
            .map_err(|error| Failure::internal(format_args!("cannot install signal handlers: {error}")))?;
    }

    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let start = now();
    let cpu = cpu_time();
    let load = Load::new(plan, keys(plan.keys())?, start);
    let mut engine = Engine::new(addresses, has_secret, dialer, connections, load)?;
    let show = |second: &Second| {
        if !args.quiet {
            say(format_args!("{}", report::line(second)));
        }
    };
    let mut end = engine.run(start + plan.duration, &interrupted, show)?;
    let over = now();
    let cpu = cpu_time().saturating_sub(cpu);
    show(&engine.load.stats.close(over));
    let not_begun = engine.load.finish(over);
    if !matches!(end, End::Violation(_))
        && let Some(violation) = engine.drain()?
    {
        end = End::Violation(violation);
    }

    let evidence = |violation| Evidence { violation, keys: engine.load.keys(), start };
    let violation = match end {
        End::Violation(violation) => Some(violation),
        End::Ran | End::Interrupted(_) => None,
    };
    let info = RunInfo { plan: &plan, started, cpu, not_begun, evidence: violation.map(evidence) };
    let stats = &engine.load.stats;
    let result = Report::new(stats, &info);
    if args.json {
        let json = serde_json::to_string(&result).map_err(Failure::internal)?;
        output(format_args!("{json}\n"))?;
    } else {
        output(format_args!("{result}"))?;
    }
    if let Some((path, file)) = plot {
        let title = format!("ticketing bench: {} operations/s", result.rate());
        let svg = plot::svg(&title, stats.seconds()).map_err(Failure::internal)?;
        write(path, file, &svg)?;
    }
    if let Some(last_error) = engine.last_error() {
        say(format_args!("last connection error: {last_error}"));
    }
    if result.busy() > CPU_BOUND {
        say(format_args!("the load generator was CPU-bound; run several instances to saturate the server"));
    }
    match end {
        End::Violation(violation) => {
            Err(Failure::new(exit::VIOLATION, format_args!("VIOLATION: {}", evidence(violation))))
        }
        End::Interrupted(signal) => Ok(exit::by_signal(i32::try_from(signal).unwrap_or_default())),
        End::Ran if stats.operations() == 0 => Err(Failure::new(
            exit::NOT_ACQUIRED,
            "no operation completed; check the server with `ticketing ping`",
        )),
        End::Ran => Ok(0),
    }
}

/// Opens all connections before the load starts.
fn connect(dialer: &Dialer, addresses: &[String], count: u32) -> Result<Vec<(u32, Connection)>, Failure> {
    for number in 0..count {
        dialer.dial(number, number as usize);
    }
    let result = (0..count).map(|_| match dialer.wait() {
        (number, Ok(connection)) => Ok((number, connection)),
        (number, Err(Failed(step, why))) => {
            let address = Escaped(&addresses[number as usize % addresses.len()]);
            let why = Escaped(&why);
            Err(Failure::new(step.exit_code(), format_args!("{address}: {step} failed: {why}")))
        }
    });
    result.collect()
}

/// Returns `count` keys that are unique to this run.
fn keys(count: u32) -> Result<Vec<Key>, Failure> {
    let run = getrandom::u32()
        .map_err(|error| Failure::internal(format_args!("cannot get random bytes from the OS: {error}")))?;
    let key = |number| Key::new(format!("bench-{run:08x}-{number}").as_bytes()).map_err(Failure::internal);
    (0..count).map(key).collect()
}

/// Returns the CPU time of the calling thread, which generates all the load.
fn cpu_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from)
}

fn create(path: &Path) -> Result<File, Failure> {
    create_output(path).map_err(|error| not_written(path, exit::USAGE, &error))
}

fn write(path: &Path, mut file: File, svg: &str) -> Result<(), Failure> {
    file.write_all(svg.as_bytes()).map_err(|error| not_written(path, exit::SYSTEM, &error))
}

fn not_written(path: &Path, code: u8, error: &std::io::Error) -> Failure {
    let path = path.to_string_lossy();
    Failure::new(code, format_args!("cannot write the plot to {}: {error}", Escaped(&path)))
}
