//! `ticketing renew`: extends the lease of a lock taken with `ticketing acquire --renewable`.

use std::time::Duration;

use clap::Args;
use ticketing_program::unless_closed;
use ticketing_proto::limits::Lease;

use crate::destination::Destination;
use crate::exit::{Failure, say};
use crate::lock::client::{Client, block_on};
use crate::lock::plan::out_of_range;
use crate::options::flags::ClientArgs;
use crate::options::value_parsers::seconds;
use crate::receipt::{FormatArgs, HeldArgs, Receipt};

/// Renew a lock taken with `ticketing acquire --renewable`.
///
/// Reads the output of `ticketing acquire --renewable`, in any format, from standard input or --token-file.
/// The two words TOKEN REQUEST_ID also work. The request id is a secret, so it is neither accepted as an
/// argument nor printed. Pass the same input to every renewal.
///
/// Prints the token, which does not change, and the remaining lease in seconds.
#[derive(Args, Debug)]
#[command(after_long_help = NOTES)]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    held: HeldArgs,

    /// New lease from now, 1 to 250
    ///
    /// A renewal never shortens a hold.
    #[arg(long, value_name = "SECS", default_value = "30", value_parser = seconds)]
    lease: Duration,

    #[command(flatten)]
    format: FormatArgs,

    #[command(flatten)]
    client: ClientArgs,
}

const NOTES: &str = "\
Example:
  lock=$(ticketing acquire --renewable deploy) || exit
  ./step-1
  echo \"$lock\" | ticketing renew deploy || exit
  ./step-2
  echo \"$lock\" | ticketing release deploy

Exit codes (after any failure except 80, the previous lease still applies):
  0   the lock was renewed
  64  invalid arguments or environment, or missing token or request id
  69  no server was reachable
  71  cannot write the output
  74  the server cannot write its state
  75  the server is busy
  76  the renewal was not confirmed, or the leader is not listed in --server
  77  wrong or missing secret, the secret does not cover the key, or the
      server's certificate was rejected
  78  the server does not offer the extended protocol
  80  the lock is lost: it expired, was released or was broken. Stop the work";

/// Renews the lock and returns the exit code.
pub(crate) fn renew(args: &RenewArgs) -> Result<u8, Failure> {
    args.format.finish(block_on(renew_and_print(args)))
}

async fn renew_and_print(args: &RenewArgs) -> Result<u8, Failure> {
    Lease::new(args.lease).map_err(|error| Failure::usage(out_of_range("--lease", 1, error)))?;
    let (destination, _) = Destination::resolve(&args.client, say)?;
    let Receipt { token, request_id } = args.held.read()?;
    let request_id = request_id.ok_or_else(|| {
        Failure::usage(
            "the input has no valid request id; pass the output of `ticketing acquire --renewable`",
        )
    })?;
    let client = Client::new(&destination, false)?;
    let renewed = client.renew(&args.held.key, token, request_id, args.lease).await?;
    let valid_until = renewed.ok_or_else(|| args.held.not_held())?;
    let receipt = Receipt { token, request_id: None };
    unless_closed(receipt.print(&args.format, &args.held.key, valid_until, None))?;
    Ok(0)
}
