//! `ticketing acquire`: takes a lock for a script. The lock stays held after the process exits.

use std::time::Duration;

use clap::Args;
use nix::unistd::getppid;

use crate::destination::Destination;
use crate::exit::{self, Failure};
use crate::lock::acquire::{AcquireFailure, Acquisition, Verbosity};
use crate::lock::args::LockArgs;
use crate::lock::client::{Client, Held, block_on};
use crate::lock::plan::Plan;
use crate::lock::report::ReportFields;
use crate::lock::request::Request;
use crate::lock::signals::Signals;
use crate::options::flags::ClientArgs;
use crate::options::value_parsers::seconds;
use crate::receipt::{FormatArgs, Receipt};

/// Acquire a lock and print its fencing token.
///
/// Prints the token and the remaining lease in seconds, then exits. The lock stays held until you pass the
/// token to `ticketing release` or the lease expires.
///
/// NOTHING STOPS YOUR SCRIPT WHEN THE LEASE EXPIRES, and nothing releases the lock if the script dies.
/// `ticketing run` does both, so prefer it when the work can run as one command.
#[derive(Args, Debug)]
#[command(after_long_help = ACQUIRE_NOTES)]
pub(crate) struct AcquireArgs {
    /// Lock name: 1 to 128 bytes of UTF-8, without spaces or line breaks
    #[arg(value_name = "KEY", required_unless_present = "keys")]
    key: Option<String>,

    /// Also print the request id that `ticketing renew` needs
    ///
    /// The request id is a secret, so keep the output out of logs. It is printed as a third word, as the JSON
    /// field `request_id`, or as the unexported shell variable TICKETING_REQUEST_ID.
    #[arg(long, conflicts_with = "base_protocol", help_heading = "Lock")]
    renewable: bool,

    #[command(flatten)]
    pub(crate) lock: LockArgs,

    /// Fail if less lease than this remains when granted
    ///
    /// A lock granted with less time remaining is released immediately. Defaults to 10, or half of --lease if
    /// that is less.
    #[arg(long, value_name = "SECS", value_parser = seconds, help_heading = "Lock")]
    pub(crate) budget: Option<Duration>,

    /// Exit code if the lock is held or the server is busy
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = crate::exit::NOT_ACQUIRED, help_heading = "Output")]
    pub(crate) conflict_exit_code: u8,

    #[command(flatten)]
    format: FormatArgs,

    /// Print progress and failure details to stderr
    #[arg(short, long, help_heading = "Output")]
    pub(crate) verbose: bool,

    /// Suppress messages about the lock
    #[arg(short, long, conflicts_with = "verbose", help_heading = "Output")]
    pub(crate) quiet: bool,

    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

const ACQUIRE_NOTES: &str = "\
Example:
  lock=$(ticketing acquire --shell deploy) || exit
  eval \"$lock\"
  ...
  echo \"$TICKETING_FENCE\" | ticketing release deploy
Assign the output first: `eval \"$(...)\"` succeeds if `ticketing` fails to start.

Exit codes:
  0      the lock was acquired and its token printed
  64     invalid arguments or environment, one of several servers is
         standalone, or waiting used up too much of the lease (base protocol, with
         --lease less than --wait plus --budget)
  69     no server was reachable or granting locks before the deadline; the
         lock may be free or held
  70     internal error
  71     cannot write the token; the lock was released
  74     not acquired: the server cannot write its state
  75     not acquired: the wait timed out or the server is busy (-E changes
         this code; with -n, add -v to see the reason)
  76     indeterminate: the lock may stay held until its lease expires
  77     wrong or missing secret, or every server's certificate was rejected
         (reported without waiting), or the secret does not cover a key
  78     the server does not support --renewable, --key, --label, --limit or
         --shared
  128+n  signal n interrupted the wait";

/// Acquires the lock and returns the exit code.
pub(crate) fn acquire(args: &AcquireArgs) -> Result<u8, Failure> {
    args.format.finish(acquired(args))
}

fn acquired(args: &AcquireArgs) -> Result<u8, Failure> {
    let plan = Plan::without_command(&args.lock, args.budget, args.renewable)?;
    // The calling script is the holder: this process is about to exit.
    let request = Request::new(args.key.as_deref(), &args.lock, plan, getppid())?;
    let verbosity = Verbosity::new(args.quiet, args.verbose);
    let (destination, origin) = Destination::resolve(&args.client, |warning| verbosity.detail(warning))?;
    verbosity.detail(format_args!("{}", destination.describe(&origin)));
    let acquisition = Acquisition { request: &request, plan, verbosity, conflict: args.conflict_exit_code };
    block_on(async {
        let mut signals = Signals::install()
            .map_err(|error| Failure::internal(format_args!("cannot install signal handlers: {error}")))?;
        let client = Client::new(&destination, args.lock.base_protocol)?;
        match acquisition.acquire(&client, &mut signals, &mut ReportFields::default(), |_| ()).await {
            Ok(held) => print_or_release(args, request.key(), held).await,
            Err(AcquireFailure::Code(code)) => Ok(code),
            Err(AcquireFailure::Signal(signal)) => Ok(exit::by_signal(signal.number())),
        }
    })
}

/// Prints the lock, or releases it if the output cannot be written.
async fn print_or_release(args: &AcquireArgs, key: &str, held: Held) -> Result<u8, Failure> {
    let receipt = Receipt { token: held.token(), request_id: held.request_id().filter(|_| args.renewable) };
    match receipt.print(&args.format, key, held.valid_until(), Some(held.slot())) {
        Ok(()) => {
            held.keep();
            Ok(0)
        }
        Err(error) => {
            let outcome = held.release(std::future::pending::<()>()).await;
            Err(Failure::new(
                exit::SYSTEM,
                format_args!("cannot write to standard output: {error}; {outcome}"),
            ))
        }
    }
}
