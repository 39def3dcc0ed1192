//! Runs the conformance suite against each server flavour, with and without TLS and a secret.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ticketing_conformance::Feature;
use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::Report;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{self, Limits, Suite, TlsConnector};
use ticketing_host::server::{ServerConfig, fresh_tokens};
use ticketing_proto::limits;
use ticketing_proto::lock::Checkpoints;
use ticketing_proto::server::{Credential, Credentials, Wire};
use ticketing_proto::tls::rustls::time_provider::DefaultTimeProvider;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::server::{Flavour, Running};
use ticketing_testkit::{on_each_adapter, process};

on_each_adapter! {
    the_server_passes_the_quick_cases,
    #[ignore = "waits for 10 s protocol timeouts"]
    the_server_passes_every_case,
    #[ignore = "takes over a minute"]
    the_server_passes_the_long_cases,
}

const SECRET: &[u8] = b"the secret of this test";
const ANY_PORT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));

/// Returns small limits. The arguments determine whether the acquire or the waiter gate closes first.
fn small(acquires: u32, waiters: u32) -> limits::Limits {
    limits::Limits {
        connections: 250,
        unauthenticated: 80,
        keys: 400,
        acquires,
        waiters,
        waiters_per_key: 120,
        acquires_per_connection: 40,
    }
}

/// Converts server limits to the form that the suite takes.
fn as_stated(limits: &limits::Limits) -> Limits {
    Limits {
        keys: Some(limits.keys),
        waiters: Some(limits.waiters),
        per_key: Some(limits.waiters_per_key),
        in_flight: Some(limits.acquires),
        per_connection: Some(limits.acquires_per_connection),
        connections: Some(limits.connections),
        unauthenticated: Some(limits.unauthenticated),
    }
}

fn start(flavour: Flavour, config: ServerConfig) -> Running {
    process::raise_open_file_limit();
    Running::on(flavour, &[ANY_PORT], config).unwrap()
}

fn run_suite(server: &Running, suite: Suite) -> Report {
    let handle = server.handle.clone();
    let stop = move || {
        handle.shut_down();
        Ok(())
    };
    let features = [Feature::Extension, Feature::Sharing, Feature::Checkpoints, Feature::Jobs];
    suite.seed(crate::conformance::seed()).strict(true).require(features).stop(stop).run()
}

fn config(secret: &[u8]) -> ServerConfig {
    ServerConfig::new(Secret::new(secret), fresh_tokens().unwrap())
        .in_memory()
        .with_checkpoints(Checkpoints::default(), |_| Ok(()))
}

fn run_plain(
    flavour: Flavour,
    limits: Option<limits::Limits>,
    secret: &[u8],
    selection: Selection,
) -> Report {
    let mut config = config(secret);
    config.limits = limits.unwrap_or_default();
    config.listen = [Wire::V3, Wire::T2].map(|wire| (wire, ANY_PORT)).to_vec();
    // Leave a margin for a busy machine.
    config.wires.v3_early_timeout = Duration::from_millis(500);
    let server = start(flavour, config);
    let [address, v3, t2] = [server.address(), server.address_of(Wire::V3), server.address_of(Wire::T2)];
    let suite = Suite::new(move || server::tcp(address))
        .also(server::Wire::V3, move || server::tcp(v3))
        .also(server::Wire::T2, move || server::tcp(t2))
        .subject(format!("{flavour:?}"))
        .secret(secret);
    let limits = limits.as_ref().map_or_default(as_stated);
    run_suite(&server, suite.limits(limits).select(selection))
}

fn run_tls(flavour: Flavour, limits: limits::Limits, selection: Selection) -> Report {
    let authority = Authority::new("a test CA");
    let mut config = config(SECRET);
    config.limits = limits;
    config.tls = Some(authority.identity(&["localhost"]).server(Arc::new(DefaultTimeProvider)));
    let server = start(flavour, config);
    let connector =
        TlsConnector::new(server.address(), "localhost", Some(authority.pem().as_bytes())).unwrap();
    let suite = Suite::new(connector).subject(format!("{flavour:?} over TLS")).secret(SECRET);
    run_suite(&server, suite.limits(as_stated(&limits)).select(selection))
}

