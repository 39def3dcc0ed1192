//! The operations of the benchmark, on each route to the leader.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use ticketing_tokio::{Client, ClientBuilder, LockOptions, RequestId, Token};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::Result;
use crate::http::Pool;
use crate::site::Site;

/// The number of operations that are started together. Over HTTP, they are one batch.
pub(crate) const GROUP_LEN: usize = 25;
/// The number of Rust clients that share the load. The quiet holder uses the first.
const CLIENTS: usize = 16;
const WAIT_SECS: u64 = 2;
const LEASE_SECS: u64 = 250;
const QUIET_LEASE: Duration = Duration::from_secs(10);
/// How an HTTP holder renews: the timeout of an attempt, and the pause after a failure.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
const RENEWAL_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Route {
    Direct,
    Forwarded,
    LeaderGateway,
    FollowerGateway,
}

impl Route {
    pub(crate) const fn is_http(self) -> bool {
        matches!(self, Self::LeaderGateway | Self::FollowerGateway)
    }
}

/// How long an acquire waits for a server that has not replied yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acquire {
    /// At least 5 s, as in scoped calls, the CLI and the HTTP API.
    Scoped,
    /// Only for its wait. The HTTP API has no such acquire.
    Plain,
}

#[derive(Clone)]
pub(crate) struct Hold {
    key: String,
    token: u64,
    request_id: [u8; 16],
}

impl Hold {
    fn new_request(key: String) -> Self {
        Self { key, token: 0, request_id: fastrand::u128(1..).to_be_bytes() }
    }

    fn operation(&self, op: &str, more: &str) -> String {
        let id = u128::from_be_bytes(self.request_id);
        format!(r#"{{"op":"{op}","key":"{}","request_id":"{id:032x}"{more}}}"#, self.key)
    }
}

#[derive(Deserialize)]
struct Results {
    results: Vec<Outcome>,
}

#[derive(Deserialize)]
struct Outcome {
    /// Present in a failure.
    status: Option<u16>,
    token: Option<u64>,
}

#[derive(Clone)]
pub(crate) struct Caller(Arc<Transport>);

enum Transport {
    Tcp(Vec<Client>),
    /// `node` is the id of the gateway's node.
    Http {
        pool: Pool,
        addresses: [SocketAddr; 3],
        node: Arc<AtomicUsize>,
    },
}

/// A holder that only renews.
pub(crate) struct QuietHolder {
    stop: watch::Sender<bool>,
    margin: JoinHandle<Duration>,
}

impl QuietHolder {
    /// Returns the lowest remaining lease.
    pub(crate) async fn finish(self) -> Duration {
        self.stop.send_replace(true);
        self.margin.await.expect("the holder does not panic")
    }
}

fn options(lease: Duration) -> LockOptions {
    LockOptions::new(Duration::ZERO).wait(Duration::from_secs(WAIT_SECS)).lease(lease).renewable()
}

impl Caller {
    pub(crate) fn new(route: Route, site: &Site) -> Result<Self> {
        let http = |node| Transport::Http { pool: Pool::default(), addresses: site.http_addresses(), node };
        let tcp = |addresses: &[String]| {
            let build = |_| ClientBuilder::new().addresses(addresses.iter().cloned()).build();
            (0..CLIENTS).map(build).collect::<std::result::Result<_, _>>().map(Transport::Tcp)
        };
        let addresses = site.cluster.addresses();
        Ok(Self(Arc::new(match route {
            Route::Direct => tcp(&addresses)?,
            Route::Forwarded => tcp(&addresses[site.follower - 1..site.follower])?,
            Route::LeaderGateway => http(Arc::clone(&site.leader)),
            Route::FollowerGateway => http(Arc::new(site.follower.into())),
        })))
    }

    fn any_client(&self) -> Option<&Client> {
        let Transport::Tcp(clients) = &*self.0 else { return None };
        fastrand::choice(clients)
    }

