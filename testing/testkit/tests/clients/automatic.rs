//! A mock server that grants every acquire and records it in a ledger.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ticketing_conformance::wire::{Message as _, Reply, Request};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::{Client, ClientBuilder};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::scripted::{Peer, Scripted, key_of};

/// A record of the server's activity.
#[derive(Clone, Default, Debug)]
pub(crate) struct Ledger {
    /// The number of open connections.
    pub(crate) open: usize,
    pub(crate) acquires: usize,
    pub(crate) releases: usize,
    /// The key of each token that is granted and not yet released.
    pub(crate) live: BTreeMap<u64, String>,
}

/// Returns the delay of a challenge or reply, given a number that differs for each.
pub(crate) type Pace = fn(u64) -> Duration;

#[derive(Clone)]
pub(crate) struct Automatic {
    /// The adapter that `client` uses.
    adapter: Adapter,
    port: u16,
    ledger: Arc<Mutex<Ledger>>,
    frozen: watch::Sender<bool>,
}

impl Automatic {
    /// Starts a server without delays.
    pub(crate) async fn start(adapter: Adapter) -> Self {
        Self::start_at(adapter, |_| Duration::ZERO).await
    }

    /// Starts a server that delays each challenge and reply by `pace`.
    pub(crate) async fn start_at(adapter: Adapter, pace: Pace) -> Self {
        let scripted = Scripted::bind(adapter).await;
        let server = Self {
            adapter,
            port: scripted.port(),
            ledger: Arc::default(),
            frozen: watch::Sender::new(false),
        };
        tokio::spawn(server.clone().serve(scripted, pace));
        server
    }

    pub(crate) fn client(&self) -> ClientBuilder {
        Client::builder(self.adapter).address(format!("127.0.0.1:{}", self.port))
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn ledger(&self) -> Ledger {
        self.ledger.lock().expect("not poisoned").clone()
    }

    /// Suspends or resumes all reading and writing.
    pub(crate) fn freeze(&self, is_frozen: bool) {
        self.frozen.send_replace(is_frozen);
    }

    /// Waits until the ledger satisfies `shows`.
    pub(crate) async fn wait_for(&self, shows: impl Fn(&Ledger) -> bool) {
        while !shows(&self.ledger()) {
            tokio::task::yield_now().await;
        }
    }

    async fn serve(self, scripted: Scripted, pace: Pace) {
        let mut connections = JoinSet::new();
        let mut number = 0;
        loop {
            let mut peer = scripted.accept_ever().await;
            let server = self.clone();
            number += 1;
            connections.spawn(async move {
                server.ledger.lock().expect("not poisoned").open += 1;
                let _open =
                    DropGuard::new(&server.ledger, |ledger| ledger.lock().expect("not poisoned").open -= 1);
                server.pause(pace(number)).await;
                if peer.try_greet().await.is_err() {
                    return;
                }
                while let Some(asked) = peer.next_ever().await {
                    number += 1000;
                    server.pause(pace(number)).await;
                    if server.answer(&mut peer, &asked).await.is_err() {
                        return;
                    }
                }
            });
        }
    }

    async fn pause(&self, pause: Duration) {
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let mut frozen = self.frozen.subscribe();
        frozen.wait_for(|&is_frozen| !is_frozen).await.expect("the server keeps the sender");
    }

    async fn answer(&self, peer: &mut Peer, asked: &Request) -> std::io::Result<()> {
        match asked {
            Request::Acquire { .. } => {
                let token = {
                    let mut ledger = self.ledger.lock().expect("not poisoned");
                    ledger.acquires += 1;
                    let token = ledger.acquires as u64;
                    ledger.live.insert(token, key_of(asked).to_owned());
                    token
                };
                peer.try_grant(asked, token).await
            }
            Request::Release { token, key } => {
                let was_held = {
                    let mut ledger = self.ledger.lock().expect("not poisoned");
                    ledger.releases += 1;
                    ledger.live.remove(token).is_some_and(|held| held == key_of(asked))
                };
                let (token, key) = (*token, key.clone());
                let reply =
                    if was_held { Reply::Released { token, key } } else { Reply::NotHeld { token, key } };
                peer.try_send(&reply.encode()).await
            }
        }
    }
}
