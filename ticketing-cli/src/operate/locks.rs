//! `ticketing locks`.

use std::io::{self, IsTerminal as _};

use ticketing_program::admin::{Break, Broken, KeyDetails, Lock, Locks};
use ticketing_program::{EscapedKey, output, try_report, unless_closed};

use super::args::{BreakArgs, ListArgs, LocksArgs, LocksCommand, ShowArgs};
use super::confirm::{is_confirmed, operator};
use super::endpoint::{AdminClient, encoded};
use super::keys::{all_holds, find, resolve_key, resolve_prefix, with_remaining};
use super::{details, history, narrow, table};
use crate::exit::{Failure, NOT_ACQUIRED, say};
use crate::json::json;

/// The admin API's maximum page size.
const PAGE: u16 = 1000;

/// Runs the subcommand and returns the exit code.
pub(crate) fn locks(args: &LocksArgs) -> Result<u8, Failure> {
    match &args.command {
        LocksCommand::List(args) => list(args)?,
        LocksCommand::Show(args) => show(args)?,
        LocksCommand::Break(args) => break_lock(args)?,
        LocksCommand::Recent(args) => history::recent(args)?,
        LocksCommand::History(args) => history::history(args)?,
    }
    Ok(0)
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let order = args.order.map_or_default(|order| format!("&order={}", order.as_str()));
    let limit = if args.all { PAGE } else { args.limit };
    let prefix = resolve_prefix(&endpoint, &args.prefix)?;
    // Labels contain spaces, so they would move the fields that scripts read.
    let is_terminal = io::stdout().is_terminal();
    let is_wide = args.labels || is_terminal;
    let label = args.label.as_deref().map_or_default(|label| format!("&label={}", encoded(label)));
    let mut from = Some(0);
    let mut is_headed = args.json;
    let query = format!("holds=all&limit={limit}&prefix={}{order}{label}", encoded(&prefix));
    while let Some(place) = from {
        let Locks { locks, next, behind, mut reserved, .. } =
            endpoint.fetch(&format!("/api/locks?from={place}&{query}"))?;
        // Scripts take every line for a hold.
        reserved.retain(|_| is_wide && !args.json);
        let mut holds = Vec::new();
        for first in locks.chunk_by(|one, next| one.key == next.key) {
            holds.extend(with_remaining(&endpoint, first.to_vec())?);
        }
        holds.retain(|hold| matches_label(hold, args));
        let mut lines = Vec::new();
        if args.json {
            lines = holds.iter().map(json).collect();
        } else if holds.len() + reserved.len() > 0 {
            // On a terminal, the layout can differ from one page to the next.
            if !is_headed || is_terminal {
                lines.push(table::head(is_wide));
            }
            is_headed = true;
            lines.extend(holds.iter().map(|hold| table::line(hold, is_wide)));
            lines.extend(reserved.iter().map(table::reserved_line));
            let rows = holds.iter().map(table::narrow_cells);
            let rows = rows.chain(reserved.iter().map(table::narrow_reserved_cells));
            lines = narrow::fit(lines, table::NARROW_HEAD, rows);
        }
        let text: String = lines.into_iter().map(|line| line + "\n").collect();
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

/// Returns whether `lock` matches `--label`. The further holds of a key are fetched without that filter.
fn matches_label(lock: &Lock, args: &ListArgs) -> bool {
    let lower_case = |text: Option<&str>| {
        text.unwrap_or_default().chars().flat_map(char::to_lowercase).collect::<String>()
    };
    lower_case(lock.label.as_deref()).contains(&lower_case(args.label.as_deref()))
}

fn show(args: &ShowArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let key = resolve_key(&endpoint, &args.key, None)?;
    // In JSON, a reserved key would look like a hold without a token.
    let scope = if args.json { "" } else { "?holds=all" };
    match endpoint.fetch(&format!("/api/locks/{}{scope}", encoded(&key)))? {
        KeyDetails::Held(mut found) if args.json => {
            found.holders = with_remaining(&endpoint, std::mem::take(&mut found.holders))?;
            output(format_args!("{}\n", json(&found)))
        }
        KeyDetails::Held(found) => {
            output(format_args!("{}", details::held(&found, &all_holds(&endpoint, &found)?)))
        }
        KeyDetails::Reserved(found) => {
            output(format_args!("{}", details::reserved(&found)))?;
            let key = EscapedKey(&key);
            Err(Failure::new(
                NOT_ACQUIRED,
                format_args!("{key} is not held, but is reserved for a multi-key acquire"),
            ))
        }
    }
}

fn break_lock(args: &BreakArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let key = resolve_key(&endpoint, &args.key, args.token)?;
    let token = match (args.token, args.yes) {
        (Some(token), true) => token,
        _ => confirmed_token(&endpoint, &key, args)?,
    };
    let path = format!("/api/locks/{}/break", encoded(&key));
    let what = Break { token, by: operator(), reason: args.reason.clone() };
    let Broken { key, token, others, .. } = endpoint.post(&path, &what)?;
    let mut text = format!("{}: revoked the hold with token {token}\n", EscapedKey(&key));
    for other in &others {
        text += &format!("{}: also revoked (same token)\n", EscapedKey(other));
    }
    output(format_args!("{text}"))
}

/// Selects the hold to break, and has the operator confirm it unless `--yes` is given.
fn confirmed_token(endpoint: &AdminClient, key: &str, args: &BreakArgs) -> Result<u64, Failure> {
    let found = find(endpoint, key)?;
    let mut holds = all_holds(endpoint, &found)?;
    holds.retain(|hold| args.token.is_none_or(|token| token == hold.token));
    let key = EscapedKey(key);
    let token = match &holds[..] {
        [hold] => hold.token,
        [] => return Err(Failure::new(NOT_ACQUIRED, format_args!("this token no longer holds {key}"))),
        _ => {
            return Err(Failure::usage(format_args!(
                "{key} has {} holders; choose one with --token, from `ticketing locks show`",
                holds.len()
            )));
        }
    };
    let question =
        format!("{}The holder may still be working. Break the lock?", details::held(&found, &holds));
    if !args.yes && !is_confirmed(&question, "pass --yes to break the lock")? {
        return Err(Failure::new(NOT_ACQUIRED, "cancelled; the lock was not broken"));
    }
    Ok(token)
}
