//! Simulates many clients and a server under fault injection, and checks the protocol's invariants.
//!
//! | Variable | Effect |
//! | --- | --- |
//! | `SIM_SEEDS` | Number of seeds for the fresh (default 2000), extended, cluster and holders' tests |
//! | `SIM_SEED` | First fresh seed, and the seed that `chosen_seed` traces |
//! | `SIM_ONLY` | Comma-separated indices of the actions that `chosen_seed` keeps |
//! | `SIM_TLS` | `chosen_seed` uses TLS |
//! | `SIM_CLUSTER` | `chosen_seed` uses a clustered server |
//! | `SIM_EXTENDED` | `chosen_seed` uses the extended protocol for most clients |

mod engine;
mod holders;
mod scenarios;

use std::env;
use std::ops::Range;
use std::time::SystemTime;

use engine::batch::{assert_coverage, run_all};
use engine::{Plan, Transport, Watch, run};
use ticketing_test_support::certificates::{Authority, Calendar};
use ticketing_test_support::scopes;

const FEW_SEEDS: u64 = 3;
const FIXED_SEEDS: u64 = 500;
const FRESH_SEEDS: u64 = 2000;
const TLS_SEEDS: u64 = 10;
const CLUSTER_SEEDS: u64 = 300;
const EXTENDED_SEEDS: u64 = 40;
const HOLDER_SEEDS: u64 = 400;
const TRACED_SEEDS: u64 = 8;
const TRACED: Watch = Watch { is_traced: true, hides_counters: false };

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text:?}")))
}

fn tls() -> Transport {
    let (time, authority) = (Calendar::valid(), Authority::new("authority"));
    let server = authority.identity(&["server"]).server(time.provider());
    Transport { server: Some(server), client: Some(authority.trust(time.provider())), ..Transport::default() }
}

#[test]
fn a_few_seeds_of_each_configuration_satisfy_the_invariants() {
    for is_clustered in [false, true] {
        for is_extended in [false, true] {
            run_all(0..FEW_SEEDS, &Transport { is_clustered, is_extended, ..Transport::default() });
        }
    }
    run_all(0..1, &tls());
}

#[test]
#[ignore = "many seeds: .ci/run long-suites"]
fn fixed_seeds_satisfy_the_invariants() {
    assert_coverage(&run_all(0..FIXED_SEEDS, &Transport::default()));
}

#[test]
#[ignore = "2000 random seeds: .ci/full simulation"]
fn fresh_seeds_satisfy_the_invariants() {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("it is after 1970");
    let first = number("SIM_SEED").unwrap_or(now.as_nanos() as u64 >> 10);
    let count = number("SIM_SEEDS").unwrap_or(FRESH_SEEDS);
    println!("{count} seeds from SIM_SEED={first}");
    let tally = run_all(first..first + count, &Transport::default());
    println!("{tally:#?}");
    if count >= FRESH_SEEDS {
        assert_coverage(&tally);
    }
    for is_clustered in [false, true] {
        run_all(
            first..first + count / 4,
            &Transport { is_clustered, is_extended: true, ..Transport::default() },
        );
    }
    run_holders(first..first + count / 4);
}

/// The oracle cannot decode TLS traffic, so it checks only callers' results, deadlines and leaks.
#[test]
#[ignore = "many seeds: .ci/run long-suites"]
fn tls_runs_satisfy_the_invariants() {
    run_all(0..TLS_SEEDS, &tls());
}

/// The oracle checks callers' results against the lock table's results and holders. It does not decode
/// extended frames.
#[test]
#[ignore = "many seeds: .ci/run long-suites"]
fn extended_clients_satisfy_the_invariants() {
    let transport = Transport { is_extended: true, ..Transport::default() };
    let tally = run_all(0..number("SIM_SEEDS").unwrap_or(EXTENDED_SEEDS), &transport);
    println!("{tally:#?}");
    for mark in engine::extended::MARKS.into_iter().chain(engine::scopes::MARKS.map(|(_, name)| name)) {
        assert!(tally.contains_key(mark), "never occurred: {mark}, in {tally:#?}");
    }
}

