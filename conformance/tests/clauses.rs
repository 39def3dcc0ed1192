//! Checks that the specification and the cases are consistent.

use ticketing_conformance::clauses;

#[test]
fn clauses_and_cases_are_consistent() {
    let problems = clauses::problems();
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn coverage_tables_are_up_to_date() {
    let documents = [
        ("HTTP.md", include_str!("../HTTP.md")),
        ("SPEC.md", include_str!("../SPEC.md")),
        ("CLUSTER.md", include_str!("../CLUSTER.md")),
        ("WIRES.md", include_str!("../WIRES.md")),
        ("EXTENSION.md", include_str!("../EXTENSION.md")),
        ("SHARING.md", include_str!("../SHARING.md")),
        ("CHECKPOINTS.md", include_str!("../CHECKPOINTS.md")),
        ("JOBS.md", include_str!("../JOBS.md")),
        ("SCOPES.md", include_str!("../SCOPES.md")),
    ];
    for (name, text) in documents {
        let updated = clauses::updated(text).expect("the document has table markers");
        assert!(
            text == updated,
            "stale: run `cargo run -p ticketing-conformance -- table --update conformance/{name}`"
        );
    }
}
