//! Gives each of your tests a private lock server on a free port.
//!
//! ```console
//! $ cargo test -p ticketing-server --example test_server
//! ```

use std::error::Error;
use std::time::Duration;

use ticketing_server::Server;
use ticketing_tokio::{AcquireError, AcquireOptions, Client, ClientBuilder};

/// The code under test: sends a report, unless another instance is sending it.
async fn send_report(locks: &Client) -> Result<bool, Box<dyn Error>> {
    match locks.acquire("report", AcquireOptions::new(Duration::from_secs(5)).wait(Duration::ZERO)).await {
        Ok(ticket) => {
            println!("sending the report with fencing token {}", ticket.token());
            ticket.release().await?;
            Ok(true)
        }
        Err(AcquireError::Timeout { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Starts a server, which stops when it is dropped, and connects a client.
fn start() -> Result<(Server, Client), Box<dyn Error>> {
    let server = Server::builder().start()?;
    let client = ClientBuilder::new().address(server.addr().to_string()).build()?;
    Ok((server, client))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let (_server, locks) = start()?;
    send_report(&locks).await.map(drop)
}

#[tokio::test]
async fn report_is_sent_if_the_lock_is_free() -> Result<(), Box<dyn Error>> {
    let (_server, locks) = start()?;
    assert!(send_report(&locks).await?);
    Ok(())
}

#[tokio::test]
async fn report_is_skipped_while_another_instance_sends_it() -> Result<(), Box<dyn Error>> {
    let (_server, locks) = start()?;
    let _other = locks.acquire("report", AcquireOptions::new(Duration::from_secs(5))).await?;
    assert!(!send_report(&locks).await?);
    Ok(())
}
