//! Exposes an adapter's client to `ticketing-conformance client`.
//!
//! ```console
//! $ cargo build -p ticketing-testkit --example shim
//! $ ticketing-conformance client -- target/debug/examples/shim tokio
//! ```
//!
//! The argument selects the adapter: `tokio`, `mio` or `async-std`.

use std::env;
use std::io;
use std::process::ExitCode;

use ticketing_testkit::shim;

fn main() -> ExitCode {
    match env::args().nth(1).unwrap_or_default().parse() {
        Ok(adapter) => {
            let served = shim::serve(adapter, io::stdin().lock(), io::stdout());
            served.map_or_else(ExitCode::from, |()| ExitCode::SUCCESS)
        }
        Err(fault) => {
            eprintln!("{fault}");
            ExitCode::FAILURE
        }
    }
}
