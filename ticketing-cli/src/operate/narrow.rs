//! The layout of a listing whose usual rows would wrap on the terminal. It puts the key and its holder first.

use std::io::{self, IsTerminal as _};

use crate::streams::{columns, width};

/// The number of leading columns that are never left out.
const REQUIRED: usize = 3;
/// One long key or label must not widen every row.
const MAX_WIDTH: usize = 32;
const GAP: usize = 2;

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
    let rows: Vec<[String; N]> = [head.map(str::to_owned)].into_iter().chain(rows).collect();
    let widest = |column: usize| {
        let widths = rows.iter().map(|row| width(&row[column]));
        widths.filter(|&width| width <= MAX_WIDTH).max().unwrap_or_default()
    };
    let mut widths: Vec<usize> = (0..N).map(widest).collect();
    while widths.iter().sum::<usize>() + GAP * (widths.len() - 1) > columns {
        if widths.len() > REQUIRED {
            widths.pop();
        } else if let Some(width @ 1..) = widths.iter_mut().max() {
            *width -= 1;
        } else {
            break;
        }
    }
    let mut lines: Vec<String> = rows.iter().map(|row| line(row, &widths, columns)).collect();
    if widths.len() < N {
        lines.push(format!("(widen the terminal or use --json for {})", head[widths.len()..].join(", ")));
    }
    lines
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
