//! The description of a lock that `acquire` prints, and that `renew` and `release` read.

mod line;

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use ticketing_program::input::{read_text, read_text_from};
use ticketing_program::{Escaped, print_line, try_report};
use ticketing_tokio::{Instant, now};

use self::line::Format;
pub(crate) use self::line::Receipt;
use crate::clock::wall_clock;
use crate::exit::{self, Failure, say};

/// The input limit in bytes, well above the longest receipt.
const MAX_LEN: u64 = 65_536;

/// Output format options.
#[derive(Args, Debug)]
pub(crate) struct FormatArgs {
    /// Print the lock as one line of JSON
    ///
    /// The fields are `key`, `token`, `lease_left` (seconds) and `valid_until` (lease expiry in Unix seconds,
    /// by this host's wall clock). `ticketing acquire` adds `slot`.
    #[arg(long, help_heading = "Output")]
    json: bool,

    /// Print shell variables for `eval`
    ///
    /// Exports TICKETING_KEY, TICKETING_FENCE and TICKETING_VALID_UNTIL, as described in `ticketing run
    /// --help`. `ticketing acquire` adds TICKETING_SLOT.
    #[arg(long, conflicts_with = "json", help_heading = "Output")]
    shell: bool,
}

impl FormatArgs {
    /// With `--shell`, makes `eval` of the output fail with the same exit code as this process.
    pub(crate) fn finish(&self, result: Result<u8, Failure>) -> Result<u8, Failure> {
        let code = result.as_ref().map_or_else(|failure| failure.code, |code| *code);
        if self.shell && code != 0 {
            print_line(format_args!("(exit {code})"));
        }
        result
    }
}

/// Identifies a lock that is already held.
#[derive(Args, Debug)]
pub(crate) struct HeldArgs {
    /// Lock name, or any one key of a multi-key lock
    #[arg(value_name = "KEY")]
    pub(crate) key: String,

    /// Accepted only to explain the mistake without echoing a secret, which is discarded.
    #[arg(hide = true, value_parser = OsStringValueParser::new().map(drop))]
    misplaced: Vec<()>,

    /// Read the output of `ticketing acquire` from FILE, not standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl HeldArgs {
    /// Reads the receipt. Errors never quote the input, which may be a secret.
    pub(crate) fn read(&self) -> Result<Receipt, Failure> {
        if !self.misplaced.is_empty() {
            return Err(Failure::usage(
                "unexpected argument after KEY; pass the token on standard input or with --token-file, \
                 because other users can see arguments",
            ));
        }
        let (source, text) = if let Some(path) = &self.token_file {
            (format!("the token file {}", Escaped(&path.to_string_lossy())), read_text(path, MAX_LEN))
        } else {
            if io::stdin().is_terminal() {
                say(format_args!("reading the token from standard input"));
            }
            ("standard input".to_owned(), read_text_from(io::stdin(), MAX_LEN))
        };
        let text = text.map_err(|error| Failure::usage(format_args!("cannot read {source}: {error}")))?;
        Receipt::parse(&text).ok_or_else(|| {
            Failure::usage(format_args!(
                "{source} does not begin with a token; expected the output of `ticketing acquire`"
            ))
        })
    }

    pub(crate) fn not_held(&self) -> Failure {
        Failure::new(
            exit::LOST,
            format_args!(
                "{}: this token does not hold the lock (wrong key, or already released, expired or broken); \
                 another client may have held it",
                Escaped(&self.key)
            ),
        )
    }
}

impl Receipt {
    /// Prints the lock.
    pub(crate) fn print(
        self,
        format: &FormatArgs,
        key: &str,
        valid_until: Instant,
        slot: Option<u16>,
    ) -> io::Result<()> {
        let format = match format {
            FormatArgs { json: true, .. } => Format::Json,
            FormatArgs { shell: true, .. } => Format::Shell,
            FormatArgs { .. } => Format::Plain,
        };
        let left = valid_until.saturating_since(now()).as_secs_f64();
        try_report(format_args!("{}\n", self.line(format, key, left, wall_clock(valid_until), slot)))
    }
}
