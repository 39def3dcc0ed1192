//! `ticketing release`: releases a lock taken with `ticketing acquire`.

use clap::Args;
use ticketing_tokio::Released;

use crate::destination::Destination;
use crate::exit::{Failure, say};
use crate::lock::client::{Client, block_on};
use crate::options::flags::ClientArgs;
use crate::receipt::HeldArgs;

/// Release a lock taken with `ticketing acquire`.
///
/// Reads the lock's fencing token from standard input or --token-file. You can pass the output of
/// `ticketing acquire` unchanged, in any format. The token is not accepted as an argument, because
/// other users could see it in the process list and use it to release the lock.
#[derive(Args, Debug)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    held: HeldArgs,

    /// Do not use the extended protocol
    #[arg(long, help_heading = "Connection")]
    base_protocol: bool,

    #[command(flatten)]
    client: ClientArgs,
}

const EXIT_CODES: &str = "\
Exit codes:
  0   the lock was released
  64  invalid arguments or environment, or missing token
  69  no server was reachable; the lock expires with its lease
  76  the release was not confirmed; the lock may stay held until it expires
  77  wrong or missing secret, or the server's certificate was rejected
  80  the token no longer holds the lock: the lease expired, the server lost the
      lock, or an operator broke it. Another client may have held it";

/// Releases the lock and returns the exit code.
pub(crate) fn release(args: &ReleaseArgs) -> Result<u8, Failure> {
    let (destination, _) = Destination::resolve(&args.client, say)?;
    let receipt = args.held.read()?;
    block_on(async {
        let client = Client::new(&destination, args.base_protocol)?;
        match client.release(&args.held.key, receipt.token).await? {
            Released::Released | Released::Over => Ok(0),
            Released::NotHeld => Err(args.held.not_held()),
        }
    })
}
