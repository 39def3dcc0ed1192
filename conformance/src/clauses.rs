//! Clause coverage. Every clause of SPEC.md and its companion documents has a case or a documented exemption.

use std::fmt::Write as _;

use crate::case::CaseInfo;
use crate::{client, server};

/// The specification and its optional parts.
const DOCUMENTS: [&str; 9] = [
    include_str!("../SPEC.md"),
    include_str!("../CLUSTER.md"),
    include_str!("../WIRES.md"),
    include_str!("../EXTENSION.md"),
    include_str!("../SHARING.md"),
    include_str!("../CHECKPOINTS.md"),
    include_str!("../JOBS.md"),
    include_str!("../SCOPES.md"),
    include_str!("../HTTP.md"),
];
/// The lines that enclose each document's coverage table.
const MARKERS: [&str; 2] = ["<!-- the table begins -->\n", "<!-- the table ends -->\n"];

const ONCE: &str = "the `http/once` cases check it as part of HC-1; the TCP shim has no jobs";
const SCOPES: &str = "the TCP shim has no scoped calls";
const SCHEDULES: &str = "specifies command-line behavior, not the protocol";
const ADMINISTRATION: &str = "specifies administration, not the protocol";
const INTERNAL: &str = "not observable by clients";
const PERIODS: &str = "`vectors/periods.txt` covers the calculation";

/// Clauses that no case covers, each with the reason.
const EXEMPTIONS: &[(&str, &str)] = &[
    ("TR-1", "the peer's socket options and default port are not observable"),
    ("TR-11", "these socket options take effect only during a network failure"),
    ("AU-9", "specifies command-line behavior, not the protocol"),
    ("FR-11", "not observable on the wire"),
    ("FI-7", "restricts what documentation may claim"),
    ("OP-11", "the suite does not suspend the server's host"),
    ("EX-1", "describes the reference server; EX-2 covers the observable behavior"),
    ("CD-5", "the suite does not suspend the client's host"),
    ("CC-7", "recommended, not required; the scripted servers answer probes but do not expect them"),
    ("CC-8", "recommended, not required"),
    ("CL-5", "requires control over the timing of commits"),
    ("CL-6", "the `limits/` cases run against the leader"),
    ("CL-9", INTERNAL),
    ("CL-13", ADMINISTRATION),
    ("CL-14", "the suite does not cut the power or fail a disk"),
    ("CL-15", ADMINISTRATION),
    ("CL-16", ADMINISTRATION),
    ("CL-17", INTERNAL),
    ("CL-19", "advice on the configuration of clients"),
    ("W3-9", "the shutdown case uses only the protocol of SPEC.md"),
    ("W2-7", "applies to clusters, and the suite takes only one T2 address"),
    ("XN-6", "the scripted servers do not describe themselves"),
    ("HT-8", "the scripted servers do not describe themselves"),
    ("XP-4", "the scripted servers do not forward"),
    ("XC-1", "the suite does not fill a cluster node"),
    ("XC-3", "the suite does not fill a cluster node"),
    ("XO-2", "the suite causes no overload"),
    ("XO-3", "the suite causes no overload"),
    ("XO-4", "the suite causes no overload"),
    ("SH-8", "applies to the resources that a lock protects"),
    ("WA-4", "the suite has only one credential"),
    ("CP-5", "checkpoints are never evicted, so the suite does not fill the server"),
    ("CP-6", ADMINISTRATION),
    ("ON-1", ONCE),
    ("ON-2", ONCE),
    ("ON-3", ONCE),
    ("ON-4", ONCE),
    ("ON-5", PERIODS),
    ("ON-6", PERIODS),
    ("JB-1", SCHEDULES),
    ("JB-2", SCHEDULES),
    ("JB-3", SCHEDULES),
    ("JB-4", "describes the libraries' interfaces"),
    ("JB-5", "a shim does not report log messages"),
    ("JB-10", ADMINISTRATION),
    ("JB-11", ADMINISTRATION),
    ("JB-12", ADMINISTRATION),
    ("SC-1", SCOPES),
    ("SC-2", SCOPES),
    ("SC-3", SCOPES),
    ("SC-4", SCOPES),
    ("SC-5", SCOPES),
    ("SC-6", SCOPES),
    ("SC-7", SCOPES),
    ("SC-8", SCOPES),
    ("SC-9", SCOPES),
    ("SC-10", SCOPES),
];

/// Returns all clause ids of SPEC.md and its companion documents, in document order.
#[must_use]
pub fn ids() -> Vec<&'static str> {
    DOCUMENTS.into_iter().flat_map(ids_in).collect()
}

