//! `ticketing acquire`: a lock for a script, which is held without a process.

use std::fmt;
use std::time::Duration;

use ticketing_program::{Json, print_line, report};

use crate::arguments::AcquireArgs;
use crate::exit::{self, Failure};
use crate::run::ask::{Asking, Voice, Without};
use crate::run::lock::{Client, Held};
use crate::run::report::Facts;
use crate::run::rules::Plan;
use crate::run::signals::Signals;
use crate::run::wall_clock;
use crate::tls;

/// Acquires the lock and gives the exit code.
pub(crate) fn acquire(args: &AcquireArgs) -> Result<u8, Failure> {
    let ended = acquired(args);
    let code = ended.as_ref().map_or_else(|failure| failure.code, |code| *code);
    if args.shell && code != 0 {
        // What evaluates this fails as this does.
        print_line(format_args!("(exit {code})"));
    }
    ended
}

fn acquired(args: &AcquireArgs) -> Result<u8, Failure> {
    let plan = Plan::of_lock(args)?;
    let voice = Voice::new(args.quiet, args.verbose);
    let secret = args.client.secret(|warning| voice.detail(warning))?;
    let tls = tls::client(&args.client.tls)?;
    let asking = Asking { key: &args.key, plan, voice, conflict: args.conflict_exit_code };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format_args!("cannot start the async runtime: {error}")))?;
    let done = runtime.block_on(async {
        let mut signals = Signals::install()
            .map_err(|error| Failure::internal(format_args!("cannot install signal handlers: {error}")))?;
        let client = Client::new(args.client.addresses(), secret, tls)?;
        match asking.ask(&client, &mut signals, &mut Facts::default(), |_| ()).await {
            Ok(held) => hand_over(args, held).await,
            Err(Without::Code(code)) => Ok(code),
            Err(Without::Signal(signal)) => Ok(exit::by_signal(signal as i32)),
        }
    });
    // What still runs in the background has nothing left to say.
    runtime.shutdown_background();
    done
}

/// Prints the lock's token. A lock of which nobody hears is given back.
async fn hand_over(args: &AcquireArgs, held: Held) -> Result<u8, Failure> {
    let lock = Lock {
        key: &args.key,
        token: held.token().value(),
        left: held.valid_until().saturating_since(ticketing_tokio::now()),
        valid_until: wall_clock(held.valid_until()),
    };
    let written = match (args.json, args.shell) {
        (true, _) => report(format_args!("{}\n", lock.json())),
        (_, true) => report(format_args!("{}\n", lock.shell())),
        _ => report(format_args!("{lock}\n")),
    };
    match written {
        Ok(()) => {
            held.keep();
            Ok(0)
        }
        Err(failure) => {
            let outcome = held.release().await;
            Err(Failure::new(failure.code, format_args!("{}; {outcome}", failure.message)))
        }
    }
}

/// A lock, as it is printed.
struct Lock<'a> {
    key: &'a str,
    token: u64,
    left: Duration,
    /// Since 1970.
    valid_until: u64,
}

impl Lock<'_> {
    fn json(&self) -> String {
        let Self { key, token, left, valid_until } = self;
        let (key, left) = (Json(key), left.as_secs_f64());
        format!("{{\"key\":{key},\"token\":{token},\"lease_left\":{left:.3},\"valid_until\":{valid_until}}}")
    }

    fn shell(&self) -> String {
        let Self { key, token, valid_until, .. } = self;
        // In single quotes nothing has a meaning but their end.
        let key = key.replace('\'', "'\\''");
        format!("export TICKETING_KEY='{key}' TICKETING_FENCE={token} TICKETING_VALID_UNTIL={valid_until}")
    }
}

impl fmt::Display for Lock<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:.3}", self.token, self.left.as_secs_f64())
    }
}
