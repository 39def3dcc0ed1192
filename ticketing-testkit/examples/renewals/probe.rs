//! A client on its own thread that measures how long the cluster takes to grant a lock.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_tokio::{AcquireOptions, ClientBuilder};

/// The pause between a release and the next acquire.
const PAUSE: Duration = Duration::from_millis(5);

/// One acquire and its release.
pub(crate) struct Cycle {
    pub(crate) requested: Instant,
    pub(crate) granted: Instant,
    pub(crate) released: Instant,
}

/// Takes one new key after another until the receiver is dropped. The channel closes if an acquire fails.
pub(crate) fn start(builder: ClientBuilder) -> Receiver<Cycle> {
    let (cycles, receiver) = channel();
    let probe = async move {
        let client = builder.build()?;
        let options = AcquireOptions::new(Duration::ZERO).wait(Duration::from_secs(60));
        for number in 0_u64.. {
            let requested = Instant::now();
            let ticket = client.acquire(&format!("probe-{number}"), options).await?;
            let granted = Instant::now();
            // A release that the kill of the leader interrupts may stay unconfirmed.
            _ = ticket.release().await;
            if cycles.send(Cycle { requested, granted, released: Instant::now() }).is_err() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        crate::Result::Ok(())
    };
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        if let Err(error) = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(probe)) {
            eprintln!("the probe failed: {error}");
        }
    });
    receiver
}
