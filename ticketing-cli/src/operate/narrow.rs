//! The layout of a listing whose usual rows would wrap on the terminal. It puts the key and its holder first.
//!
//! At 80 columns, where a wide character counts twice, a listing takes more lines rather than drop these facts:
//!
//! - `locks list`: the key, the holder's label or address, the time held, and the number of waiters.
//! - `locks history` and `locks recent`: the key, the label, the event, and its start or end.
//! - `checkpoints list`: the key, the state, the last success, and the due time.

use std::io::{self, IsTerminal as _};

use crate::align::width;
use crate::streams::columns;

/// The number of leading columns that answer a listing's question. A row takes more lines before it drops one.
const REQUIRED: usize = 4;
/// A cell up to this width never counts as unusually long.
const ORDINARY_WIDTH: usize = 32;
const GAP: usize = 2;
/// The column of an event's label.
const LABEL: usize = 1;

/// Returns `lines`, which are a header and its rows, or else renders `head` and `rows` if they would wrap.
pub(super) fn fit<const N: usize>(
    lines: Vec<String>,
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<String> {
    match exceeded_width(&lines) {
        Some(columns) => render(head, rows, columns),
        None => lines,
    }
}

/// Returns the width of the terminal, if stdout is a terminal on which one of `lines` would wrap.
pub(super) fn exceeded_width(lines: &[String]) -> Option<usize> {
    columns().filter(|&columns| io::stdout().is_terminal() && lines.iter().any(|line| width(line) > columns))
}

/// Formats `head` and `rows` in as many of their columns as fit. A last line names any others.
pub(super) fn render<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    columns: usize,
) -> Vec<String> {
    Table::new(head, rows, REQUIRED).lines(columns)
}

/// Like [`render`], with each event's details on an indented line. The [`LABEL`] moves there too if the other
/// [`REQUIRED`] columns would not fit otherwise.
pub(super) fn render_events<const N: usize>(
    head: [&str; N],
    events: impl Iterator<Item = ([String; N], String)>,
    columns: usize,
) -> Vec<String> {
    let (rows, details): (Vec<_>, Vec<_>) = events.unzip();
    let mut table = Table::new(head, rows.into_iter(), REQUIRED - 1);
    let all_fit = table.widths(columns).len() >= REQUIRED;
    let labels = if all_fit { vec![String::new(); details.len()] } else { table.remove(LABEL) };
    let mut lines = table.lines(columns);
    for ((line, label), details) in lines[1..].iter_mut().zip(labels).zip(details) {
        for note in notes(label, &details, columns) {
            line.push('\n');
            line.push_str(&note);
        }
    }
    lines
}

/// Returns the lines below an event's row. A label that needs a whole line gets no caption.
fn notes(label: String, details: &str, columns: usize) -> Vec<String> {
    let mut notes = Vec::new();
    if !matches!(label.as_str(), "" | "-") {
        let captioned = format!("  label {label}");
        let both = format!("{captioned}; {details}");
        if !details.is_empty() && width(&both) <= columns {
            return vec![both];
        }
        notes.push(if width(&captioned) <= columns { captioned } else { label });
    }
    if !details.is_empty() {
        notes.push(format!("  {details}"));
    }
    notes
}

struct Table {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
    /// The number of leading columns that are never left out.
    required: usize,
}

impl Table {
    fn new<const N: usize>(
        head: [&str; N],
        rows: impl Iterator<Item = [String; N]>,
        required: usize,
    ) -> Self {
        Self { head: head.map(str::to_owned).into(), rows: rows.map(Vec::from).collect(), required }
    }

    /// Removes a column, and returns its cells.
    fn remove(&mut self, column: usize) -> Vec<String> {
        self.head.remove(column);
        self.rows.iter_mut().map(|row| row.remove(column)).collect()
    }

    fn lines(&self, columns: usize) -> Vec<String> {
        let widths = self.widths(columns);
        let rows = [&self.head].into_iter().chain(&self.rows);
        let mut lines: Vec<String> = rows.map(|row| line(row, &widths, columns)).collect();
        let left_out = &self.head[widths.len()..];
        if !left_out.is_empty() {
            lines.push(format!("(widen the terminal or use --json for {})", left_out.join(", ")));
        }
        lines
    }

    /// Returns the widths of the leading columns that fit.
    fn widths(&self, columns: usize) -> Vec<usize> {
        let total = |widths: &[usize]| widths.iter().sum::<usize>() + GAP * (widths.len() - 1);
        let mut widths: Vec<usize> = (0..self.head.len()).map(|column| self.usual_width(column)).collect();
        while total(&widths[..self.required]) > columns {
            let reducible = (0..self.required).filter(|&column| widths[column] > width(&self.head[column]));
            let Some(column) = reducible.max_by_key(|&column| widths[column]) else { break };
            widths[column] = self.widest(column, widths[column] - 1);
        }
        while widths.len() > self.required && total(&widths) > columns {
            widths.pop();
        }
        // Unusually long cells get the space that is left.
        for column in 0..widths.len() {
            let spare = columns.saturating_sub(total(&widths));
            widths[column] = self.widest(column, widths[column] + spare);
        }
        widths
    }

