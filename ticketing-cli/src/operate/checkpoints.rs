//! `ticketing checkpoints`.

pub(crate) mod args;
mod import;
pub(super) mod table;

use std::io::{self, IsTerminal as _};
use std::path::Path;

use ticketing_program::admin::checkpoints::{Entry, Forget, Page};
use ticketing_program::{EscapedKey, output, read_checkpoints, unescape_key};

use self::args::{CheckpointsArgs, CheckpointsCommand, ClearArgs, ExportArgs, ForgetArgs, ListArgs};
use self::import::import;
use super::confirm::{is_confirmed, operator};
use super::endpoint::{AdminClient, encoded};
use crate::exit::{Failure, NOT_ACQUIRED, STORAGE_FAILED, SYSTEM, say};
use crate::json::json;

const NOT_SAVED: &str = "the server cannot save checkpoints and is retrying, so these are the last saved values; check \
                         its disk and log";

/// Runs the subcommand and returns the exit code.
pub(crate) fn checkpoints(args: &CheckpointsArgs) -> Result<u8, Failure> {
    match &args.command {
        CheckpointsCommand::List(args) => list(args)?,
        CheckpointsCommand::Forget(args) => forget(args)?,
        CheckpointsCommand::Clear(args) => clear(args)?,
        CheckpointsCommand::Export(args) => export(args)?,
        CheckpointsCommand::Import(args) => import(args)?,
    }
    Ok(0)
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let mut page = search(&args.prefix, |prefix| fetch_all(&endpoint, prefix))?;
    if page.checkpoints.is_empty() && args.check && !args.prefix.is_empty() {
        // The prefix is misspelt, or its jobs have never run.
        return Err(Failure::new(NOT_ACQUIRED, "no checkpoints have this prefix"));
    }
    if page.checkpoints.is_empty() && (args.check || !args.json) {
        say(format_args!("no checkpoints{}", if args.prefix.is_empty() { "" } else { " have this prefix" }));
    }
    if args.json {
        let lines = page.checkpoints.iter().map(|entry| json(entry) + "\n");
        output(format_args!("{}", lines.collect::<String>()))?;
    } else if args.check || io::stdout().is_terminal() {
        page.checkpoints.sort_by_key(|entry| entry.problem.is_none());
        print_table(&page.checkpoints, table::lines)?;
    } else {
        print_table(&page.checkpoints, table::plain_lines)?;
        for problem in page.checkpoints.iter().filter_map(table::problem) {
            say(format_args!("{problem}"));
        }
    }
    if args.check {
        return check(&page);
    }
    warn_if_failing(&page);
    Ok(())
}

fn print_table(entries: &[Entry], lines: fn(&[Entry]) -> Vec<String>) -> Result<(), Failure> {
    if entries.is_empty() {
        return Ok(());
    }
    output(format_args!("{}\n", lines(entries).join("\n")))
}

/// Fails unless the listing shows that no job has a problem.
fn check(page: &Page) -> Result<(), Failure> {
    if page.is_failing {
        return Err(Failure::new(STORAGE_FAILED, NOT_SAVED));
    }
    match page.checkpoints.iter().filter(|entry| entry.problem.is_some()).count() {
        0 => Ok(()),
        1 => Err(Failure::new(NOT_ACQUIRED, "1 job has a problem")),
        count => Err(Failure::new(NOT_ACQUIRED, format_args!("{count} jobs have problems"))),
    }
}

fn warn_if_failing(page: &Page) {
    if page.is_failing {
        say(format_args!("warning: {NOT_SAVED}"));
    }
}

