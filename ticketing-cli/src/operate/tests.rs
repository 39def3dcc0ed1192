//! The rule for every listing and for `top`: at 80 columns, a row answers the question for which its command exists.

use proptest::collection::vec;
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};
use ticketing_program::admin::checkpoints::timestamp;
use ticketing_program::admin::{Lock, ReservedKey};

use super::checkpoints::table as jobs;
use super::{history, narrow, table};
use crate::align::width;

const COLUMNS: usize = 80;
const PEER: &str = "192.168.100.200:45208";
const START: &str = "2026-12-01T02:00:00Z";
const END: &str = "2026-12-02T03:00:00Z";
const DUE: u64 = 1_800_000_000;

#[derive(Debug)]
struct Row {
    key: String,
    label: Option<String>,
    /// Selects one of three kinds of row in each listing.
    kind: usize,
}

fn row() -> impl Strategy<Value = Row> {
    let key = "k{1,45}|k{46,128}|鍵{1,42}";
    let label = proptest::option::weighted(0.8, "x{1,45}|x{46,128}|語{1,42}");
    (key, label, 0..3_usize).prop_map(|(key, label, kind)| Row { key, label, kind })
}

fn parse<T: DeserializeOwned>(value: Value) -> T {
    from_value(value).unwrap()
}

impl Row {
    fn label(&self) -> &str {
        self.label.as_deref().unwrap_or_default()
    }

    /// Returns a plain hold, or that of a renewing semaphore with a queue. A reserved key has none.
    fn hold(&self) -> Option<Lock> {
        let mut hold = table::example(&self.key, 4444);
        hold.label.clone_from(&self.label);
        if self.kind == 1 {
            let sharing =
                json!({"slot": 0, "limit": 2, "renews": true, "holder_count": 2, "blocks_queue": true});
            hold.sharing = parse(sharing);
        }
        (self.kind != 2).then_some(hold)
    }

    fn reserved(&self) -> ReservedKey {
        parse(json!({"key": self.key, "waiters": 4444, "needs": []}))
    }

    /// Returns the holder, the time held and the number of waiters.
    fn lock_facts(&self) -> [&str; 3] {
        match self.hold() {
            Some(_) => [self.label.as_deref().unwrap_or(PEER), "12.3s", "4444"],
            None => ["(reserved)", "-", "4444"],
        }
    }
}

/// Checks that each row shows its key and its facts, and that only a key or label that exceeds a line wraps.
fn check<'a, const N: usize>(lines: &[String], rows: &'a [Row], facts: impl Fn(&'a Row) -> [&'a str; N]) {
    let screen = lines.join("\n");
    assert!(lines.len() > rows.len(), "{screen}");
    for (text, row) in lines[1..].iter().zip(rows) {
        assert!(text.starts_with(&row.key), "{screen}");
        for fact in facts(row) {
            assert!(text.contains(fact), "no {fact} in\n{screen}");
        }
    }
    for line in screen.lines() {
        assert!(width(line) <= COLUMNS || !line.contains(' '), "a line wraps in\n{screen}");
    }
}

fn check_locks(rows: &[Row]) {
    let cells = rows.iter().map(|row| match row.hold() {
        Some(hold) => table::narrow_cells(&hold),
        None => table::narrow_reserved_cells(&row.reserved()),
    });
    check(&narrow::render(table::NARROW_HEAD, cells, COLUMNS), rows, Row::lock_facts);
}

