//! Mutation tests of the server suite. The correct model passes every case, and each mutant fails exactly the
//! cases listed for it.

mod expected;
mod fault;
mod fragments;
mod model;
mod sequences;
#[path = "../support/mod.rs"]
mod support;

use std::io::{self, Read};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use expected::{CLUSTERS, EXPECTED, HOOKS, LONG, PARTIAL, QUICK, RACES};
use fault::{Fault, Unserved};
use model::{Cluster, Running, SECRET};
use support::{check_all, check_staggered, seed};
use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::{CaseReport, Report};
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Limits, Link, Node, Suite, tcp};

const LIMITS: Limits = Limits {
    keys: Some(400),
    waiters: Some(400),
    per_key: Some(120),
    in_flight: Some(1000),
    per_connection: Some(40),
    connections: Some(200),
    unauthenticated: Some(80),
};

fn run_suite(fault: Option<Fault>, selection: Selection) -> Report {
    let server = Running::start(fault, LIMITS);
    let address = server.address;
    Suite::new(move || tcp(address))
        .subject(format!("{fault:?}"))
        .secret(SECRET)
        .seed(seed())
        .limits(LIMITS)
        .timeout(Duration::from_secs(10))
        .tolerance(Duration::from_secs(3))
        .strict(true)
        .select(selection)
        .run()
}

#[test]
#[ignore = "waits for 10 s protocol timeouts"]
fn correct_server_fails_no_case() {
    let report = run_suite(None, Selection::default());
    assert_eq!(report.failed_ids(), [""; 0], "{report}");
    assert!(report.is_success());
}

#[test]
fn plain_link_skips_half_close_and_reset_cases() {
    let server = Running::start(None, Limits::default());
    let address = server.address;
    let connect = move || {
        let stream = TcpStream::connect(address)?;
        Ok(Link::new(stream.try_clone()?, stream))
    };
    let prefixes = ["handshake/end", "locks/", "queue/reset"].map(str::to_owned).to_vec();
    let selection = Selection { prefixes, ..Selection::default() };
    let report = Suite::new(connect).secret(SECRET).seed(seed()).select(selection).run();
    assert!(report.is_success(), "{report}");
    let not_run = report.cases.iter().filter(|case| matches!(case.outcome, Outcome::NotRun(_)));
    let not_run: Vec<_> = not_run.map(|case| case.info.id).collect();
    assert_eq!(not_run, ["handshake/end-inside", "queue/reset-waiter-leaves"]);
}

/// U08
#[test]
fn concurrent_runs_do_not_interfere() {
    let server = Running::start(None, Limits::default());
    let address = server.address;
    let run = |seed| {
        let selection = Selection { quick: true, ..Selection::default() };
        Suite::new(move || tcp(address)).secret(SECRET).seed(seed).select(selection).run()
    };
    thread::scope(|scope| {
        for run in [scope.spawn(|| run(seed())), scope.spawn(|| run(!seed()))] {
            let report = run.join().unwrap();
            assert!(report.is_success(), "{report}");
        }
    });
}

/// A stream that delays each read by 50 ms.
struct DelayedStream(TcpStream);

impl Read for DelayedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        thread::sleep(Duration::from_millis(50));
        Ok(len)
    }
}

/// U06
#[test]
#[ignore = "waits for leases to expire over a delayed link"]
fn network_latency_does_not_fail_a_correct_server() {
    let server = Running::start(None, Limits::default());
    let address = server.address;
    let connect = move || {
        let stream = tcp(address)?;
        let (reader, end) = (DelayedStream(stream.try_clone()?), stream.try_clone()?);
        Ok(Link::new(reader, stream).with_shutdown(move |how| end.shutdown(how)))
    };
    let prefixes = ["leases/", "locks/"].map(str::to_owned).to_vec();
    let selection = Selection { prefixes, ..Selection::default() };
    let report = Suite::new(connect).secret(SECRET).seed(seed()).select(selection).run();
    assert!(report.is_success(), "{report}");
}

/// How many mutants are tested concurrently. The back-pressure cases are CPU-bound in a debug build, so many
/// more would starve the timing checks on two cores.
const CONCURRENCY: usize = 8;

#[test]
#[ignore = "runs the whole suite against every server mutant"]
fn each_server_mutant_fails_exactly_its_cases() {
    check_staggered(EXPECTED, CONCURRENCY, Duration::from_secs(1), |(fault, expected)| {
        // Which generated cases a mutant fails depends on the seed and on timing.
        let skipped = vec!["sequences/".to_owned(), "workload/".to_owned()];
        let mut report = run_suite(Some(*fault), Selection { skipped, ..Selection::default() });
        // Scheduling delays can hide a small timing bug, so rerun the expected failures that passed.
        for _ in 0..3 {
            let failed = report.failed_ids();
            let undetected = expected.iter().filter(|id| !failed.contains(id));
            let prefixes: Vec<_> = undetected.map(|&id| id.to_owned()).collect();
            if prefixes.is_empty() {
                break;
            }
            println!("{fault:?}: {prefixes:?} passed unexpectedly; retrying");
            let again = run_suite(Some(*fault), Selection { prefixes, ..Selection::default() });
            for case in again.cases.into_iter().filter(CaseReport::is_failed) {
                let passed = report.cases.iter_mut().find(|earlier| earlier.info.id == case.info.id);
                *passed.expect("all cases have run") = case;
            }
        }
        let is_expected = report.failed_ids() == *expected && !report.is_success();
        (!is_expected).then(|| describe_mismatch(*fault, expected, report))
    });
}