/// F25, T07, T12, T14, L05, L18, N04, N06, A03, U08
fn the_server_passes_every_case(adapter: Adapter) {
    passes(adapter, &Selection::default(), &Selection::default());
}

fn the_server_passes_the_quick_cases(adapter: Adapter) {
    let quick = Selection { quick: true, ..Selection::default() };
    let prefixes = [
        "handshake/any-response",
        "locks/grant",
        "closing/end",
        "closing/shut-down",
        "limits/waiters",
        "tls/",
    ]
    .map(str::to_owned)
    .to_vec();
    passes(adapter, &quick, &Selection { prefixes, ..quick.clone() });
}

/// Asserts that no selected case fails, and that each one runs in at least one server configuration.
///
/// `selection` runs over plaintext with a secret and low limits. `variants` runs over TLS, and against each
/// flavour in its default configuration.
fn passes(adapter: Adapter, selection: &Selection, variants: &Selection) {
    let first = adapter.flavours()[0];
    let reports: Vec<Report> = thread::scope(|scope| {
        let mut suites = vec![
            scope.spawn(move || run_plain(first, Some(small(400, 1000)), SECRET, selection.clone())),
            scope.spawn(move || run_tls(first, small(1000, 400), variants.clone())),
        ];
        for &flavour in adapter.flavours() {
            suites.push(scope.spawn(move || run_plain(flavour, None, b"", variants.clone())));
        }
        suites.into_iter().map(|suite| suite.join().unwrap()).collect()
    });
    for report in &reports {
        assert!(report.is_success(), "{report}");
    }
    let mut has_passed = BTreeMap::new();
    // The program's tests restart and pause real processes.
    let cases = reports.iter().flat_map(|report| &report.cases);
    for case in cases.filter(|case| !case.info.id.starts_with("faults/")) {
        *has_passed.entry(case.info.id).or_insert(false) |= case.outcome == Outcome::Passed;
    }
    let never: Vec<_> = has_passed.iter().filter(|(_, has_passed)| !**has_passed).map(|(id, _)| id).collect();
    assert!(never.is_empty(), "these cases passed on no server: {never:?}");
}

fn the_server_passes_the_long_cases(adapter: Adapter) {
    let selection = Selection { prefixes: vec!["slow/".into()], long: true, ..Selection::default() };
    let report = run_plain(adapter.flavours()[0], None, b"", selection);
    assert!(report.is_success(), "{report}");
}

#[test]
fn rejected_certificate_is_a_setup_error_with_its_cause() {
    let authority = Authority::new("a test CA");
    let mut config = config(SECRET);
    config.tls = Some(authority.identity(&["localhost"]).server(Arc::new(DefaultTimeProvider)));
    let server = start(Adapter::Tokio.flavours()[0], config);
    let other = Authority::new("another CA");
    for (ca, name, cause) in
        [(&other, "localhost", "UnknownIssuer"), (&authority, "other", "not valid for name")]
    {
        for wire in [server::Wire::Text, server::Wire::V3] {
            let connector = TlsConnector::new(server.address(), name, Some(ca.pem().as_bytes())).unwrap();
            let error = Suite::over(wire, connector).secret(SECRET).run().setup_error.unwrap();
            assert!(error.contains("invalid peer certificate") && error.contains(cause), "{error}");
        }
    }
}

#[test]
fn scoped_credential_is_a_setup_error_only_if_a_case_needs_a_lock() {
    let run = |config: ServerConfig, prefix: &str| {
        let credential = Credential::new("team", Secret::new(SECRET), ["team/"]).unwrap();
        let config = config.with_credentials(Credentials::new(vec![credential]).unwrap());
        let server = start(Adapter::Tokio.flavours()[0], config);
        let address = server.address();
        let selection = Selection { prefixes: vec![prefix.to_owned()], ..Selection::default() };
        Suite::new(move || server::tcp(address)).secret(SECRET).select(selection).run()
    };
    let report = run(config(b""), "handshake/challenge");
    assert!(report.is_success(), "{report}");
    let report = run(config(b""), "");
    assert!(report.setup_error.as_ref().is_some_and(|it| it.contains("does not cover")), "{report}");
    let report = run(config(b"").base_protocol(), "");
    assert!(
        report.setup_error.as_ref().is_some_and(|it| it.contains("the secret covers all keys")),
        "{report}"
    );
}
