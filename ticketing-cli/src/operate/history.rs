//! `ticketing locks history` and `ticketing locks recent`.

use ticketing_program::admin::EndedHolds;
use ticketing_program::admin::history::{Coverage, Event, History};
use ticketing_program::{Escaped, EscapedKey, output, try_report, unescape_key, unless_closed};

use super::args::{HistoryArgs, RecentArgs};
use super::endpoint::{AdminClient, encoded};
use super::{narrow, table};
use crate::align::{cell_width, padded};
use crate::exit::{Failure, say};
use crate::json::json;

const HEAD: [&str; 8] = ["START", "END", "DURATION", "EVENT", "KEY", "LABEL", "TOKEN", "DETAILS"];

pub(super) fn history(args: &HistoryArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let History { mut events, has_more, coverage, .. } = find(&endpoint, args)?;
    events.reverse();
    events.sort_by(|one, other| start(one).cmp(start(other)));
    let lines = match args.json {
        true => events.iter().map(json).collect(),
        false => fit(&events),
    };
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    unless_closed(try_report(format_args!("{text}")))?;
    if events.is_empty() {
        say(format_args!("no matching event is known; holds and waits under a second are not recorded"));
    }
    if has_more {
        say(format_args!("earlier events were left out; name a key, or raise --limit"));
    }
    for note in notes(&coverage) {
        say(format_args!("{note}"));
    }
    Ok(())
}

pub(super) fn recent(args: &RecentArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let EndedHolds { ended, known_since, warnings, .. } = endpoint.fetch("/api/recent")?;
    let mut lines = Vec::new();
    if args.json {
        lines = ended.iter().map(json).collect();
    } else if !ended.is_empty() {
        lines.push(table::ENDED_HEAD.to_owned());
        lines.extend(ended.iter().map(table::ended_line));
        if let Some(columns) = narrow::exceeded_width(&lines) {
            let rows = ended.iter().map(|hold| (table::ended_cells(hold), String::new()));
            lines = narrow::render_events(table::NARROW_ENDED_HEAD, rows, columns);
        }
    }
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    output(format_args!("{text}"))?;
    match (known_since.as_deref().map(second), ended.is_empty()) {
        _ if args.json => {}
        (Some(since), true) => say(format_args!("no hold has expired or been broken since {since}")),
        (Some(since), false) => say(format_args!("expiries and breaks are known since {since}")),
        (None, true) => say(format_args!("the server knows of no hold that has expired or been broken")),
        (None, false) => {}
    }
    for warning in warnings {
        say(format_args!("warning: {}", Escaped(&warning)));
    }
    Ok(())
}

/// Fetches the events. A key that contains `\u{HEX}` is taken literally if such a key has any.
fn find(endpoint: &AdminClient, args: &HistoryArgs) -> Result<History, Failure> {
    let since = args.since.map_or_default(|since| format!("&since={}", since.as_secs_f64().ceil()));
    let path = format!("/api/history?limit={}{since}", args.limit);
    let Some(key) = &args.key else { return endpoint.fetch(&path) };
    let of_key = |key: &str| endpoint.fetch::<History>(&format!("{path}&key={}", encoded(key)));
    let decoded = unescape_key(key);
    match of_key(key) {
        Ok(found) if !found.events.is_empty() => Ok(found),
        _ if decoded != *key => of_key(&decoded),
        result => result,
    }
}

/// Says how far back the events are complete.
fn notes(coverage: &Coverage) -> Vec<String> {
    let Coverage { known_since, known_until, waits_known_since, trimmed, warnings } = coverage;
    let holds = match (known_since.as_deref().map(second), known_until.as_deref().map(second)) {
        (Some(since), Some(until)) => format!("holds and jobs are known from {since} until {until}"),
        (Some(since), None) => format!("holds and jobs are known since {since}"),
        (None, _) => "no period of holds and jobs is known".to_owned(),
    };
    let waits = match waits_known_since {
        Some(since) => format!("waits since {}", second(since)),
        None => "waits may be missing, because no leader responded".to_owned(),
    };
    let mut notes = vec![format!("{holds}, and {waits}; for earlier events, see the servers' logs")];
    for busy in trimmed {
        notes.push(format!(
            "the busy key {} is known only since {}",
            EscapedKey(&busy.key),
            second(&busy.known_since)
        ));
    }
    notes.extend(warnings.iter().map(|warning| format!("warning: {}", Escaped(warning))));
    notes
}

/// Formats the events for the width of stdout.
fn fit(events: &[Event]) -> Vec<String> {
    let lines = render(events);
    let Some(columns) = narrow::exceeded_width(&lines) else { return lines };
    narrow_lines(events, columns)
}

