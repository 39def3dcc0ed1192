//! Generated sequences detect mutants without a case for each, and shrink their failures.

use std::assert_matches;
use std::io::{self, Read};
use std::net::TcpStream;

use ticketing_conformance::case::Outcome;
use ticketing_conformance::report::Report;
use ticketing_conformance::select::Selection;
use ticketing_conformance::server::{Connector, Limits, Link, Suite, tcp};
use ticketing_conformance::transcript::Direction;

use crate::fault::Fault;
use crate::model::{Running, SECRET};
use crate::support::check_all;

/// The most requests in a shrunk transcript, including sentinels.
const MAX_REQUESTS: usize = 16;
/// The seed does not determine the order of pipelined requests on different connections. A failure that needs one
/// particular order rarely recurs in a replay, so it stays long.
const SHRINK_ATTEMPTS: usize = 5;

fn run_sequences(fault: Fault) -> Report {
    let server = Running::start(Some(fault), Limits::default());
    let address = server.address;
    run_over(move || tcp(address))
}

fn run_over(connector: impl Connector + 'static) -> Report {
    let selection = Selection { prefixes: vec!["sequences/base".to_owned()], ..Selection::default() };
    Suite::new(connector).secret(SECRET).seed(1).select(selection).run()
}

/// Returns whether the case failed, and its failure names the seed and this clause.
fn violates(report: &Report, clause: &str) -> bool {
    let Outcome::Failed(failure) = &report.cases[0].outcome else { return false };
    failure.got.contains(", seed 1") && failure.right.iter().any(|right| right.contains(clause))
}

#[test]
fn failures_are_shrunk() {
    let mutants = [
        (Fault::ReleasesWithoutToken, "OP-5"),
        (Fault::ReleasesTwice, "OP-5"),
        (Fault::ServesLastFirst, "OP-"),
    ];
    check_all(&mutants, |&(fault, clause)| {
        let mut long_failures = String::new();
        for _ in 0..SHRINK_ATTEMPTS {
            let report = run_sequences(fault);
            if !violates(&report, clause) {
                return Some(format!("{fault:?} was not detected\n{report}"));
            }
            let requests =
                report.cases[0].transcript.iter().filter(|line| line.direction == Direction::Sent).count();
            if requests <= MAX_REQUESTS {
                return None;
            }
            long_failures += &format!("{fault:?}, {requests} requests\n{report}");
        }
        Some(long_failures)
    });
}

#[test]
#[ignore = "waits for leases to expire in every replay"]
fn early_deadlines_are_detected() {
    check_all(&[(Fault::ExpiresEarly, "OP-"), (Fault::TimesOutEarly, "OP-3")], |&(fault, clause)| {
        let report = run_sequences(fault);
        (!violates(&report, clause)).then(|| format!("{fault:?}\n{report}"))
    });
}

/// A stream that replaces the `T` at the start of a read, and announces a leader change in the same read.
struct Deposed {
    stream: TcpStream,
    replacement: &'static [u8],
}

impl Read for Deposed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut bytes = vec![0; buffer.len() / 2];
        let len = self.stream.read(&mut bytes)?;
        bytes.truncate(len);
        if bytes.starts_with(b"T") {
            bytes = [self.replacement, &bytes[1..], b"Lold:1\nLnew:1\n"].concat();
        }
        bytes.as_slice().read(buffer)
    }
}

#[test]
fn leader_change_does_not_erase_the_violation_before_it() {
    let run = |replacement| {
        let server = Running::start(None, Limits::default());
        let address = server.address;
        run_over(move || {
            let stream = tcp(address)?;
            Ok(Link::new(Deposed { stream: stream.try_clone()?, replacement }, stream))
        })
    };
    let report = run(b"T");
    assert_matches!(report.cases[0].outcome, Outcome::Inconclusive(_), "{report}");
    let report = run(b"A\0\0\0\0\0\0\0\x01");
    assert!(violates(&report, ""), "{report}");
}