    /// Returns the results that are not failures, each with the index of its operation.
    async fn batch(&self, operations: Vec<String>) -> Vec<(usize, Outcome)> {
        let Transport::Http { pool, addresses, node } = &*self.0 else {
            unreachable!("only HTTP has batches")
        };
        let address = addresses[node.load(Ordering::Relaxed) - 1];
        let body = format!(r#"{{"operations":[{}]}}"#, operations.join(","));
        let Ok(Results { results }) = pool.post(address, "/v1/batch", body).await else { return Vec::new() };
        results.into_iter().enumerate().filter(|(_, outcome)| outcome.status.is_none()).collect()
    }

    async fn acquire_over_http(&self, requests: &[Hold], lease_secs: u64) -> Vec<Hold> {
        let terms = format!(r#","wait":{WAIT_SECS},"lease":{lease_secs}"#);
        let granted = self.batch(requests.iter().map(|it| it.operation("acquire", &terms)).collect()).await;
        let hold =
            |(at, outcome): (usize, Outcome)| Some(Hold { token: outcome.token?, ..requests[at].clone() });
        granted.into_iter().filter_map(hold).collect()
    }

    async fn renew_over_http(&self, holds: &[Hold], lease_secs: u64) -> usize {
        let renewal = |hold: &Hold| {
            hold.operation("renew", &format!(r#","token":{},"lease":{lease_secs}"#, hold.token))
        };
        self.batch(holds.iter().map(renewal).collect()).await.len()
    }

    /// Acquires a group of new keys and releases them. Returns the number of confirmed operations.
    pub(crate) async fn acquire_and_release(&self, acquire: Acquire) -> usize {
        let keys = (0..GROUP_LEN).map(|_| format!("{:016x}", fastrand::u64(..)));
        let Some(client) = self.any_client() else {
            let holds =
                self.acquire_over_http(&keys.map(Hold::new_request).collect::<Vec<_>>(), LEASE_SECS).await;
            if holds.is_empty() {
                return 0;
            }
            let release = |hold: &Hold| hold.operation("release", &format!(r#","token":{}"#, hold.token));
            return holds.len() + self.batch(holds.iter().map(release).collect()).await.len();
        };
        let mut options = options(Duration::from_secs(LEASE_SECS));
        if acquire == Acquire::Scoped {
            options = options.await_first_reply();
        }
        let mut operations = JoinSet::new();
        for key in keys {
            let acquiring = client.acquire_with(&[key], &options);
            operations.spawn(async {
                let Ok(ticket) = acquiring.await else { return 0 };
                1 + usize::from(ticket.release().await.is_ok())
            });
        }
        operations.join_all().await.into_iter().sum()
    }

    /// Acquires a group of holds to [`renew`](Self::renew).
    pub(crate) async fn acquire_holds(&self) -> Result<Arc<[Hold]>> {
        let keys = (0..GROUP_LEN).map(|number| format!("hold-{number:011}"));
        let requests: Vec<_> = keys.map(Hold::new_request).collect();
        let mut holds = Vec::new();
        if let Some(client) = self.any_client() {
            for request in requests {
                let id = RequestId::from_bytes(request.request_id).ok_or("the id is 0")?;
                let options = options(Duration::from_secs(LEASE_SECS)).request_id(id);
                let ticket = client.acquire_with(&[&request.key], &options).await?;
                holds.push(Hold { token: ticket.token().value(), ..request });
                ticket.detach();
            }
        } else {
            holds = self.acquire_over_http(&requests, LEASE_SECS).await;
        }
        if holds.len() == GROUP_LEN { Ok(holds.into()) } else { Err("cannot acquire the holds".into()) }
    }

    /// Renews each hold once, and returns the number of confirmations.
    pub(crate) async fn renew(&self, holds: &[Hold]) -> usize {
        let Some(client) = self.any_client() else { return self.renew_over_http(holds, LEASE_SECS).await };
        let start = |hold: &Hold| {
            let token = Token::new(hold.token)?;
            let id = RequestId::from_bytes(hold.request_id)?;
            client.renew(&hold.key, token, id, Duration::from_secs(LEASE_SECS)).ok()
        };
        let renewals: Vec<_> = holds.iter().filter_map(start).collect();
        let mut confirmed = 0;
        for renewal in renewals {
            confirmed += usize::from(renewal.await.is_ok());
        }
        confirmed
    }

    pub(crate) async fn hold_quietly(&self, key: &str) -> Result<QuietHolder> {
        let (stop, is_stopped) = watch::channel(false);
        let Transport::Tcp(clients) = &*self.0 else {
            let sent_at = Instant::now();
            let holds = self.acquire_over_http(&[Hold::new_request(key.into())], QUIET_LEASE.as_secs()).await;
            let hold = holds.into_iter().next().ok_or("cannot acquire the quiet holder's lock")?;
            let margin = tokio::spawn(self.clone().keep_over_http(hold, sent_at, is_stopped));
            return Ok(QuietHolder { stop, margin });
        };
        let ticket = clients[0].acquire_with(&[key], &options(QUIET_LEASE).auto_renew()).await?;
        let margin = tokio::spawn(async move {
            let mut margin = QUIET_LEASE;
            while !*is_stopped.borrow() {
                margin = margin.min(ticket.remaining());
                sleep(Duration::from_millis(20)).await;
            }
            margin
        });
        Ok(QuietHolder { stop, margin })
    }

    async fn keep_over_http(
        self,
        hold: Hold,
        mut confirmed_at: Instant,
        is_stopped: watch::Receiver<bool>,
    ) -> Duration {
        let holds = [hold];
        let mut margin = QUIET_LEASE;
        while !*is_stopped.borrow() && !margin.is_zero() {
            sleep(RENEWAL_PAUSE).await;
            if confirmed_at.elapsed() < QUIET_LEASE / 3 {
                continue;
            }
            let sent_at = Instant::now();
            let confirmed =
                timeout(RENEWAL_TIMEOUT, self.renew_over_http(&holds, QUIET_LEASE.as_secs())).await;
            margin = margin.min(QUIET_LEASE.saturating_sub(confirmed_at.elapsed()));
            if confirmed == Ok(1) {
                confirmed_at = sent_at;
            }
        }
        margin
    }
}