fn check_top(rows: &[Row], columns: usize) {
    let widths = table::Widths::new(columns, rows.iter().map(|row| row.key.as_str()));
    let head = table::short_head(widths);
    for row in rows {
        let line = match row.hold() {
            Some(hold) => table::short_line(&hold, widths),
            None => table::short_reserved_line(&row.reserved(), widths),
        };
        assert!(width(&line) <= columns, "{line}");
        if width(&row.key) <= columns - 40 {
            assert!(line.contains(&format!(" {} ", row.key)), "the key is cut in\n{line}");
        }
        let mut cells = vec![("WAITING", "4444")];
        if row.hold().is_some() {
            cells.extend([("HELD", "12.3s"), ("LEFT", "237.7s")]);
            if width(&row.key) < columns - 50 {
                cells.push(("OLDEST", "3.2s"));
            }
        }
        for (name, value) in cells {
            let end = head.find(name).unwrap() + name.len();
            assert!(line[..end].ends_with(value), "no {name} in\n{head}\n{line}");
        }
        assert!(row.kind != 1 || line.ends_with("renews]") || line.ends_with("..."), "{line}");
        let before_flags = line.split('[').next().unwrap();
        for fact in row.lock_facts().into_iter().chain([row.key.as_str()]) {
            let is_shown = before_flags.split(' ').any(|cell| match cell.strip_suffix("...") {
                Some(start) => width(start) >= 10 && fact.starts_with(start),
                None => cell == fact,
            });
            assert!(is_shown, "no {fact} in\n{line}");
        }
    }
}

fn check_history(rows: &[Row]) {
    let kinds = ["hold", "wait", "job"];
    let outcomes = ["expired", "disconnected", "succeeded"];
    let starts = [None, Some(START), Some(START)];
    let event = |row: &Row| {
        parse(json!({
            "kind": kinds[row.kind], "outcome": outcomes[row.kind], "keys": [row.key], "label": row.label,
            "started_at": starts[row.kind], "ended_at": END, "seconds": 90_000.0, "token": 1_u64 << 50,
        }))
    };
    let events: Vec<_> = rows.iter().map(event).collect();
    let lines = history::narrow_lines(&events, COLUMNS);
    check(&lines, rows, |row| [row.label(), outcomes[row.kind], starts[row.kind].unwrap_or(END)]);
}

fn check_recent(rows: &[Row]) {
    let causes = ["expired", "broken", "expired"];
    let events = rows.iter().map(|row| {
        let hold = parse(json!({
            "keys": [row.key], "label": row.label, "cause": causes[row.kind], "ended_at": END,
            "held_seconds": 1.0, "token": 1_u64 << 50,
        }));
        (table::ended_cells(&hold), String::new())
    });
    let lines = narrow::render_events(table::NARROW_ENDED_HEAD, events, COLUMNS);
    check(&lines, rows, |row| [row.label(), causes[row.kind], END]);
}

fn check_checkpoints(rows: &[Row]) {
    let states = ["ok", "failed", "interrupted"];
    let cells = rows.iter().map(|row| {
        jobs::cells(&parse(json!({
            "key": row.key, "label": row.label(), "state": states[row.kind], "number": 1,
            "time": DUE - 3600, "due": DUE,
        })))
    });
    let success = timestamp(DUE - 3600);
    let due = timestamp(DUE);
    check(&narrow::render(jobs::NARROW_HEAD, cells, COLUMNS), rows, |row| [states[row.kind], &success, &due]);
}

#[test]
fn top_shows_a_key_of_40_characters_and_10_of_its_holder_at_any_age() {
    let key = "k".repeat(40);
    let mut hold = table::example(&key, 4444);
    hold.label = Some("0123456789abcdef".to_owned());
    for days in [0.0, 12.0, 1000.0] {
        hold.held_seconds = days * 86_400.0;
        let line = table::short_line(&hold, table::Widths::new(COLUMNS, [key.as_str()]));
        assert!(line.ends_with(&format!(" 237.7s     4444 {key} 0123456789...")), "{line}");
    }
}

proptest! {
    #[test]
    fn every_row_answers_its_command_at_80_columns(rows in vec(row(), 1..6)) {
        check_locks(&rows);
        check_top(&rows, COLUMNS);
        check_top(&rows, 120);
        check_history(&rows);
        check_recent(&rows);
        check_checkpoints(&rows);
    }
}
