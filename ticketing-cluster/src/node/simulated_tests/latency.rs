//! Request latency through the whole proposal path, including the batching in `drive`.

use std::collections::VecDeque;
use std::sync::Mutex;

use futures_util::future::join_all;
use ticketing_proto::lock::{Holds, Inheritance};
use ticketing_proto::{server, time};
use tokio::sync::{Notify, oneshot};

use super::*;
#[cfg(test)] // Only tests in `node` may depend on `drive`.
use crate::drive::drive_frontend;
use crate::frontend::Frontend;

/// Batches requests into entries, and completes them when their entry commits.
#[derive(Default)]
struct Batcher {
    filling: Mutex<Vec<oneshot::Sender<()>>>,
    in_flight: Mutex<VecDeque<Vec<oneshot::Sender<()>>>>,
    has_entry: Notify,
}

impl Batcher {
    /// Submits a request and returns its latency.
    async fn request(&self) -> Duration {
        let (start, (request, committed)) = (Instant::now(), oneshot::channel());
        self.filling.lock().unwrap().push(request);
        self.has_entry.notify_one();
        committed.await.unwrap();
        start.elapsed()
    }
}

impl Frontend for Arc<Batcher> {
    async fn wait_for_entry(&self) {
        self.has_entry.notified().await;
    }

    fn take_entry(&self) -> Option<Vec<u8>> {
        let requests = std::mem::take(&mut *self.filling.lock().unwrap());
        (!requests.is_empty()).then(|| {
            self.in_flight.lock().unwrap().push_back(requests);
            Vec::new()
        })
    }

    fn withheld_replies(&self) -> usize {
        self.filling.lock().unwrap().len() + self.in_flight.lock().unwrap().iter().flatten().count()
    }

    fn handle_committed(&self) {
        let requests = self.in_flight.lock().unwrap().pop_front().unwrap();
        for request in requests {
            request.send(()).unwrap();
        }
    }

    fn inherit(&self, holds: &Holds, age: impl Fn(Token) -> Duration) -> Inheritance {
        Inheritance::new(time::Instant::ORIGIN, holds, age, [1, 2])
    }

    fn lead(&self, with: Inheritance) -> Inheritance {
        with
    }

    fn hand_over(&self, _: server::Role) {}

    fn follow(&self, _: server::Role) {
        self.in_flight.lock().unwrap().clear();
    }
}

#[tokio::test(start_paused = true)]
async fn requests_of_32_clients_take_at_most_1_3_round_trips() {
    let cluster = Cluster::start(50 * MS, MS, SECOND).await;
    let (leader, _) = cluster.leader().await;
    let batcher = Arc::new(Batcher::default());
    let clients = join_all((0..32).map(async |client: u32| {
        let mut latencies = Vec::new();
        for _ in 0..10 {
            // Different pauses keep the clients from falling into one batch.
            sleep(client * MS).await;
            latencies.push(batcher.request().await);
        }
        latencies
    }));
    let mut latencies = tokio::select! {
        biased;
        latencies = clients => latencies.concat(),
        stopped = drive_frontend(leader, &batcher, std::future::pending()) => panic!("{stopped:?}"),
    };
    latencies.sort();
    let (median, slowest) = (latencies[latencies.len() / 2], latencies[latencies.len() - 1]);
    println!("median {median:?}, slowest {slowest:?}");
    assert!(slowest <= 65 * MS);
}

#[tokio::test(start_paused = true)]
async fn returning_clients_share_an_entry_and_a_missing_client_costs_2_ms() {
    let cluster = Cluster::start(2 * MS, 10 * MS, SECOND).await;
    let (leader, _) = cluster.leader().await;
    let batcher = Arc::new(Batcher::default());
    let request = async |delay: u32| {
        if delay > 0 {
            sleep(delay * MS).await;
        }
        batcher.request().await
    };
    let clients = async {
        // Let the driver start, and the followers catch up.
        join_all([50, 50].map(&request)).await;
        let commit = join_all([0, 0].map(&request)).await[0];
        assert_eq!(join_all([0, 1].map(&request)).await, [commit + MS, commit]);
        assert_eq!(request(0).await, commit + 2 * MS);
        assert_eq!(request(0).await, commit);
    };
    tokio::select! {
        biased;
        () = clients => {}
        stopped = drive_frontend(leader, &batcher, std::future::pending()) => panic!("{stopped:?}"),
    }
}
