//! Tests of the history file format.

use super::{Outcome, check, read};

#[test]
fn json_lines_round_trip_and_violations_list_their_evidence() {
    let file = r#"{"client":3,"key":"k","began":1000000,"ended":2000000,"outcome":"granted","lease":30,"token":17}
{"client":3,"key":"k","began":3000000,"ended":4000000,"outcome":"released","token":17}
{"client":4,"key":"k","began":5000000,"ended":6000000,"outcome":"timed_out"}"#;
    let history = read(file.as_bytes()).unwrap();
    assert_eq!(history[1].outcome, Outcome::Released { token: 17 });
    let written: Vec<_> = history.iter().map(|operation| serde_json::to_string(operation).unwrap()).collect();
    assert_eq!(written.join("\n"), file);
    assert_eq!(
        check(&history).unwrap_err().to_string(),
        "an acquire timed out on a free key\n  0.005000 s to 0.006000 s, client 4, key \"k\": TimedOut"
    );
    let error = read("{\"client\":3}\n".as_bytes()).unwrap_err();
    assert_eq!(error.to_string(), "line 1: missing field `key` at column 12");
}
