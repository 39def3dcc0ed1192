//! Jobs as table rows.

use ticketing_program::admin::checkpoints::{Entry, timestamp};
use ticketing_program::{Escaped, EscapedKey};

use crate::align::padded;
use crate::operate::narrow;

/// The header in a pipe. Scripts rely on these columns, and a label can contain spaces, so none can be added.
const PLAIN_HEAD: &str = "LAST RUN                        NUMBER  KEY                      LABEL";
const HEAD: &str = "STATE        LAST SUCCESS          DUE                                 NUMBER  KEY                      LABEL";
pub(crate) const NARROW_HEAD: [&str; 6] = ["KEY", "STATE", "LAST SUCCESS", "DUE", "LABEL", "NUMBER"];

const DAY: u64 = 86_400;
/// A lower number would be a time before 2001, so it is a version.
const LEAST_TIME: u64 = 1_000_000_000;

/// Formats jobs under [`PLAIN_HEAD`].
pub(super) fn plain_lines(entries: &[Entry]) -> Vec<String> {
    let rows = entries.iter().map(|entry| {
        let key = EscapedKey(&entry.key).to_string();
        let row =
            format!("{:<21} {:>16}  {key:<24} {}", entry.last_run(), entry.number, Escaped(&entry.label));
        row.trim_end().to_owned()
    });
    [PLAIN_HEAD.to_owned()].into_iter().chain(rows).collect()
}

/// Formats jobs under [`HEAD`], each with its details on indented lines.
pub(super) fn lines(entries: &[Entry]) -> Vec<String> {
    let rows = entries.iter().map(cells).map(|[key, state, success, due, label, number]| {
        let key = padded(key, 24);
        format!("{state:<12} {success:<21} {due:<21} {number:>20}  {key} {label}").trim_end().to_owned()
    });
    let lines = [HEAD.to_owned()].into_iter().chain(rows).collect();
    let mut lines = narrow::fit(lines, NARROW_HEAD, entries.iter().map(cells));
    for (line, entry) in lines[1..].iter_mut().zip(entries) {
        line.extend(details(entry).iter().map(|detail| format!("\n  {detail}")));
    }
    lines
}

/// Returns the cells for [`NARROW_HEAD`].
pub(crate) fn cells(entry: &Entry) -> [String; 6] {
    [
        EscapedKey(&entry.key).to_string(),
        Escaped(entry.state.as_deref().unwrap_or("unknown")).to_string(),
        last_success(entry),
        if entry.due == 0 { "-".to_owned() } else { timestamp(entry.due) },
        Escaped(&entry.label).to_string(),
        number(entry),
    ]
}

/// Describes a job's problem in one line, if it has one.
pub(super) fn problem(entry: &Entry) -> Option<String> {
    let mut parts = vec![format!("{}: {}", EscapedKey(&entry.key), Escaped(entry.problem.as_deref()?))];
    if entry.due > 0 {
        parts.push(format!("due {}", timestamp(entry.due)));
    }
    parts.extend(details(entry));
    Some(parts.join("; "))
}

/// Describes a run without a result, and the failures.
fn details(entry: &Entry) -> Vec<String> {
    let mut details = Vec::new();
    if entry.started {
        details.push(format!("no result from the run started {}", event(entry.time, &entry.label)));
    }
    if let Some(failure) = &entry.failure {
        let noun = if failure.count.get() == 1 { "failure" } else { "failures" };
        let separator = if failure.reason.is_empty() { "" } else { ": " };
        let last = event(failure.time, &failure.label);
        details.push(format!("{} {noun}, last {last}{separator}{}", failure.count, Escaped(&failure.reason)));
    }
    details
}

fn event(seconds: u64, label: &str) -> String {
    if label.is_empty() {
        timestamp(seconds)
    } else {
        format!("{} on {}", timestamp(seconds), Escaped(label))
    }
}

fn last_success(entry: &Entry) -> String {
    let success = entry.last_success.unwrap_or(entry.time);
    let is_untimed = entry.number > 0 && entry.time == 0;
    if success == 0 && !is_untimed { "never".to_owned() } else { timestamp(success) }
}

/// Shows a number as a time if it is near the time of its run, as those of schedules and periods are. The time has no
/// zone, because the number of a long period is a reading of its zone's wall clock.
fn number(entry: &Entry) -> String {
    let near = entry.time.saturating_sub(366 * DAY).max(LEAST_TIME)..=entry.time.saturating_add(DAY);
    if near.contains(&entry.number) {
        timestamp(entry.number).replace('Z', "")
    } else {
        entry.number.to_string()
    }
}