/// Whichever part of a field a server ignores, the case for that field detects it.
#[test]
#[ignore = "some mutants are detected only by a 10 s timeout"]
fn partial_field_mutants_are_detected() {
    assert_detected(PARTIAL);
}

#[test]
fn sampled_mutants_are_detected() {
    assert_detected(QUICK);
}

#[test]
fn racing_mutants_are_detected() {
    assert_detected(RACES);
}

/// Runs one case against each mutant and asserts that the case fails.
fn assert_detected(mutants: &[(Fault, &str)]) {
    check_all(mutants, |&(fault, case)| {
        let server = Running::start(Some(fault), LIMITS);
        let address = server.address;
        let selection = Selection { prefixes: vec![case.to_owned()], ..Selection::default() };
        let report = Suite::new(move || tcp(address))
            .secret(SECRET)
            .seed(seed())
            .limits(LIMITS)
            .select(selection)
            .run();
        (report.failed_ids() != [case]).then(|| describe_mismatch(fault, &[case], report))
    });
}

/// The mutants run concurrently, because they mostly sleep.
#[test]
#[ignore = "takes over a minute"]
fn slow_mutants_are_detected() {
    check_all(LONG, |(fault, expected)| {
        let server = Running::start(*fault, LIMITS);
        let address = server.address;
        let selection = Selection { prefixes: vec!["slow/".to_owned()], long: true, ..Selection::default() };
        let report = Suite::new(move || tcp(address)).secret(SECRET).seed(seed()).select(selection).run();
        (report.failed_ids() != *expected)
            .then(|| format!("{fault:?} failed {:#?}\n{report}", report.failed_ids()))
    });
}

#[test]
#[ignore = "waits for failover timeouts on every cluster mutant"]
fn each_cluster_mutant_fails_exactly_its_cases() {
    check_all(CLUSTERS, |(fault, expected)| {
        let cluster = Arc::new(Cluster::start(*fault, 3));
        let skipped = ["cluster/extended-redirects", "cluster/forwarding"].map(str::to_owned).to_vec();
        let selection = Selection { prefixes: vec!["cluster/".to_owned()], skipped, ..Selection::default() };
        let suite = Suite::of_cluster(nodes(&cluster))
            .secret(SECRET)
            .seed(seed())
            .select(selection)
            .timeout(Duration::from_secs(5));
        let report = suite.stop_node(move |address| cluster.stop(address)).run();
        let all_ran = report.cases.iter().all(|case| !matches!(case.outcome, Outcome::NotRun(_)));
        (report.failed_ids() != *expected || !all_ran)
            .then(|| format!("{fault:?} failed {:#?}\n{report}", report.failed_ids()))
    });
}

fn nodes(cluster: &Cluster) -> Vec<Node> {
    let node = |name: &String| {
        let address = name.parse().unwrap();
        Node::new(name, move || tcp(address))
    };
    cluster.addresses.iter().map(node).collect()
}

/// Returns a suite with all hooks, for the cases with this prefix. One node is a standalone server.
fn with_hooks(cluster: &Arc<Cluster>, prefix: &str) -> Suite {
    let hook = |act: fn(&Cluster, &str) -> io::Result<()>| {
        let cluster = Arc::clone(cluster);
        move |address: &str| act(&cluster, address)
    };
    let stop = hook(Cluster::stop);
    let suite = match <[Node; 1]>::try_from(nodes(cluster)) {
        Ok([server]) => Suite::new(server).stop(move || stop("")),
        Err(nodes) => Suite::of_cluster(nodes).stop_node(stop),
    };
    let selection = Selection { prefixes: vec![prefix.to_owned()], ..Selection::default() };
    let suite = suite.start(hook(Cluster::restart)).pause(hook(Cluster::pause), hook(Cluster::resume));
    suite.secret(SECRET).seed(seed()).select(selection)
}

#[test]
#[ignore = "waits for leases to expire after each fault"]
fn correct_servers_survive_all_faults() {
    check_all(&[(1, 2), (3, 4)], |&(count, applicable)| {
        let report = with_hooks(&Arc::new(Cluster::start(None, count)), "faults/").run();
        let passed = report.cases.iter().filter(|case| case.outcome == Outcome::Passed).count();
        (passed != applicable || !report.is_success()).then(|| report.to_string())
    });
}