    /// Returns a column's width without the cells that far exceed its median, because one long key or label must
    /// not take columns from every row.
    fn usual_width(&self, column: usize) -> usize {
        let mut widths: Vec<usize> = self.rows.iter().map(|row| width(&row[column])).collect();
        widths.sort_unstable();
        let median = widths.get(widths.len().saturating_sub(1) / 2).copied().unwrap_or_default();
        self.widest(column, ORDINARY_WIDTH.max(median + median / 2))
    }

    /// Returns the width that a column needs for its header and its cells of at most `limit`.
    fn widest(&self, column: usize, limit: usize) -> usize {
        let widths = self.rows.iter().map(|row| width(&row[column]));
        widths.filter(|&width| width <= limit).fold(width(&self.head[column]), usize::max)
    }
}

/// Aligns a row's cells. After a cell that is wider than its column, the row continues on another line.
fn line(cells: &[String], widths: &[usize], columns: usize) -> String {
    let mut text = String::new();
    let mut used = 0;
    let mut column_start = 0;
    for (cell, column_width) in cells.iter().zip(widths) {
        let start = column_start.min(columns.saturating_sub(width(cell)));
        column_start += column_width + GAP;
        if cell.is_empty() {
            continue;
        }
        if used > 0 && used + GAP > start {
            text.push('\n');
            used = 0;
        }
        text += &" ".repeat(start - used);
        text += cell;
        used = start + width(cell);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: [&str; 6] = ["KEY", "HOLDER", "HELD", "WAITING", "LEFT", "TOKEN"];

    fn rendered(rows: &[[&str; 2]], columns: usize) -> String {
        let cells = |&[key, holder]: &[&str; 2]| {
            [key, holder, "1.0s", "0", "9.0s", "1884837828011768"].map(str::to_owned)
        };
        render(HEAD, rows.iter().map(cells), columns).join("\n")
    }

    #[test]
    fn the_last_columns_are_left_out_and_named() {
        let expected = "\
KEY     HOLDER  HELD  WAITING  LEFT
report  ada     1.0s  0        9.0s
(widen the terminal or use --json for TOKEN)";
        assert_eq!(rendered(&[["report", "ada"]], 40), expected);
    }

    #[test]
    fn one_long_key_does_not_take_columns_from_other_rows() {
        let text = rendered(&[["report", "ada"], [&"k".repeat(50), "ada"]], 60);
        assert!(text.contains("\nreport  ada     1.0s  0        9.0s  1884837828011768\n"), "{text}");
    }

    #[test]
    fn one_long_key_stays_on_its_line_if_that_costs_no_column() {
        let text = rendered(&[["report", "ada"], [&"k".repeat(33), "ada"]], 80);
        assert!(text.lines().count() == 3 && text.contains("1884837828011768"), "{text}");
    }

    #[test]
    fn rows_that_need_two_lines_anyway_keep_their_columns() {
        let text = rendered(&[[&"k".repeat(70), "ada"]], 80);
        assert!(text.lines().count() == 3 && text.ends_with("1884837828011768"), "{text}");
    }

    #[test]
    fn an_event_keeps_its_time_and_label_at_every_width() {
        let time = "2026-12-01T02:00:00Z";
        for length in 1..=50 {
            for columns in 1..=120 {
                let label = "x".repeat(length);
                let row = ["deploy/production", &label, "job succeeded", time].map(str::to_owned);
                let events = [(row, "number 1".to_owned())].into_iter();
                let text = render_events(["KEY", "LABEL", "EVENT", "START"], events, columns).join("\n");
                assert!([time, &label, "number 1"].iter().all(|part| text.contains(part)), "{text}");
                assert!(text.lines().all(|line| width(line) <= columns.max(60)), "{text}");
            }
        }
    }

    #[test]
    fn long_keys_and_holders_stay_whole_and_do_not_wrap() {
        let key = "k".repeat(70);
        let holder = "語".repeat(35);
        let rows = [[key.as_str(), "ada"], ["report", holder.as_str()], [key.as_str(), holder.as_str()]];
        let text = rendered(&rows, 80);
        assert!(text.lines().all(|line| width(line) <= 80), "{text}");
        assert_eq!([text.matches(&key).count(), text.matches(&holder).count()], [2, 2]);
        assert!(rendered(&rows, 1).contains(&key));
    }
}
