//! Streams status to the web UI every second as server-sent events.
//!
//! Each event is a complete snapshot and is the same for all subscribers. A slow subscriber skips events and
//! never delays the others.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::channel::Channel;
use hyper::body::Bytes;
use serde::Serialize;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::State;
use super::exchange::Exchange;
use super::forward::LockTable;
use super::locks::{LockRequest, to_json};
use super::samples::Samples;
use super::schema::{KeyDetails, Recent, Status};
use super::view;

/// The maximum number of event streams. It leaves most admin connections free for probes, scrapes and the
/// CLI.
pub(super) const MAX_STREAMS: usize = 16;
const PERIOD: Duration = Duration::from_secs(1);
/// Limits scans for the longest queues to a tenth of the elapsed time, because each one visits every lock.
const SCAN_DUTY_DIVISOR: u32 = 10;

/// An event of `/api/events`. It is a complete snapshot, independent of earlier events.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[cfg_attr(test, derive(serde::Deserialize))]
pub(super) struct Event {
    #[serde(flatten)]
    status: Status,
    /// On a follower, the leader's activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_recent: Option<Recent>,
    /// This process's activity in the last five minutes, or since the server started.
    recent: Recent,
    /// The longest queues, each with its first waiters.
    queues: Vec<KeyDetails>,
}

/// The broadcast channel shared by all event streams.
pub(super) struct Live {
    events: watch::Sender<Bytes>,
    permits: Arc<Semaphore>,
    /// Triggers an immediate event for a new subscriber.
    subscribed: Notify,
}

impl Default for Live {
    fn default() -> Self {
        let permits = Arc::new(Semaphore::new(MAX_STREAMS));
        Self { events: watch::Sender::default(), permits, subscribed: Notify::new() }
    }
}

impl Live {
    /// Opens an event stream, or returns `None` if the limit is reached. The stream closes when an admin
    /// token changes.
    pub(super) fn subscribe(&self, state: &Arc<State>, exchange: Exchange) -> Option<Channel<Bytes>> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let credentials = state.credentials();
        let state = Arc::clone(state);
        let is_authorized = move || {
            let current = state.credentials();
            current.token == credentials.token && current.read_token == credentials.read_token
        };
        let mut events = self.events.subscribe();
        self.subscribed.notify_one();
        let (mut sender, body) = Channel::new(1);
        tokio::spawn(async move {
            while events.changed().await.is_ok() && is_authorized() {
                let event = events.borrow_and_update().clone();
                if sender.send_data(event).await.is_err() {
                    break;
                }
                exchange.extend_deadline();
            }
            drop(permit);
        });
        Some(body)
    }

    /// Sends `event` to all subscribers.
    pub(super) fn publish(&self, event: &impl Serialize) {
        let text = to_json(event);
        // Compact JSON contains no line feeds, so one `data` field is enough.
        self.events.send_replace(format!("data: {text}\n\n").into());
    }
}

/// Samples the server every second, and publishes an event if there are subscribers. Never returns.
pub(super) async fn run(state: Arc<State>) {
    let mut samples = Samples::default();
    let mut queues = Queues::default();
    let mut second = interval(PERIOD);
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = second.tick() => {}
            () = state.live.subscribed.notified() => {}
        }
        let (overview, node) = state.snapshot();
        let recent = samples.record(&overview);
        if let Some(service) = state.followers.get() {
            service.recent.send_replace(Some(recent.clone()));
        }
        if state.live.events.receiver_count() == 0 {
            queues.clear();
            continue;
        }
        let mut status = view::status(&overview, node, state.credentials().certificate_end);
        let leader_recent = state.locks.complete(&mut status).await;
        match status.waiters.used {
            0 => queues.clear(),
            _ => queues.refresh(&state.locks).await,
        }
        state.live.publish(&Event { status, leader_recent, recent, queues: queues.longest.clone() });
    }
}

/// The result of the latest scan for the longest queues.
#[derive(Default)]
struct Queues {
    longest: Vec<KeyDetails>,
    /// The scan in progress. It returns the queues and its own duration.
    search: Option<JoinHandle<(Vec<KeyDetails>, Duration)>>,
    next: Option<Instant>,
}

impl Queues {
    /// Starts a scan if one is due, and waits up to half a period for it. A slower scan continues in the
    /// background, so that it does not delay events.
    async fn refresh(&mut self, locks: &LockTable) {
        if self.search.is_none() && self.next.is_none_or(|next| next <= Instant::now()) {
            let locks = locks.clone();
            self.search = Some(tokio::spawn(async move {
                let start = Instant::now();
                let found = locks.ask(LockRequest::Queues).await.ok();
                let found = found.and_then(|found| serde_json::from_str(&found).ok());
                // A failure, such as an election, says nothing about the cost of a scan.
                found.map_or_default(|found| (found, start.elapsed()))
            }));
        }
        if let Some(search) = &mut self.search
            && let Ok(found) = timeout(PERIOD / 2, search).await
        {
            // Joining fails only when the runtime shuts down.
            let (longest, span) = found.unwrap_or_default();
            self.longest = longest;
            self.next = Some(Instant::now() + span * (SCAN_DUTY_DIVISOR - 1));
            self.search = None;
        }
    }

    /// Discards the queues and any finished scan. Called when there are no waiters or no subscribers, because
    /// the results would become stale.
    fn clear(&mut self) {
        self.longest.clear();
        self.search.take_if(|search| search.is_finished());
    }
}