#[test]
#[ignore = "waits for leases to expire after each fault"]
fn hooks_reveal_their_mutants() {
    check_all(HOOKS, |&(fault, count, case)| {
        let report = with_hooks(&Arc::new(Cluster::start(Some(fault), count)), case).run();
        (!report.failed_ids().contains(&case)).then(|| format!("{fault:?} on {count} nodes\n{report}"))
    });
}

#[test]
fn node_is_resumed_when_its_pause_hook_fails() {
    let cluster = Arc::new(Cluster::start(None, 3));
    let [pausing, resuming] = [Arc::clone(&cluster), Arc::clone(&cluster)];
    let pause = move |address: &str| pausing.pause(address).and(Err(io::Error::other("no permission")));
    let suite = with_hooks(&cluster, "faults/paused-followers");
    let report = suite.pause(pause, move |address| resuming.resume(address)).run();
    let cause =
        format!("FAILED faults/paused-followers: cannot pause {}: no permission", cluster.addresses[1]);
    assert!(report.to_string().contains(&cause), "{report}");
    assert_eq!(cluster.resume(&cluster.addresses[1]).unwrap_err().to_string(), "the node is not paused");
}

#[test]
fn pause_hook_without_effect_is_named() {
    for count in [1, 3] {
        let suite = with_hooks(&Arc::new(Cluster::start(None, count)), "faults/pause");
        let report = suite.pause(|_| Ok(()), |_| Ok(())).run();
        assert!(report.to_string().contains("still answers; expected: the pause hook pauses it"), "{report}");
    }
}

#[test]
fn closed_control_connection_is_retried_in_a_cluster() {
    /// Setup and each control check first find the leader, and then connect to it.
    const FIRST_CONTROL_CONNECTION: usize = 3;
    const CHALLENGE_LEN: u64 = 51;
    let server = Running::start(None, Limits::default());
    let address = server.address;
    let connections = AtomicUsize::new(0);
    let connect = move || {
        let stream = tcp(address)?;
        let is_cut = connections.fetch_add(1, Ordering::Relaxed) == FIRST_CONTROL_CONNECTION;
        Ok(Link::new(stream.try_clone()?.take(if is_cut { CHALLENGE_LEN } else { u64::MAX }), stream))
    };
    let selection = Selection { prefixes: vec!["fields/not-utf-8".to_owned()], ..Selection::default() };
    let report =
        Suite::of_cluster([Node::new("node", connect)]).secret(SECRET).seed(seed()).select(selection).run();
    assert!(report.is_success(), "{report}");
    assert!(report.cases[0].retries().any(|retry| retry.contains("control connection")), "{report}");
}

#[test]
fn start_without_stop_is_a_setup_error() {
    let server = Running::start(None, Limits::default());
    let address = server.address;
    let report = Suite::new(move || tcp(address)).secret(SECRET).start(|_| Ok(())).run();
    assert!(report.setup_error.is_some_and(|error| error.starts_with("`start` requires `stop`")));
}

#[test]
fn dropped_connection_is_not_mistaken_for_a_limit() {
    let server = Running::start(Some(Fault::DropsSomeConnections), Limits::default());
    let address = server.address;
    let selection = Selection { prefixes: vec!["queue/long".to_owned()], ..Selection::default() };
    let report = Suite::new(move || tcp(address)).secret(SECRET).seed(seed()).select(selection).run();
    assert_eq!(report.setup_error, None);
    assert_eq!(report.failed_ids(), ["queue/long-queue"]);
}

/// Every case that expects a rejection must also check that a valid request is served.
#[test]
#[ignore = "waits for every case to time out"]
fn server_that_rejects_everything_passes_no_case() {
    let unserved = [
        Unserved::Close,
        Unserved::Silence,
        Unserved::Rejection("bad_request"),
        Unserved::Rejection("auth_failed"),
        Unserved::Error("bad_key"),
        Unserved::NoReplies,
    ];
    check_all(&unserved, |&unserved| {
        let run_suite = || {
            let server = Running::start(Some(Fault::ServesOnlyTheFirst(unserved)), LIMITS);
            let address = server.address;
            let suite = Suite::new(move || tcp(address)).secret(SECRET).seed(seed()).limits(LIMITS);
            suite.timeout(Duration::from_secs(1)).run()
        };
        // Setup uses the first connection, which can miss the 1 s timeout on a busy machine.
        let mut reports = (0..5).map(|_| run_suite()).filter(|report| report.setup_error.is_none());
        let report = reports.next().expect("setup succeeds within five attempts");
        let passed = report.cases.iter().filter(|case| case.outcome == Outcome::Passed);
        let passed: Vec<_> = passed.map(|case| case.info.id).collect();
        (!passed.is_empty()).then(|| format!("{unserved:?} passed {passed:#?}"))
    });
}

/// Lists the failed cases, with details of the unexpected failures.
fn describe_mismatch(fault: Fault, expected: &[&str], mut report: Report) -> String {
    let failed = report.failed_ids();
    report.cases.retain(|case| case.is_failed() && !expected.contains(&case.info.id));
    format!("{fault:?} failed {failed:#?}\n{report}")
}
