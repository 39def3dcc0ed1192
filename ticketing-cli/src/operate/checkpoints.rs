//! `ticketing checkpoints`.

pub(crate) mod args;
mod import;

use std::io;
use std::path::Path;

use ticketing_program::admin::checkpoints::{Entry, Forget, Page};
use ticketing_program::{Escaped, EscapedKey, output, read_checkpoints, unescape_key};

use self::args::{CheckpointsArgs, CheckpointsCommand, ExportArgs, ForgetArgs, ListArgs};
use self::import::import;
use super::confirm::{is_confirmed, operator};
use super::endpoint::{AdminClient, encoded};
use super::locks::json;
use crate::exit::{Failure, NOT_ACQUIRED, SYSTEM, UNSUPPORTED, say};

const HEAD: &str = "LAST RUN                        NUMBER  KEY                      LABEL";

/// Runs the subcommand and returns the exit code.
pub(crate) fn checkpoints(args: &CheckpointsArgs) -> Result<u8, Failure> {
    match &args.command {
        CheckpointsCommand::List(args) => list(args)?,
        CheckpointsCommand::Forget(args) => forget(args)?,
        CheckpointsCommand::Export(args) => export(args)?,
        CheckpointsCommand::Import(args) => import(args)?,
    }
    Ok(0)
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let entries = search(&args.prefix, |prefix| fetch_all(&endpoint, prefix))?;
    let mut text = String::new();
    if !args.json && entries.is_empty() {
        say(format_args!("no checkpoints{}", if args.prefix.is_empty() { "" } else { " have this prefix" }));
    } else if !args.json {
        text = format!("{HEAD}\n");
    }
    for entry in &entries {
        text += &if args.json { json(entry)? } else { line(entry) };
        text.push('\n');
    }
    output(format_args!("{text}"))
}

fn line(entry: &Entry) -> String {
    let (key, label) = (EscapedKey(&entry.key).to_string(), Escaped(&entry.label));
    format!("{:<21} {:>16}  {key:<24} {label}", entry.last_run(), entry.number).trim_end().to_owned()
}

fn forget(args: &ForgetArgs) -> Result<(), Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    // A key sorts before all others that start with it.
    let exactly = |key: &str| {
        let first = fetch_page(&endpoint, &format!("limit=1&prefix={}", encoded(key)))?.checkpoints;
        Ok(first.into_iter().filter(|entry| entry.key == key).collect())
    };
    let mut what = Forget::default();
    (what.key, what.by, what.reason) = (unescape_key(&args.key), operator(), args.reason.clone());
    // Without a match, the server decides, because an earlier attempt may not be durable yet.
    let found = search(&args.key, exactly)?.pop();
    let shown = found.as_ref().map(|entry| format!("{HEAD}\n{}\n", line(entry)));
    what.key = found.map_or(what.key, |entry| entry.key);
    if !args.yes {
        let missing =
            || Failure::new(NOT_ACQUIRED, format_args!("{} has no checkpoint", EscapedKey(&what.key)));
        let question = shown.ok_or_else(missing)? + "The job will run again. Forget the checkpoint?";
        if !is_confirmed(&question, "pass --yes to forget the checkpoint")? {
            return Err(Failure::new(NOT_ACQUIRED, "cancelled; the checkpoint was not forgotten"));
        }
    }
    let Entry { key, number, .. } = endpoint.post("/api/checkpoints/forget", &what)?;
    output(format_args!("{}: forgot the checkpoint with number {number}\n", EscapedKey(&key)))
}

fn export(args: &ExportArgs) -> Result<(), Failure> {
    let entries = match &args.state_dir {
        Some(path) => {
            let replicated = ticketing_cluster::read_checkpoints(path)
                .map_err(|error| unreadable(SYSTEM, path, &error))?;
            let all = replicated.map_or_else(|| read_checkpoints(path), Ok)?;
            search(&args.prefix, |prefix| Ok(all.list(prefix.as_bytes(), None).map(Entry::new).collect()))?
        }
        None => {
            let endpoint = AdminClient::new(&args.endpoint)?;
            search(&args.prefix, |prefix| fetch_all(&endpoint, prefix))?
        }
    };
    let lines = entries.iter().map(|entry| Ok(format!("\n{}", json(entry)?)));
    let lines = lines.collect::<Result<Vec<_>, Failure>>()?.join(",");
    output(format_args!("{{\"checkpoints\":[{lines}\n]}}\n"))
}

fn unreadable(code: u8, path: &Path, error: &io::Error) -> Failure {
    Failure::new(code, format_args!("cannot read {}: {error}", path.display()))
}

/// Looks up `text` as it is, or else with its `\u{HEX}` escapes decoded.
fn search(text: &str, find: impl Fn(&str) -> Result<Vec<Entry>, Failure>) -> Result<Vec<Entry>, Failure> {
    let (found, decoded) = (find(text)?, unescape_key(text));
    if found.is_empty() && decoded != text { find(&decoded) } else { Ok(found) }
}

fn fetch_all(endpoint: &AdminClient, prefix: &str) -> Result<Vec<Entry>, Failure> {
    let (mut entries, mut after) = (Vec::new(), String::new());
    loop {
        let page = fetch_page(endpoint, &format!("limit=1000&prefix={}{after}", encoded(prefix)))?;
        entries.extend(page.checkpoints);
        let Some(next) = page.next else { return Ok(entries) };
        after = format!("&after={}", encoded(&next));
    }
}

fn fetch_page(endpoint: &AdminClient, query: &str) -> Result<Page, Failure> {
    endpoint.fetch(&format!("/api/checkpoints?{query}")).map_err(|failure| match failure.code {
        NOT_ACQUIRED => Failure::new(UNSUPPORTED, "the server does not support checkpoints; upgrade it"),
        _ => failure,
    })
}