fn forget(args: &ForgetArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let found = search(&args.key, |key| fetch_key(&endpoint, key))?;
    let what = request(&args.key, &found, args.reason.clone());
    if !args.yes {
        let missing =
            || Failure::new(NOT_ACQUIRED, format_args!("{} has no checkpoint", EscapedKey(&what.key)));
        let shown = table::lines(found.checkpoints.get(..1).ok_or_else(missing)?).join("\n");
        let question = format!("{shown}\nThe job will run again. Forget the checkpoint?");
        if !is_confirmed(&question, "pass --yes to forget the checkpoint")? {
            return Err(Failure::new(NOT_ACQUIRED, "cancelled; the checkpoint was not forgotten"));
        }
    }
    let Entry { key, number, .. } = endpoint.post("/api/checkpoints/forget", &what)?;
    output(format_args!("{}: forgot the checkpoint with number {number}\n", EscapedKey(&key)))
}

fn clear(args: &ClearArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let found = search(&args.key, |key| fetch_key(&endpoint, key))?;
    let what = request(&args.key, &found, args.reason.clone());
    let Entry { key, number, .. } = endpoint.post("/api/checkpoints/clear", &what)?;
    output(format_args!("{}: cleared; the number is still {number}\n", EscapedKey(&key)))
}

/// Builds the request to change `key`. Without a match in `found`, the server decides, because an earlier attempt
/// may not be durable yet.
fn request(key: &str, found: &Page, reason: Option<String>) -> Forget {
    let mut what = Forget::default();
    what.key = found.checkpoints.first().map_or_else(|| unescape_key(key), |entry| entry.key.clone());
    what.by = operator();
    what.reason = reason;
    what
}

fn export(args: &ExportArgs) -> Result<(), Failure> {
    let page = if let Some(path) = &args.state_dir {
        let replicated =
            ticketing_cluster::read_checkpoints(path).map_err(|error| unreadable(SYSTEM, path, &error))?;
        let all = replicated.map_or_else(|| read_checkpoints(path), Ok)?;
        search(&args.prefix, |prefix| {
            let mut page = Page::default();
            page.checkpoints = all.list(prefix.as_bytes(), None).map(Entry::new).collect();
            Ok(page)
        })?
    } else {
        let endpoint = AdminClient::new(&args.endpoint)?;
        search(&args.prefix, |prefix| fetch_all(&endpoint, prefix))?
    };
    warn_if_failing(&page);
    let lines = page.checkpoints.into_iter().map(|entry| format!("\n{}", json(&entry.into_export())));
    let lines = lines.collect::<Vec<_>>().join(",");
    output(format_args!("{{\"checkpoints\":[{lines}\n]}}\n"))
}

fn unreadable(code: u8, path: &Path, error: &io::Error) -> Failure {
    Failure::new(code, format_args!("cannot read {}: {error}", path.display()))
}

/// Looks up `text` as it is, or else with its `\u{HEX}` escapes decoded.
fn search(text: &str, find: impl Fn(&str) -> Result<Page, Failure>) -> Result<Page, Failure> {
    let found = find(text)?;
    let decoded = unescape_key(text);
    if found.checkpoints.is_empty() && decoded != text { find(&decoded) } else { Ok(found) }
}

/// Joins all pages of a listing.
fn fetch_all(endpoint: &AdminClient, prefix: &str) -> Result<Page, Failure> {
    let query = format!("limit=1000&prefix={}", encoded(prefix));
    let mut all = fetch_page(endpoint, &query)?;
    while let Some(after) = &all.next {
        let page = fetch_page(endpoint, &format!("{query}&after={}", encoded(after)))?;
        all.checkpoints.extend(page.checkpoints);
        all.is_failing |= page.is_failing;
        all.next = page.next;
    }
    Ok(all)
}

/// Returns a page with only the checkpoint of `key`, if it has one.
fn fetch_key(endpoint: &AdminClient, key: &str) -> Result<Page, Failure> {
    // A key sorts before all others that start with it.
    let mut page = fetch_page(endpoint, &format!("limit=1&prefix={}", encoded(key)))?;
    page.checkpoints.retain(|entry| entry.key == key);
    Ok(page)
}

fn fetch_page(endpoint: &AdminClient, query: &str) -> Result<Page, Failure> {
    endpoint.fetch(&format!("/api/checkpoints?{query}"))
}
