//! Acquires a lock, does some work and releases the lock.
//!
//! ```console
//! $ TICKETING_SECRET=... cargo run -p ticketing-tokio --example client -- 127.0.0.1:5225 nightly-report
//! ```

use std::env;
use std::error::Error;
use std::time::Duration;

use ticketing_tokio::{AcquireError, AcquireOptions, ClientBuilder, Released, Secret};

/// The remaining lease required to start a step.
const STEP: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut arguments = env::args().skip(1);
    let address = arguments.next().unwrap_or_else(|| "127.0.0.1:5225".into());
    let key = arguments.next().unwrap_or_else(|| "nightly-report".into());
    let secret = Secret::new(env::var("TICKETING_SECRET").unwrap_or_default().into_bytes());

    let client = ClientBuilder::new().address(address).secret(secret).build()?;
    // Wait up to 20 s for the lock, and require 10 s of remaining lease for the work.
    let options = AcquireOptions::new(Duration::from_secs(10))
        .wait(Duration::from_secs(20))
        .lease(Duration::from_secs(60));
    let ticket = match client.acquire(&key, options).await {
        Ok(ticket) => ticket,
        Err(AcquireError::Timeout { unreached: None }) => {
            println!("`{key}` is held by another client");
            return Ok(());
        }
        // This includes a timeout during which no server was available.
        Err(error) => {
            client.close().await;
            return Err(format!("cannot acquire `{key}`: {error}").into());
        }
    };
    println!("`{key}` is held with token {} for {:?}", ticket.token(), ticket.remaining());

    for step in 1..=3 {
        // The process can be paused right after this check. Also pass the fencing token to the protected
        // resource, and have it reject lower tokens.
        if ticket.remaining() < STEP {
            return Err("not enough lease remaining for another step".into());
        }
        println!("step {step}, {:?} left", ticket.remaining());
        tokio::time::sleep(STEP / 4).await;
    }

    match ticket.release().await? {
        Released::Released => println!("released"),
        Released::NotHeld => println!("the lease expired before the work finished"),
        Released::Over => println!("no longer held: probably released by an earlier, unanswered attempt"),
    }
    client.close().await;
    Ok(())
}
