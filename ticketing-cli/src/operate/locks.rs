//! `ticketing locks`.

use serde::Serialize;
use ticketing_program::admin::{Break, Broken, Lock, LockDetails, Locks};
use ticketing_program::{EscapedKey, report, unescape_key};

use super::args::{BreakArgs, ListArgs, LocksArgs, LocksCommand, ShowArgs};
use super::confirm::{is_confirmed, operator};
use super::endpoint::{Endpoint, encoded};
use super::table::{self, peer, span};
use crate::exit::{Failure, NOT_ACQUIRED, say};

/// The greatest page.
const PAGE: u16 = 1000;

/// Does what was asked for, and gives the exit code.
pub(crate) fn locks(args: &LocksArgs) -> Result<u8, Failure> {
    match &args.command {
        LocksCommand::List(args) => list(args)?,
        LocksCommand::Show(args) => show(args)?,
        LocksCommand::Break(args) => break_lock(args)?,
    }
    Ok(0)
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let endpoint = Endpoint::new(&args.endpoint)?;
    let order = args.order.map(|order| format!("&order={}", order.as_str())).unwrap_or_default();
    let limit = if args.all { PAGE } else { args.limit };
    let prefix = unescape_key(&args.prefix);
    let mut from = Some(0);
    let mut is_headed = args.json;
    while let Some(place) = from {
        let path = format!("/api/locks?limit={limit}&from={place}&prefix={}{order}", encoded(&prefix));
        let Locks { locks, next, behind, .. } = endpoint.look(&path)?;
        let mut text = String::new();
        if !is_headed && !locks.is_empty() {
            text = format!("{}\n", table::HEAD);
            is_headed = true;
        }
        for lock in &locks {
            text += &if args.json { json(lock)? } else { table::line(lock) };
            text.push('\n');
        }
        report(format_args!("{text}"))?;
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
        let whose = if args.prefix.is_empty() { "" } else { " with this prefix" };
        say(format_args!("no locks{whose} are held"));
    }
    Ok(())
}

fn show(args: &ShowArgs) -> Result<(), Failure> {
    let found = find(&Endpoint::new(&args.endpoint)?, &args.key.decoded())?;
    if args.json {
        return report(format_args!("{}\n", json(&found)?));
    }
    report(format_args!("{}", described(&found)))
}

fn break_lock(args: &BreakArgs) -> Result<(), Failure> {
    let endpoint = Endpoint::new(&args.endpoint)?;
    let token = match (args.token, args.yes) {
        (Some(token), true) => token,
        (given, _) => {
            let found = find(&endpoint, &args.key.decoded())?;
            let question =
                || format!("{}The holder may still be working. Break the lock?", described(&found));
            if !args.yes && !is_confirmed(&question(), "pass --yes to break the lock")? {
                return Err(Failure::new(NOT_ACQUIRED, "cancelled; the lock was not broken"));
            }
            given.unwrap_or(found.lock.token)
        }
    };
    let path = format!("/api/locks/{}/break", encoded(&args.key.decoded()));
    let what = Break { token, by: operator(), reason: args.reason.clone() };
    let Broken { key, token, others } = endpoint.act(&path, &what)?;
    let mut text = format!("{}: revoked the hold with token {token}\n", EscapedKey(&key));
    for other in &others {
        text += &format!("{}: also revoked (same token)\n", EscapedKey(other));
    }
    report(format_args!("{text}"))
}

fn find(endpoint: &Endpoint, key: &str) -> Result<LockDetails, Failure> {
    endpoint.look(&format!("/api/locks/{}", encoded(key)))
}

fn described(found: &LockDetails) -> String {
    let Lock {
        key, token, others, held_since, held_seconds, lease_left_seconds, waiters, connection, ..
    } = &found.lock;
    let with = |other: &String| format!("  with     {} (released together)\n", EscapedKey(other));
    let with: String = others.iter().map(with).collect();
    let mut text = format!(
        "{}\n  token    {token}\n  held     for {}, since {held_since}\n  left     {} at most\n  by       {}\n{with}  waiting  {waiters}\n",
        EscapedKey(key),
        span(*held_seconds),
        span(*lease_left_seconds),
        peer(found.lock.peer.as_deref(), *connection),
    );
    for waiter in &found.queue {
        let left = waiter
            .wait_left_seconds
            .map_or_else(|| "no timeout".to_owned(), |left| format!("times out in {}", span(left)));
        let from = peer(waiter.peer.as_deref(), Some(waiter.connection));
        text += &format!("           {from} waiting for {}, {left}\n", span(waiter.waited_seconds));
    }
    text
}

/// One line.
pub(super) fn json(content: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(content).map_err(Failure::internal)
}
