//! The human-readable report.

use std::fmt::Write as _;

use super::{CaseReport, NO_PASS, Report};
use crate::case::{Failure, Level, Outcome};
use crate::transcript::Line;

/// The number of lines shown from the end of a transcript.
const MAX_LINES: usize = 24;
/// The limit for a generated sequence, whose reader has no other source for its first steps.
const MAX_SEQUENCE_LINES: usize = 200;

/// Renders a human-readable report of the cases that did not pass or were retried.
///
/// One-line summaries come first, followed by each failure's requirement and transcript. Identical failures
/// are grouped, and only the first handshake is shown in full.
#[must_use]
pub fn text(report: &Report) -> String {
    let mut text = String::new();
    // Writing to a `String` never fails.
    _ = write(&mut text, report);
    text
}

fn write(out: &mut String, report: &Report) -> std::fmt::Result {
    if let Some(error) = &report.setup_error {
        return writeln!(out, "cannot test {}: {error}", report.subject);
    }
    let groups = groups(report);
    if groups.len() > 1 {
        groups.iter().try_for_each(|group| write_headline(out, group))?;
        writeln!(out)?;
    }
    let mut is_handshake_shown = false;
    for group in &groups {
        write_failure(out, group, &mut is_handshake_shown)?;
    }
    write_others(out, report)?;
    write_summary(out, report)
}

/// Cases that failed in the same way.
type Group<'a> = Vec<(&'a CaseReport, &'a Failure)>;

fn groups(report: &Report) -> Vec<Group<'_>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    for case in report.failed() {
        let (Outcome::Failed(failure) | Outcome::Inconclusive(failure)) = &case.outcome else { continue };
        match groups.iter_mut().find(|group| is_same_failure(group[0], (case, failure))) {
            Some(group) => group.push((case, failure)),
            None => groups.push(vec![(case, failure)]),
        }
    }
    groups
}

/// Returns whether two failures are identical apart from their case ids, timestamps and handshakes.
fn is_same_failure(one: (&CaseReport, &Failure), other: (&CaseReport, &Failure)) -> bool {
    let is_same_kind = std::mem::discriminant(&one.0.outcome) == std::mem::discriminant(&other.0.outcome);
    let content = |line: &Line| (line.who.clone(), line.direction, line.bytes.clone(), line.meaning.clone());
    let lines = |case: &CaseReport| {
        case.transcript.iter().filter(|line| !line.is_handshake).map(content).collect::<Vec<_>>()
    };
    is_same_kind && one.1 == other.1 && lines(one.0) == lines(other.0)
}

/// Writes the one-line summary of a group of failures.
fn write_headline(out: &mut String, group: &Group<'_>) -> std::fmt::Result {
    let (case, Failure { got, right }) = group[0];
    let word = match &case.outcome {
        Outcome::Inconclusive(_) => "INCONCLUSIVE (test machine overloaded)",
        _ => "FAILED",
    };
    write!(out, "{word} {}", case.info.id)?;
    if group.len() > 1 {
        write!(out, " and {} more", group.len() - 1)?;
    }
    writeln!(out, ": {got}; expected: {}", right.join(", or: "))
}

fn write_failure(out: &mut String, group: &Group<'_>, is_handshake_shown: &mut bool) -> std::fmt::Result {
    write_headline(out, group)?;
    let (case, _) = group[0];
    let level = match case.info.level {
        Level::Must => "MUST",
        Level::Should => "SHOULD",
    };
    writeln!(out, "    {} ({level}, {})", case.info.requirement, case.info.clauses.join(", "))?;
    if group.len() > 1 {
        let others: Vec<_> = group[1..].iter().map(|(case, _)| case.info.id).collect();
        writeln!(out, "    Same failure in: {}", others.join(", "))?;
    }
    let steps = steps(&case.transcript);
    let limit = if case.info.id.starts_with("sequences/") { MAX_SEQUENCE_LINES } else { MAX_LINES };
    let omitted = steps.len().saturating_sub(limit);
    if omitted > 0 {
        writeln!(out, "              ... {omitted} earlier lines omitted (see --json)")?;
    }
    for step in &steps[omitted..] {
        match step {
            Step::Line(line) => writeln!(out, "  {line}")?,
            Step::Handshake(lines) if !*is_handshake_shown => {
                *is_handshake_shown = true;
                lines.iter().try_for_each(|line| writeln!(out, "  {line}"))?;
            }
            Step::Handshake(lines) => {
                let Line { at, who, .. } = lines[lines.len() - 1];
                writeln!(
                    out,
                    "  {:8.3} s  {who} -- connected and authenticated, as above",
                    at.as_secs_f64()
                )?;
            }
        }
    }
    writeln!(out)
}

/// One entry of a displayed transcript.
enum Step<'a> {
    Line(&'a Line),
    /// All lines of one handshake. Never empty.
    Handshake(Vec<&'a Line>),
}

/// Collapses each handshake into one step, placed at the handshake's last line.
fn steps(transcript: &[Line]) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for (at, line) in transcript.iter().enumerate() {
        let is_same_handshake = |other: &&Line| other.is_handshake && other.who == line.who;
        if !line.is_handshake {
            steps.push(Step::Line(line));
        } else if !transcript[at + 1..].iter().any(|other| is_same_handshake(&other)) {
            steps.push(Step::Handshake(transcript.iter().filter(is_same_handshake).collect()));
        }
    }
    steps
}

fn write_summary(out: &mut String, report: &Report) -> std::fmt::Result {
    let count = |is: fn(&CaseReport) -> bool| report.cases.iter().filter(|case| is(case)).count();
    let passed = count(|case| matches!(case.outcome, Outcome::Passed));
    let failed = count(|case| matches!(case.outcome, Outcome::Failed(_)));
    write!(out, "{}: {passed} passed, {failed} failed", report.subject)?;
    let weak = count(|case| matches!(case.outcome, Outcome::Failed(_)) && case.info.level == Level::Should);
    if weak > 0 {
        write!(out, " ({weak} of them only SHOULD)")?;
    }
    for (count, what) in [
        (count(|case| matches!(case.outcome, Outcome::Inconclusive(_))), "inconclusive"),
        (count(|case| matches!(case.outcome, Outcome::NotRun(_))), "not run"),
        (count(|case| matches!(case.outcome, Outcome::KnownGap { .. })), "known gaps"),
        (count(|case| case.retries().next().is_some()), "retried"),
    ] {
        if count > 0 {
            write!(out, ", {count} {what}")?;
        }
    }
    writeln!(out, " (seed {})", report.seed)
}

fn write_others(out: &mut String, report: &Report) -> std::fmt::Result {
    for case in &report.cases {
        match &case.outcome {
            Outcome::NotRun(reason) => writeln!(out, "not run: {}: {reason}", case.info.id)?,
            Outcome::KnownGap { reason, .. } => writeln!(out, "known gap: {}: {reason}", case.info.id)?,
            _ => {}
        }
        case.retries().try_for_each(|cause| writeln!(out, "retried: {}: {cause}", case.info.id))?;
    }
    for glob in &report.stale_gaps {
        writeln!(out, "STALE known gap `{glob}`: no matching case failed; remove the entry")?;
    }
    if report.lacks_a_pass() {
        writeln!(out, "FAILED: {NO_PASS}")?;
    }
    Ok(())
}