fn ids_in(document: &str) -> Vec<&str> {
    fn head(line: &str) -> Option<&str> {
        let id = line.strip_prefix("**").and_then(|rest| rest.split_once("**"));
        let id = id.or_else(|| line.strip_prefix("| ").and_then(|rest| rest.split_once(" |")));
        id.map(|(id, _)| id).filter(|id| is_id(id))
    }
    let text = document.split(MARKERS[0]).next().unwrap_or(document);
    text.lines().filter_map(head).collect()
}

fn is_id(text: &str) -> bool {
    text.split_once('-').is_some_and(|(group, number)| {
        group.len() == 2
            && group.starts_with(|first: char| first.is_ascii_uppercase())
            && group.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit())
            && !number.is_empty()
            && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Returns the metadata of all server and client cases.
#[must_use]
pub fn cases() -> Vec<CaseInfo> {
    [server::cases(), client::cases(), client::http_cases()].concat()
}

/// Renders the coverage table for all documents as Markdown.
#[must_use]
pub fn table() -> String {
    table_of(&ids())
}

fn table_of(ids: &[&str]) -> String {
    let cases = cases();
    let mut table = "| clause | cases |\n| --- | --- |\n".to_owned();
    for id in ids {
        let cases: Vec<_> = cases
            .iter()
            .filter(|case| case.clauses.contains(id))
            .map(|case| format!("`{}`", case.id))
            .collect();
        let reason =
            EXEMPTIONS.iter().find(|(exempt, _)| exempt == id).map(|(_, reason)| format!("none: {reason}"));
        let entry = if cases.is_empty() { reason.unwrap_or_default() } else { cases.join(", ") };
        // Writing to a `String` never fails.
        _ = writeln!(table, "| {id} | {entry} |");
    }
    table
}

/// Returns `document` with its coverage table regenerated, or `None` if the table markers are missing.
#[must_use]
pub fn updated(document: &str) -> Option<String> {
    let [begin, end] = MARKERS;
    let (before, rest) = document.split_once(begin)?;
    let (_, after) = rest.split_once(end)?;
    Some(format!("{before}{begin}\n{}\n{end}{after}", table_of(&ids_in(document))))
}

/// Returns the inconsistencies between cases and clauses, such as duplicate ids and uncovered clauses.
#[must_use]
pub fn problems() -> Vec<String> {
    let ids = ids();
    let cases = cases();
    let mut problems = Vec::new();
    for (index, case) in cases.iter().enumerate() {
        if cases[..index].iter().any(|other| other.id == case.id) {
            problems.push(format!("duplicate case id {}", case.id));
        }
        if case.clauses.is_empty() {
            problems.push(format!("{} covers no clause", case.id));
        }
        for clause in case.clauses.iter().filter(|clause| !ids.contains(clause)) {
            problems.push(format!("{} refers to unknown clause {clause}", case.id));
        }
    }
    for (index, id) in ids.iter().enumerate() {
        if ids[..index].contains(id) {
            problems.push(format!("duplicate clause id {id}"));
        }
        let is_covered = cases.iter().any(|case| case.clauses.contains(id));
        match (is_covered, EXEMPTIONS.iter().any(|(exempt, _)| exempt == id)) {
            (false, false) => problems.push(format!("{id} has neither a case nor an exemption")),
            (true, true) => problems.push(format!("{id} has both a case and an exemption")),
            _ => {}
        }
    }
    for (id, _) in EXEMPTIONS.iter().filter(|(id, _)| !ids.contains(id)) {
        problems.push(format!("exemption for unknown clause {id}"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clause_ids_are_parsed_from_the_documents() {
        let ids = ids();
        assert_eq!(ids[0], "TR-1");
        assert!(
            ["ER-1", "ER-8", "OP-11", "CA-13", "CC-6", "CL-19", "WV-1", "W3-9", "W2-7", "CP-8", "ON-6"]
                .iter()
                .all(|id| ids.contains(id))
        );
    }

    #[test]
    fn clauses_and_cases_are_consistent() {
        let problems = problems();
        assert!(problems.is_empty(), "{problems:#?}");
    }

    #[test]
    fn coverage_tables_are_up_to_date() {
        for text in DOCUMENTS {
            let title = text.lines().next().unwrap();
            assert!(
                text == updated(text).expect("the document has table markers"),
                "stale: run `cargo run -p ticketing-conformance -- table --update FILE` for \"{title}\""
            );
        }
    }
}
