//! `ticketing locks`.

use std::io::{self, IsTerminal as _};

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use ticketing_program::admin::{Break, Broken, EndedHolds, Labeled, LabeledDetails, LabeledLocks, Lock};
use ticketing_program::{Escaped, EscapedKey, Json, output, try_report, unless_closed};

use super::args::{BreakArgs, ListArgs, LocksArgs, LocksCommand, RecentArgs, ShowArgs};
use super::confirm::{is_confirmed, operator};
use super::endpoint::{AdminClient, encoded};
use super::keys::{find, resolve_key, resolve_prefix};
use super::table::{self, peer};
use crate::exit::{Failure, NOT_ACQUIRED, UNSUPPORTED, say};
use crate::values::span;

/// The admin API's maximum page size.
const PAGE: u16 = 1000;

/// Runs the subcommand and returns the exit code.
pub(crate) fn locks(args: &LocksArgs) -> Result<u8, Failure> {
    match &args.command {
        LocksCommand::List(args) => list(args)?,
        LocksCommand::Show(args) => show(args)?,
        LocksCommand::Break(args) => break_lock(args)?,
        LocksCommand::Recent(args) => recent(args)?,
    }
    Ok(0)
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let order = args.order.map(|order| format!("&order={}", order.as_str())).unwrap_or_default();
    let limit = if args.all { PAGE } else { args.limit };
    let prefix = resolve_prefix(&endpoint, &args.prefix)?;
    // Labels contain spaces, so they would move the fields that scripts read.
    let has_labels = args.labels || io::stdout().is_terminal();
    let label = args.label.as_deref().map(|label| format!("&label={}", encoded(label))).unwrap_or_default();
    let mut from = Some(0);
    let mut is_headed = args.json;
    while let Some(place) = from {
        let path = format!("/api/locks?limit={limit}&from={place}&prefix={}{order}{label}", encoded(&prefix));
        let LabeledLocks { locks, next, behind, .. } = endpoint.fetch(&path)?;
        if !locks.iter().all(|lock| may_match(lock, args)) {
            return Err(Failure::new(UNSUPPORTED, "the server cannot search by label; upgrade it"));
        }
        let mut text = String::new();
        if !is_headed && !locks.is_empty() {
            text = format!("{}\n", table::head(has_labels));
            is_headed = true;
        }
        for lock in &locks {
            text += &if args.json { json(lock)? } else { table::line(lock, has_labels) };
            text.push('\n');
        }
        if !unless_closed(try_report(format_args!("{text}")))? {
            break;
        }
        from = next.filter(|_| args.all);
        if next.is_some() && !args.all {
            say(format_args!("there may be more locks; use --all to list them"));
        }
        if let Some(behind @ 1..) = behind {
            let more = if limit < PAGE { "-n to show up to 1000, or " } else { "" };
            say(format_args!("{behind} more not shown; use {more}--all without --order to list all locks"));
        }
    }
    if !is_headed {
        let whose = match (&args.label, args.prefix.is_empty()) {
            (Some(_), _) => " that match this search",
            (None, false) => " with this prefix",
            (None, true) => "",
        };
        say(format_args!("no locks{whose} are held"));
    }
    Ok(())
}

/// Returns whether `lock` matches `--label`. An older server ignores that filter.
fn may_match(lock: &Labeled<Lock>, args: &ListArgs) -> bool {
    let lower_case = |text: Option<&str>| {
        text.unwrap_or_default().chars().flat_map(char::to_lowercase).collect::<String>()
    };
    lower_case(lock.label.as_deref()).contains(&lower_case(args.label.as_deref()))
}

fn show(args: &ShowArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let found = find(&endpoint, &resolve_key(&endpoint, &args.key, None)?)?;
    if args.json {
        return output(format_args!("{}\n", json(&found)?));
    }
    output(format_args!("{}", render(&found)))
}

fn recent(args: &RecentArgs) -> Result<(), Failure> {
    let EndedHolds { ended, .. } = AdminClient::new(&args.endpoint)?.fetch("/api/recent")?;
    let mut text = String::new();
    if !args.json && ended.is_empty() {
        say(format_args!("no hold has expired or been broken recently"));
    } else if !args.json {
        text = format!("{}\n", table::ENDED_HEAD);
    }
    for hold in &ended {
        text += &if args.json { json(hold)? } else { table::ended_line(hold) };
        text.push('\n');
    }
    output(format_args!("{text}"))
}

fn break_lock(args: &BreakArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let key = resolve_key(&endpoint, &args.key, args.token)?;
    let token = match (args.token, args.yes) {
        (Some(token), true) => token,
        (given, _) => {
            let found = find(&endpoint, &key)?;
            let question = || format!("{}The holder may still be working. Break the lock?", render(&found));
            if !args.yes && !is_confirmed(&question(), "pass --yes to break the lock")? {
                return Err(Failure::new(NOT_ACQUIRED, "cancelled; the lock was not broken"));
            }
            given.unwrap_or(found.lock.inner.token)
        }
    };
    let path = format!("/api/locks/{}/break", encoded(&key));
    let what = Break { token, by: operator(), reason: args.reason.clone() };
    let Broken { key, token, others } = endpoint.post(&path, &what)?;
    let mut text = format!("{}: revoked the hold with token {token}\n", EscapedKey(&key));
    for other in &others {
        text += &format!("{}: also revoked (same token)\n", EscapedKey(other));
    }
    output(format_args!("{text}"))
}

fn render(found: &LabeledDetails) -> String {
    let Lock {
        key, token, others, held_since, held_seconds, lease_left_seconds, waiters, connection, ..
    } = &found.lock.inner;
    let label = found.lock.label.as_ref().map(|label| format!("  label    {}\n", Escaped(label)));
    let label = label.unwrap_or_default();
    let with = |other: &String| format!("  with     {} (released together)\n", EscapedKey(other));
    let with: String = others.iter().map(with).collect();
    let mut text = format!(
        "{}\n  token    {token}\n  held     for {}, since {held_since}\n  left     {} at most\n  by       {}\n{label}{with}  waiting  {waiters}\n",
        EscapedKey(key),
        span(*held_seconds),
        span(*lease_left_seconds),
        peer(found.lock.inner.peer.as_deref(), found.lock.via.as_deref(), *connection),
    );
    for Labeled { inner: waiter, label, via, .. } in &found.queue {
        let left = waiter
            .wait_left_seconds
            .map_or_else(|| "no timeout".to_owned(), |left| format!("times out in {}", span(left)));
        let from = peer(waiter.peer.as_deref(), via.as_deref(), Some(waiter.connection));
        text += &format!("           {from} waiting for {}, {left}", span(waiter.waited_seconds));
        text.extend(label.as_ref().map(|label| format!(": {}", Escaped(label))));
        text.push('\n');
    }
    text
}

/// Returns one line of JSON that is safe to show on a terminal.
pub(super) fn json(content: &impl Serialize) -> Result<String, Failure> {
    let mut line = Vec::new();
    content.serialize(&mut Serializer::with_formatter(&mut line, Printable)).map_err(Failure::internal)?;
    String::from_utf8(line).map_err(Failure::internal)
}

/// Also escapes the non-printable characters that JSON allows in strings, such as direction overrides.
struct Printable;

impl Formatter for Printable {
    fn write_string_fragment<W: io::Write + ?Sized>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        // A fragment contains no quotes of its own.
        writer.write_all(Json(text).to_string().trim_matches('"').as_bytes())
    }
}
