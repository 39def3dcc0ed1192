//! A client and a server on a runtime whose clock is paused.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};

use ticketing_host::runtime::Timer as _;
use ticketing_tokio::runtime::Timer;
use ticketing_tokio::{ClientBuilder, LockOptions, Secret, Server, ServerConfig, fresh_tokens};
use tokio::time::{advance, sleep};

const HOUR: Duration = Duration::from_hours(1);

/// A caller that checks the real clock would otherwise set the timer again in a busy loop.
#[tokio::test(start_paused = true)]
async fn timer_waits_for_real_time() {
    advance(HOUR).await;
    let mut timer = Timer::at(Instant::now() + HOUR);
    assert!(poll_fn(|cx| Poll::Ready(timer.poll(cx))).await.is_pending());

    let deadline = Instant::now() + Duration::from_millis(50);
    timer.reset(deadline);
    poll_fn(|cx| timer.poll(cx)).await;
    assert!(Instant::now() >= deadline);
}

#[tokio::test(start_paused = true)]
async fn paused_time_neither_ends_a_lease_nor_a_wait() -> io::Result<()> {
    advance(HOUR).await;
    let server = Server::bind("127.0.0.1:0", ServerConfig::new(Secret::default(), fresh_tokens()?)).await?;
    let address = server.local_addrs()[0].to_string();
    tokio::spawn(server.serve());
    let client = ClientBuilder::new().address(address).build().expect("a valid configuration");

    let options = LockOptions::renewing().wait(Duration::from_secs(1));
    let ticket = client.acquire_with(&["key"], &options).await.expect("the key is free");
    sleep(HOUR).await;
    let began = Instant::now();
    let error = client.acquire_with(&["key"], &options).await.expect_err("the key is held");
    assert!(error.is_timeout() && began.elapsed() >= Duration::from_secs(1), "{error}");
    assert_eq!(ticket.loss(), None);
    Ok(())
}
