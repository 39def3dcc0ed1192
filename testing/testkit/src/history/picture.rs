//! Draws the operations around a breach.

use std::fmt::Write as _;

use super::Breach;
use super::events::{Call, Event};

const SECOND: u64 = 1_000_000_000;
/// The time shown before and after the evidence.
const MARGIN: u64 = 3 * SECOND;
/// The most time shown, up to the end of the evidence.
const MAX_SPAN: u64 = 60 * SECOND;
const TEXT_WIDTH: u64 = 430;
const BARS_WIDTH: u64 = 900;
const ROW: usize = 14;
/// The rows above the first event.
const HEAD_ROWS: usize = 4;

/// Returns an SVG image with the evidence, the calls on its keys, its clients' pauses and the faults.
#[must_use]
pub fn picture(breach: &Breach, events: &[Event]) -> String {
    let end = breach.time() + MARGIN;
    let first = breach.evidence.iter().map(|event| event.span().0).min().unwrap_or_default();
    let start = first.saturating_sub(MARGIN).max(end.saturating_sub(MAX_SPAN));
    let is_shown = |event: &&Event| {
        let (began, ended) = event.span();
        began < end && ended > start && is_related(event, breach) && !breach.evidence.contains(event)
    };
    let mut rows: Vec<&Event> = events.iter().filter(is_shown).chain(&breach.evidence).collect();
    rows.sort_by_key(|event| (rank(event, breach), event.span()));
    let x = |at: u64| TEXT_WIDTH + (at.clamp(start, end) - start) * BARS_WIDTH / (end - start);
    let height = (rows.len() + HEAD_ROWS + 1) * ROW;
    let mut body = text(4, ROW, true, breach.what);
    body += &text(4, 2 * ROW, false, "grey: call; blue: work; orange: pause; purple: fault; red: evidence");
    let step = (end - start).div_ceil(12 * SECOND);
    for second in (start.div_ceil(SECOND)..=end / SECOND).filter(|second| second % step == 0) {
        let at = x(second * SECOND);
        body += &text(at, 3 * ROW, false, &format!("{second} s"));
        let _ = write!(body, r##"<path d="M{at} {}V{height}" stroke="#ddd"/>"##, 3 * ROW);
    }
    for (row, event) in rows.into_iter().enumerate() {
        let y = (row + HEAD_ROWS + 1) * ROW;
        let is_evidence = breach.evidence.contains(event);
        body += &text(4, y, is_evidence, &describe(event));
        for (began, ended, colour) in bars(event, is_evidence) {
            let width = x(ended).saturating_sub(x(began)).max(1);
            let _ = write!(
                body,
                r#"<rect x="{}" y="{}" width="{width}" height="9" fill="{colour}"/>"#,
                x(began),
                y - 9
            );
        }
        body.push('\n');
    }
    let width = TEXT_WIDTH + BARS_WIDTH + 40;
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="11">
<rect width="100%" height="100%" fill="white"/>
{body}</svg>
"#
    )
}

/// Orders the rows: the evidence, pauses, faults, and then the other calls.
fn rank(event: &Event, breach: &Breach) -> u8 {
    match event {
        _ if breach.evidence.contains(event) => 0,
        Event::Pause(_) => 1,
        Event::Fault { .. } => 2,
        _ => 3,
    }
}

fn is_related(event: &Event, breach: &Breach) -> bool {
    let relates = |evidence: &Event| match (event, evidence) {
        (Event::Fault { .. }, _) => true,
        (Event::Pause(pause), Event::Call(call)) => pause.client == call.client,
        (Event::Pause(pause), Event::Promise(promise)) => promise.client == Some(pause.client),
        (Event::Call(call), Event::Call(other)) => call.keys.iter().any(|key| other.keys.contains(key)),
        (Event::Call(call), Event::View(view)) => call.keys.contains(&view.key),
        (Event::Call(call), Event::Listing(listing)) => call.keys.contains(&listing.key),
        (Event::Call(call), Event::Promise(promise)) => promise.client.is_none_or(|it| it == call.client),
        _ => false,
    };
    breach.evidence.iter().any(relates)
}

fn bars(event: &Event, is_evidence: bool) -> Vec<(u64, u64, &'static str)> {
    let (began, ended) = event.span();
    let colour = |usual| if is_evidence { "crimson" } else { usual };
    match event {
        Event::Call(Call { work: Some(work), .. }) => {
            vec![(began, ended, "lightgrey"), (work.from, work.until, colour("steelblue"))]
        }
        Event::Pause(_) => vec![(began, ended, "orange")],
        Event::Fault { .. } => vec![(began, ended, "plum")],
        _ => vec![(began, ended, colour("lightgrey"))],
    }
}

fn describe(event: &Event) -> String {
    match event {
        Event::Call(Call { id, client, keys, result, work, job, .. }) => {
            let token = work.map_or_default(|work| format!(", token {}/{}", work.token, work.slot));
            let number = job.map_or_default(|job| format!(" #{}", job.number));
            format!("call {id}, client {client}, {}{number}: {result:?}{token}", keys.join("+"))
        }
        Event::Pause(pause) => format!("client {} paused", pause.client),
        Event::View(view) => {
            let calls: Vec<u64> = view.holders.iter().map(|holder| holder.call).collect();
            format!("client {} sees calls {calls:?} hold {}", view.client, view.key)
        }
        Event::Listing(listing) => format!("{} is listed with number {}", listing.key, listing.number),
        Event::RejectedWrite(write) => format!("a write of call {} is rejected", write.call),
        Event::Break(broken) => format!("token {} is broken", broken.token),
        Event::Promise(promise) => format!("promise to client {:?}: {:?}", promise.client, promise.terms),
        Event::SlowLink(_) => "slow link".to_owned(),
        Event::Fault { name, .. } => name.clone(),
    }
}

fn text(x: u64, y: usize, is_bold: bool, content: &str) -> String {
    let weight = if is_bold { "bold" } else { "normal" };
    let escaped = content.replace('&', "&amp;").replace('<', "&lt;");
    format!(r#"<text x="{x}" y="{y}" font-weight="{weight}">{escaped}</text>"#)
}