#[test]
#[ignore = "many seeds: .ci/run long-suites"]
fn extended_clients_satisfy_the_invariants_across_leader_changes() {
    let transport = Transport { is_extended: true, is_clustered: true, ..Transport::default() };
    let tally = run_all(0..number("SIM_SEEDS").unwrap_or(EXTENDED_SEEDS), &transport);
    assert!(tally.contains_key("a copy found its hold") && tally.contains_key("a ticket was renewed"));
}

#[test]
fn extended_clients_satisfy_the_invariants_over_tls() {
    run_all(0..2, &Transport { is_extended: true, ..tls() });
}

/// Returns the situations that the seeds have reached.
fn run_holders(seeds: Range<u64>) -> holders::Marks {
    seeds.flat_map(|seed| holders::run(seed).unwrap_or_else(|violation| panic!("{violation}"))).collect()
}

#[test]
fn a_few_seeds_of_holders_satisfy_the_invariants() {
    run_holders(0..FEW_SEEDS);
}

#[test]
#[ignore = "many seeds: .ci/run long-suites"]
fn holders_satisfy_the_invariants() {
    let marks = run_holders(0..number("SIM_SEEDS").unwrap_or(HOLDER_SEEDS));
    let expected = [
        "a bare ticket outlived a close by a lease",
        "a blocked holder survived an outage",
        "a blocked runtime was logged",
        "a closed holder replaced a hung connection",
        "a closed holder survived an outage",
        "a guard outlived a close by a lease",
        "a guard outlived its term",
        "a hold was detached after the close",
        "a job finished after the close",
        "a job was recorded",
        "a key set outlived a close by a lease",
        "a late release was confirmed",
        "a leader lost its term",
        "a lingering guard was logged",
        "a loss after the close was logged",
        "a slow holder survived an outage",
        "a ticket without a standby expired after the close",
        "the standby released a hold",
        "work outlived a close by a lease",
        "work was renewed after its grace",
    ];
    assert_eq!(marks, expected.into());
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..TRACED_SEEDS {
        let trace = || run(&Plan::new(seed), Transport::default(), TRACED).trace;
        let (first, second) = (trace(), trace());
        assert!(first.len() > 10_000, "the trace of seed {seed} is too short");
        assert!(first == second, "seed {seed} is not deterministic");
    }
}

#[test]
fn chosen_seed() {
    let seed = number("SIM_SEED").unwrap_or(0);
    let is_clustered = env::var_os("SIM_CLUSTER").is_some();
    let is_extended = env::var_os("SIM_EXTENDED").is_some();
    let plain = if env::var_os("SIM_TLS").is_some() { tls() } else { Transport::default() };
    let transport = Transport { is_clustered, is_extended, ..plain };
    let mut plan = Plan::over(seed, &transport);
    if let Ok(only) = env::var("SIM_ONLY") {
        let kept: Result<Vec<_>, _> = only.split(',').map(str::parse).collect();
        plan = plan.only(&kept.expect("SIM_ONLY is a list of numbers"));
    }
    let report = run(&plan, transport, TRACED);
    println!("{}", report.trace);
    assert_eq!(report.violation, None);
}

/// The server repeatedly gains and loses leadership, so replies are delayed or lost. The oracle checks all
/// client results, but only the server's grants.
#[test]
#[ignore = "many seeds: .ci/run long-suites"]
fn base_clients_satisfy_the_invariants_across_leader_changes() {
    let transport = Transport { is_clustered: true, ..Transport::default() };
    let count = number("SIM_SEEDS").unwrap_or(CLUSTER_SEEDS);
    let tally = run_all(0..count, &transport);
    assert!(tally["lose leadership"] > count, "{tally:#?}");
}
