//! `ticketing who`: shows or watches the holders of a key, through the client port.

use std::io;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use ticketing_program::{Escaped, EscapedKey, output, try_report, unless_closed};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_tokio::{Holder, KeyState};
use tokio::time::sleep;

use crate::destination::Destination;
use crate::display::{limit_name, span};
use crate::exit::{self, Failure, say};
use crate::json::{json, rounded};
use crate::lock::client::{Client, block_on};
use crate::options::flags::ClientArgs;
use crate::streams::is_closed;

/// How often a watch checks whether its output still has a reader.
const READER_INTERVAL: Duration = Duration::from_millis(250);

/// Show who holds a key.
///
/// Prints the holders of KEY, oldest first, and the number of waiters. It uses the client port, and needs a
/// secret that covers the key. A read-only credential is enough.
#[derive(Args, Debug)]
#[command(after_long_help = NOTES)]
pub(crate) struct WhoArgs {
    /// Lock name
    #[arg(value_name = "KEY")]
    key: String,

    /// Print again whenever a hold begins or ends
    ///
    /// Runs until it is interrupted or its output is closed. It may skip a state, but never goes back to an
    /// older one. During an outage it keeps retrying. It reports on stderr when no leader has confirmed its view
    /// for 9 s, and when one does again.
    #[arg(long)]
    watch: bool,

    /// With --watch, exit with code 69 when the view is stale
    #[arg(long, requires = "watch")]
    exit_on_stale: bool,

    /// Print each state as one line of JSON
    ///
    /// The fields are `key`, `holders`, `holder_count`, `truncated` (some holders are not listed), `waiting`,
    /// `needs` (other keys that the first waiter needs) and `version`. Each holder has `token`, `slot`,
    /// `limit`, `label`, `age` (seconds) and `renews`.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientArgs,
}

const NOTES: &str = "\
Example:
  ticketing who --json scheduler | jq -r '.holders[0].label'

Exit codes:
  0   the key is held, or the output of --watch was closed
  1   the key is free
  64  invalid arguments or environment
  69  no server was reachable or granting locks, or the view is stale
  71  cannot write the output
  75  the server has too many watchers
  77  wrong or missing secret, the secret does not cover the key, or the
      server's certificate was rejected
  78  the server does not support watching";

/// Prints the key's holders and returns the exit code.
pub(crate) fn who(args: &WhoArgs) -> Result<u8, Failure> {
    KeyRef::for_client(&args.key).map_err(Failure::usage)?;
    let (destination, _) = Destination::resolve(&args.client, say)?;
    let render =
        |state: &KeyState| if args.json { json_line(&args.key, state) } else { text(&args.key, state) };
    block_on(async {
        let client = Client::new(&destination, false)?;
        if !args.watch {
            let state = client.holders(&args.key).await?;
            output(format_args!("{}", render(&state)))?;
            return Ok(if state.is_free() { exit::FREE } else { 0 });
        }
        let print = |state: KeyState| unless_closed(try_report(format_args!("{}", render(&state))));
        let warn = |text: &str| say(format_args!("{text}"));
        tokio::select! {
            watched = client.watch(&args.key, args.exit_on_stale, print, &warn) => watched.map(|()| 0),
            () = output_closed() => Ok(0),
        }
    })
}

/// Resolves when the reader of stdout has gone, so that `who --watch | head -1` ends without another change.
async fn output_closed() {
    while !is_closed(io::stdout()) {
        sleep(READER_INTERVAL).await;
    }
}

fn text(key: &str, state: &KeyState) -> String {
    let held = match state.holder_count {
        0 => "free".to_owned(),
        1 => "1 holder".to_owned(),
        count => format!("{count} holders"),
    };
    let needs: Vec<_> = state.needs.iter().map(|key| EscapedKey(key.as_str()).to_string()).collect();
    let needs =
        if needs.is_empty() { String::new() } else { format!("; the first also needs {}", needs.join(", ")) };
    let mut lines = vec![format!("{}: {held}, {} waiting{needs}", EscapedKey(key), state.waiting)];
    if !state.holders.is_empty() {
        lines.push(" SLOT   LIMIT      HELD  RENEWS      TOKEN             LABEL".to_owned());
    }
    lines.extend(state.holders.iter().map(|Holder { token, slot, limit, age, renews, label, .. }| {
        let limit = limit_name(limit.get());
        let age = span(age.as_secs_f64());
        let renews = if *renews { "yes" } else { "not so far" };
        let token = token.value();
        let line =
            format!("{slot:>5} {limit:>7} {age:>9}  {renews:<10}  {token:<17} {}", Escaped(label.as_str()));
        line.trim_end().to_owned()
    }));
    if state.is_truncated() {
        let more = usize::from(state.holder_count) - state.holders.len();
        lines.push(format!("and {more} more; `ticketing locks list` shows all"));
    }
    lines.join("\n") + "\n"
}

/// The output of `--json`.
#[derive(Serialize)]
struct JsonState<'a> {
    key: &'a str,
    holders: Vec<JsonHolder<'a>>,
    holder_count: u16,
    truncated: bool,
    waiting: u32,
    needs: Vec<&'a str>,
    version: String,
}

#[derive(Serialize)]
struct JsonHolder<'a> {
    token: u64,
    slot: u16,
    limit: u16,
    label: &'a str,
    age: f64,
    renews: bool,
}

fn json_line(key: &str, state: &KeyState) -> String {
    let holders = state.holders.iter().map(|holder| JsonHolder {
        token: holder.token.value(),
        slot: holder.slot,
        limit: holder.limit.get(),
        label: holder.label.as_str(),
        age: rounded(holder.age.as_secs_f64()),
        renews: holder.renews,
    });
    let state = JsonState {
        key,
        holders: holders.collect(),
        holder_count: state.holder_count,
        truncated: state.is_truncated(),
        waiting: state.waiting,
        needs: state.needs.iter().map(Key::as_str).collect(),
        version: state.version.to_string(),
    };
    json(&state) + "\n"
}
