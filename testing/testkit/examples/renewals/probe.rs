//! A client on its own thread that measures how long the cluster takes to grant a lock.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_tokio::{AcquireOptions, ClientBuilder};

/// The time between two acquires.
const INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Grant {
    pub(crate) requested: Instant,
    pub(crate) granted: Instant,
}

/// Requests one new key after another, without waiting for the earlier grants, until the program exits.
pub(crate) fn start(builder: ClientBuilder) -> Receiver<Grant> {
    let (grants, receiver) = channel();
    let probe = async move {
        let client = builder.build()?;
        let options = AcquireOptions::new(Duration::ZERO).wait(Duration::from_secs(60));
        for number in 0..=u64::MAX {
            let (requested, grants) = (Instant::now(), grants.clone());
            let acquiring = client.acquire(&format!("probe-{number}"), options);
            tokio::spawn(async move {
                if acquiring.await.is_ok() {
                    _ = grants.send(Grant { requested, granted: Instant::now() });
                }
            });
            tokio::time::sleep(INTERVAL).await;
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
