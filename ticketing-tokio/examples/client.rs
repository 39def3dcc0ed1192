//! Acquires a lock, does some work and releases the lock.
//!
//! ```console
//! $ TICKETING_SERVERS=127.0.0.1:5225 cargo run -p ticketing-tokio --example client -- nightly-report
//! ```

use std::env;
use std::error::Error;
use std::io::{self, Write as _};
use std::time::Duration;

use ticketing_tokio::{AcquireError, ClientBuilder, LockError, LockOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let key = env::args().nth(1).unwrap_or_else(|| "nightly-report".into());

    let client = ClientBuilder::from_env()?.build()?;
    let options = LockOptions::renewing().wait(Duration::from_secs(20));
    // If the lock is lost, the work is cancelled at its next `await`.
    let work = client
        .with_lock(&[&key], &options, async |ticket| {
            for step in 1..=3 {
                // Pass the fencing token to the protected resource, and have it reject lower tokens.
                writeln!(io::stdout(), "step {step} of `{key}`, with token {}", ticket.token())?;
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            io::Result::Ok(())
        })
        .await;
    client.close().await;
    match work {
        Ok(()) => println!("done"),
        Err(LockError::Acquire(AcquireError::Timeout { unreached: None })) => {
            println!("`{key}` is held by another client");
        }
        // This includes a lost lock, and a timeout during which no server was available.
        Err(error) => return Err(error.to_string().into()),
    }
    Ok(())
}
