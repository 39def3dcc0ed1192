//! Renders the screen of `ticketing top`.

use std::cmp::Reverse;
use std::time::Duration;

use ticketing_program::admin::{Lock, ReservedKey, Status, Totals};

use super::args::Order;
use super::status::{node_local, readiness, totals};
use super::table::{self, Widths};
use crate::align::shortened;
use crate::display::span;

/// The number of header and footer rows.
pub(super) const RESERVED_ROWS: u16 = 8;

/// The data for one frame.
pub(super) struct View<'a> {
    pub(super) address: &'a str,
    /// The reason why the data is out of date.
    pub(super) error: Option<&'a str>,
    pub(super) status: &'a Status,
    /// The time since the previous sample, and that sample's totals.
    pub(super) before: Option<(Duration, &'a Totals)>,
    pub(super) order: Order,
    pub(super) locks: &'a [Lock],
    pub(super) reserved: &'a [ReservedKey],
}

/// Returns the screen's lines. One that exceeds `columns` is cut, and ends in a mark.
pub(super) fn lines(view: &View<'_>, columns: u16, rows: u16) -> Vec<String> {
    let status = view.status;
    let mut lines = vec![
        match view.error {
            None => format!("ticketing {} on {}: {}", status.version, view.address, readiness(status)),
            Some(error) => format!("OUT OF DATE: {error}"),
        },
        format!(
            "locks {}   waiting {}   oldest wait {}   in flight {}   connections {}{}",
            status.keys.used,
            status.waiters.used,
            status.oldest_wait_seconds.map_or_else(|| "-".to_owned(), span),
            status.acquires.used,
            status.connections,
            node_local(status),
        ),
    ];
    lines.extend(rates(view));
    let gates =
        [("locks", &status.keys), ("waiters", &status.waiters), ("acquires in flight", &status.acquires)];
    let closed: Vec<&str> =
        gates.into_iter().filter(|(_, gate)| gate.is_closed).map(|(name, _)| name).collect();
    lines.push(match closed.is_empty() {
        true => String::new(),
        false => format!("AT CAPACITY, rejecting new: {}", closed.join(", ")),
    });
    let held = view.locks.iter().map(|hold| hold.key.as_str());
    let reserved = view.reserved.iter().map(|reserved| reserved.key.as_str());
    let widths = Widths::new(columns.into(), held.chain(reserved));
    lines.push(table::short_head(widths));
    let room = usize::from(rows.saturating_sub(RESERVED_ROWS));
    lines.extend(lock_rows(view, widths).into_iter().take(room));
    lines.resize(usize::from(rows.saturating_sub(1)), String::new());
    let marked =
        |order, text: &str| if view.order == order { format!("[{text}]") } else { format!(" {text} ") };
    lines.push(format!(
        "{} {} {}  q quit",
        marked(Order::Age, "a longest held"),
        marked(Order::Queue, "w most waiters"),
        marked(Order::Lease, "l soonest to expire"),
    ));
    lines
        .iter()
        .map(|line| shortened(line.trim_end().to_owned(), columns.into()).unwrap_or_default())
        .collect()
}

/// Returns a row for each hold and reserved key, in the view's order.
fn lock_rows(view: &View<'_>, widths: Widths) -> Vec<String> {
    let mut rows = Vec::new();
    for hold in view.locks {
        rows.push((hold.waiters, table::short_line(hold, widths)));
        if let Some(sharing) = hold.sharing.as_ref().filter(|sharing| sharing.has_more) {
            let more = format!("{:37}... {} holders; see `locks show`", "", sharing.holder_count);
            rows.push((hold.waiters, more));
        }
    }
    rows.extend(view.reserved.iter().map(|key| (key.waiters, table::short_reserved_line(key, widths))));
    if view.order == Order::Queue {
        rows.sort_by_key(|&(waiters, _)| Reverse(waiters));
    }
    rows.into_iter().map(|(_, row)| row).collect()
}

/// Formats the per-second rates since the previous sample.
fn rates(view: &View<'_>) -> [String; 2] {
    let Some((span, before)) = view.before else { return [String::new(), String::new()] };
    let (now, here) = totals(view.status);
    let rate =
        |now: u64, before: u64| format!("{:.0}", now.saturating_sub(before) as f64 / span.as_secs_f64());
    let waited = now.granted_after_wait.saturating_sub(before.granted_after_wait);
    let mean = (waited > 0).then(|| (now.wait_seconds - before.wait_seconds).max(0.0) / waited as f64);
    [
        format!(
            "acquires/s{here}: {} immediate   {} waited (mean {})   {} timed out   {} busy",
            rate(now.granted_at_once, before.granted_at_once),
            rate(now.granted_after_wait, before.granted_after_wait),
            mean.map_or_else(|| "-".to_owned(), |mean| format!("{mean:.3}s")),
            rate(now.timed_out, before.timed_out),
            rate(now.busy, before.busy),
        ),
        format!(
            "holds/s{here}: {} released   {} expired   {} broken",
            rate(now.released, before.released),
            rate(now.expired, before.expired),
            rate(now.broken, before.broken),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use ticketing_program::admin::Gate;

    use super::*;

    #[test]
    fn the_screen_fits_a_small_terminal_and_shows_rates() {
        let gate = |used, is_closed| Gate { used, limit: 10, is_closed };
        let totals = |count| Totals {
            granted_at_once: 100 * count,
            granted_after_wait: 10 * count,
            timed_out: count,
            busy: 0,
            released: 0,
            expired: 0,
            broken: 0,
            wait_seconds: 5.0 * count as f64,
        };
        let status = json!({
            "version": "0.1.0", "is_ready": true, "keys": gate(9, true), "waiters": gate(3, false),
            "acquires": gate(3, false), "oldest_wait_seconds": 1.5, "connections": 4, "unauthenticated": 0,
            "last_token": 7, "totals": totals(3),
        });
        let status: Status = from_value(status).unwrap();
        let locks: Vec<_> = (0..100).map(|at| table::example(&"k".repeat(128), at)).collect();
        let before = totals(1);
        let view = View {
            address: "127.0.0.1:5226",
            error: None,
            status: &status,
            before: Some((Duration::from_secs(2), &before)),
            order: Order::Queue,
            locks: &locks,
            reserved: &[],
        };
        let lines = lines(&view, 80, 24);
        assert!(lines.len() == 24 && lines.iter().all(|line| line.chars().count() <= 80), "{lines:#?}");
        assert!(lines[2].starts_with("acquires/s: 100 immediate   10 waited (mean 0.500s)   1 timed out"));
        assert!(
            lines[4].ends_with("rejecting new: locks") && lines[23].contains("[w most waiters]"),
            "{lines:#?}"
        );
        assert_eq!(lines.iter().filter(|line| line.contains("kkk")).count(), 24 - usize::from(RESERVED_ROWS));
        super::lines(&view, 1, 1);
    }
}
