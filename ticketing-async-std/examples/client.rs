//! Queues two acquires for the same lock.
//!
//! ```console
//! $ TICKETING_SECRET=... cargo run -p ticketing-async-std --example client -- 127.0.0.1:5225
//! ```

use std::env;
use std::error::Error;
use std::time::Duration;

use async_io::{Timer, block_on};
use ticketing_async_std::{AcquireError, AcquireOptions, ClientBuilder, Secret};

fn main() -> Result<(), Box<dyn Error>> {
    let address = env::args().nth(1).unwrap_or_else(|| "127.0.0.1:5225".to_owned());
    let secret = Secret::new(env::var("TICKETING_SECRET").unwrap_or_default().into_bytes());
    let client = ClientBuilder::new().address(address).secret(secret).build()?;

    block_on(async {
        // Both acquires start here, before either is awaited.
        let one = client.acquire("an-example", options());
        let other = client.acquire("an-example", options());
        for (name, acquiring) in [("first", one), ("second", other)] {
            if let Err(error) = work(name, acquiring.await).await {
                println!("{name}: {error}");
            }
        }
        client.close().await;
    });
    Ok(())
}

/// Require 1 s of remaining lease for the work. The default lease also covers the full wait.
const fn options() -> AcquireOptions {
    AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(10))
}

async fn work(
    name: &str,
    acquired: Result<ticketing_async_std::Ticket, AcquireError>,
) -> Result<(), Box<dyn Error>> {
    let ticket = acquired?;
    println!("{name}: token {}, {:?} left", ticket.token(), ticket.remaining());
    Timer::after(Duration::from_millis(100)).await;
    ticket.release().await?;
    Ok(())
}
