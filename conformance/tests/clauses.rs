//! Checks that the specification and the cases are consistent.

use ticketing_conformance::clauses;

#[test]
fn each_clause_has_a_case_or_a_reason_and_each_case_a_clause() {
    let problems = clauses::problems();
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn the_table_in_each_document_is_the_one_of_the_cases() {
    let documents = [
        ("SPEC.md", include_str!("../SPEC.md")),
        ("WIRES.md", include_str!("../WIRES.md")),
        ("EXTENSION.md", include_str!("../EXTENSION.md")),
    ];
    for (name, text) in documents {
        let updated = clauses::updated(text).expect("a place for the table");
        assert!(
            text == updated,
            "stale: run `cargo run -p ticketing-conformance -- table --update conformance/{name}`"
        );
    }
}
