//! `ticketing release`: gives a lock back that `ticketing acquire` has acquired.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::PathBuf;

use clap::Args;
use ticketing_program::Escaped;
use ticketing_tokio::{Released, Token};

use crate::arguments::ClientArgs;
use crate::exit::{self, Failure, say};
use crate::run::lock::Client;
use crate::tls;

/// Release a lock taken with `ticketing acquire`.
///
/// Reads the lock's fencing token from standard input or --token-file. Only the first word is used, so you
/// can pass the output of `ticketing acquire` unchanged. The token is not accepted as an argument, because
/// other users could see it in the process list and use it to release the lock.
#[derive(Args, Debug)]
#[command(
    after_long_help = EXIT_CODES,
    // With the other subcommands that is an earlier name of --secret-file.
    mut_arg("secret_file", |argument| argument.alias(None))
)]
pub(crate) struct ReleaseArgs {
    /// Lock name
    #[arg(value_name = "KEY")]
    key: String,

    /// Read the fencing token from FILE instead of standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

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

/// More than any line with a token has.
const MOST: u64 = 4096;

/// Gives the lock back and gives the exit code.
pub(crate) fn release(args: &ReleaseArgs) -> Result<u8, Failure> {
    let secret = args.client.secret(say)?;
    let tls = tls::client(&args.client.tls)?;
    let token = token(args)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format_args!("cannot start the async runtime: {error}")))?;
    let done = runtime.block_on(async {
        let client = Client::new(args.client.addresses(), secret, tls)?;
        client.release(&args.key, token).await
    });
    runtime.shutdown_background();
    match done? {
        Released::Released | Released::Over => Ok(0),
        Released::NotHeld => Err(Failure::new(
            exit::LOST,
            format_args!(
                "{}: this token does not hold the lock (wrong key, or already released, expired or broken); \
                 another client may have held it",
                Escaped(&args.key)
            ),
        )),
    }
}

fn token(args: &ReleaseArgs) -> Result<Token, Failure> {
    let (source, text) = match &args.token_file {
        Some(path) => {
            let path_shown = path.to_string_lossy();
            let source = format!("the token file {}", Escaped(&path_shown));
            let text = File::open(path).and_then(read);
            (source, text)
        }
        None => {
            if io::stdin().is_terminal() {
                say(format_args!("reading the token from standard input"));
            }
            ("standard input".to_owned(), read(io::stdin()))
        }
    };
    let text = text.map_err(|error| Failure::usage(format_args!("cannot read {source}: {error}")))?;
    // What stands there instead may be something that nobody else should see.
    first_number(&text).ok_or_else(|| {
        Failure::usage(format_args!(
            "{source} does not begin with a token; expected the positive integer printed by `ticketing \
         acquire`"
        ))
    })
}

fn read(from: impl Read) -> io::Result<String> {
    let mut text = String::new();
    from.take(MOST).read_to_string(&mut text)?;
    Ok(text)
}

fn first_number(text: &str) -> Option<Token> {
    let word = text.split_ascii_whitespace().next()?;
    Token::new(word.parse().ok().filter(|_| word.bytes().all(|byte| byte.is_ascii_digit()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_the_first_word() {
        let token = |text| first_number(text).map(Token::value);
        for text in ["17", "17\n", " 17 249.750\n", "17\r\n"] {
            assert_eq!(token(text), Some(17), "{text:?}");
        }
        for text in ["", "\n", "0", "+17", "17.5", "-1", "x 17", "18446744073709551616"] {
            assert_eq!(token(text), None, "{text:?}");
        }
    }
}
