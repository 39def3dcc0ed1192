//! Writes each notable event to the log, up to a rate limit.

use std::time::{Duration, Instant};

use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::label::Label;
use ticketing_proto::lock::history::{Ending, Notable};
use tracing::info;

use super::buffer::Event;
use crate::calendar::utc_millis;

/// The most lines per [`WINDOW`] of each class.
pub(super) const LIMIT: u32 = 100;
const WINDOW: Duration = Duration::from_secs(1);

/// Classes have separate limits, so that routine events cannot crowd out the rare ones.
#[derive(Clone, Copy)]
enum Class {
    Routine,
    Expiry,
    JobOrBreak,
}

#[derive(Default)]
pub(super) struct Lines {
    window_end: Option<Instant>,
    /// The lines in this window, by class.
    written: [u32; 3],
    /// The events left out since the last summary.
    unlogged: u64,
    pub(super) unlogged_total: u64,
}

impl Lines {
    pub(super) fn write(&mut self, now: Instant, event: &Event, break_reason: Option<&str>) {
        if self.window_end.is_none_or(|end| end <= now) {
            self.summarize();
            self.window_end = Some(now + WINDOW);
            self.written = [0; 3];
        }
        let class = match event.what.outcome {
            Ending::Expired => Class::Expiry,
            Ending::Broken | Ending::Succeeded(_) | Ending::Failed(_) => Class::JobOrBreak,
            _ => Class::Routine,
        };
        let written = &mut self.written[class as usize];
        if *written < LIMIT {
            *written += 1;
            log(event, break_reason);
        } else {
            self.unlogged += 1;
            self.unlogged_total += 1;
        }
    }

    /// Returns when to report the events that were left out, if there are any.
    pub(super) fn summary_due(&self) -> Option<Instant> {
        self.window_end.filter(|_| self.unlogged > 0)
    }

    pub(super) fn summarize_if_due(&mut self, now: Instant) {
        if self.summary_due().is_some_and(|due| due <= now) {
            self.summarize();
        }
    }

    pub(super) fn summarize(&mut self) {
        let suppressed = std::mem::take(&mut self.unlogged);
        if suppressed > 0 {
            info!(suppressed, "too many holds, waits or jobs ended to log them all");
        }
    }
}

fn log(event: &Event, break_reason: Option<&str>) {
    let Notable { keys, label, token, outcome, duration, is_start_known, blocker, .. } = &event.what;
    // Keys contain no spaces.
    let key = keys.iter().map(Key::as_str).collect::<Vec<_>>().join(" ");
    let start = if *is_start_known { utc_millis(event.start()) } else { "unknown".to_owned() };
    let seconds = duration.as_millis() as f64 / 1e3;
    let number = if let Ending::Succeeded(number) = outcome { Some(*number) } else { None };
    let reason = if let Ending::Failed(reason) = outcome { text(reason) } else { break_reason };
    let blocker = blocker.as_ref().filter(|_| outcome.kind() == "wait");
    info!(
        ?key,
        label = text(label).map(debug),
        token = token.map(Token::value),
        slot = event.slot(),
        start,
        duration = is_start_known.then_some(seconds),
        min_duration = (!is_start_known).then_some(seconds),
        outcome = outcome.as_str(),
        number,
        reason = reason.map(debug),
        blocker = blocker.and_then(|blocker| text(&blocker.label)).map(debug),
        blocker_token = blocker.map(|blocker| blocker.token.value()),
        "{} {}",
        outcome.kind(),
        if *outcome == Ending::Waiting { "continues" } else { "ended" }
    );
}

/// Returns a label unless it is empty. Log it with `Debug`, which quotes it and escapes invisible characters.
fn text(label: &Label) -> Option<&str> {
    Some(label.as_str()).filter(|text| !text.is_empty())
}