/// Formats the events for a narrow terminal, where an event's details get an indented line.
pub(super) fn narrow_lines(events: &[Event], columns: usize) -> Vec<String> {
    let rows = events.iter().map(|event| (narrow_order(cells(event)), narrow_details(event)));
    narrow::render_events(narrow_order(HEAD), rows, columns)
}

/// Returns the details, with the end if it is the only known time, because its column may be left out.
fn narrow_details(event: &Event) -> String {
    let details = details(event);
    if event.started_at.is_some() {
        return details;
    }
    let separator = if details.is_empty() { "" } else { "; " };
    format!("ended {}{separator}{details}", second(&event.ended_at))
}

/// Orders the cells of a row for a narrow terminal, without the details.
fn narrow_order<T>([start, end, duration, event, key, label, token, _]: [T; 8]) -> [T; 7] {
    [key, label, event, start, duration, token, end]
}

fn render(events: &[Event]) -> Vec<String> {
    if events.is_empty() {
        return Vec::new();
    }
    let rows: Vec<[String; 8]> =
        [HEAD.map(str::to_owned)].into_iter().chain(events.iter().map(cells)).collect();
    let width = |column: usize| rows.iter().map(|row| cell_width(&row[column])).max().unwrap_or_default();
    // One long key or label must not widen every row.
    let widths: Vec<usize> = (0..HEAD.len()).map(|column| width(column).min(32)).collect();
    let line = |row: &[String; 8]| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, &width)| padded(cell, width)).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

fn cells(event: &Event) -> [String; 8] {
    let bound = if event.started_at.is_some() { "" } else { ">=" };
    let end = second(&event.ended_at);
    let is_same_day = event.started_at.as_ref().is_some_and(|start| start.get(..10) == end.get(..10));
    [
        event.started_at.as_deref().map_or_else(|| "unknown".to_owned(), second),
        if is_same_day { end.rsplit('T').next().unwrap_or_default().to_owned() } else { end },
        format!("{bound}{}", duration(event.seconds)),
        Escaped(&format!("{} {}", event.kind, event.outcome.replace('_', " "))).to_string(),
        keys(&event.keys),
        Escaped(event.label.as_deref().unwrap_or("-")).to_string(),
        event.token.map_or_else(|| "-".to_owned(), |token| token.to_string()),
        details(event),
    ]
}

fn details(event: &Event) -> String {
    if let Some(blocker) = &event.blocker {
        let label = Escaped(blocker.label.as_deref().unwrap_or("a holder without a label"));
        format!("behind {label} (token {})", blocker.token)
    } else if let Some(number) = event.number {
        format!("number {number}")
    } else {
        let slot = event.slot.map(|slot| format!("slot {slot}"));
        let reason = event.reason.as_deref().map(|reason| Escaped(reason).to_string());
        slot.into_iter().chain(reason).collect::<Vec<_>>().join(": ")
    }
}

fn start(event: &Event) -> &str {
    event.started_at.as_ref().unwrap_or(&event.ended_at)
}

fn keys(keys: &[String]) -> String {
    keys.iter().map(|key| EscapedKey(key).to_string()).collect::<Vec<_>>().join(",")
}

/// Drops the milliseconds of a timestamp.
fn second(timestamp: &str) -> String {
    format!("{}Z", timestamp.split(['.', 'Z']).next().unwrap_or_default())
}

/// Formats seconds as `4.2s`, `20m03s` or `3h05m`.
fn duration(seconds: f64) -> String {
    match seconds.round() as u64 {
        0..60 => format!("{seconds:.1}s"),
        whole @ 60..3600 => format!("{}m{:02}s", whole / 60, whole % 60),
        whole => format!("{}h{:02}m", whole / 3600, whole / 60 % 60),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_show_blockers_unknown_starts_and_escaped_text() {
        let events = json!([
            {"kind": "hold", "keys": ["a", "b"], "label": "x\n", "token": 7, "started_at": null,
             "ended_at": "2026-12-01T02:20:03.100Z", "seconds": 11_100.0, "outcome": "expired"},
            {"kind": "wait", "keys": ["a"], "label": null, "token": null, "started_at": "2026-12-01T02:00:00.100Z",
             "ended_at": "2026-12-01T02:20:03.100Z", "seconds": 1203.0, "outcome": "timed_out",
             "blocker": {"label": "x\n", "token": 7}},
        ]);
        let rendered = render(&serde_json::from_value::<Vec<Event>>(events).unwrap());
        let lines = [
            r"START                 END                   DURATION  EVENT           KEY  LABEL   TOKEN  DETAILS",
            r"unknown               2026-12-01T02:20:03Z  >=3h05m   hold expired    a,b  x\u{a}  7",
            r"2026-12-01T02:00:00Z  02:20:03Z             20m03s    wait timed out  a    -       -      behind x\u{a} (token 7)",
        ];
        assert_eq!(rendered, lines);
    }
}
