//! What pages in browsers are told each second, by server-sent events.
//!
//! Each event says all, and is the same for all pages: whoever reads slowly misses some, and nobody waits for it.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::channel::Channel;
use hyper::body::Bytes;
use serde::Serialize;
use ticketing_host::server::Overseen;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::State;
use super::exchange::Exchange;
use super::labeled::LabeledDetails;
use super::past::Past;
use super::schema::{Recent, Status};
use super::view;
use super::walk::{self, Order};

/// So many pages are told at once. That leaves most of the endpoint's connections to probes, scrapes and tools.
pub(super) const PAGES: usize = 16;
const PERIOD: Duration = Duration::from_secs(1);
/// How many of the longest queues are shown, and how many of those who wait in each.
const QUEUES: usize = 6;
const WAITERS: usize = 5;
/// Finding them is a look at each lock, which takes a share of the time that is less than one in so many.
const REST: u32 = 10;

/// An event of `/api/events`. It says all: no earlier one is needed.
#[derive(Clone, PartialEq, Debug, Serialize)]
struct Event {
    /// How the server is.
    #[serde(flatten)]
    status: Status,
    /// What has happened in the last five minutes, or since the server started.
    recent: Recent,
    /// The longest queues, with the first who wait.
    queues: Vec<LabeledDetails>,
}

/// What the pages share.
pub(super) struct Live {
    events: watch::Sender<Bytes>,
    room: Arc<Semaphore>,
    /// Somebody has come, and is not to wait for the next second.
    newcomer: Notify,
}

impl Default for Live {
    fn default() -> Self {
        let room = Arc::new(Semaphore::new(PAGES));
        Self { events: watch::Sender::default(), room, newcomer: Notify::new() }
    }
}

impl Live {
    /// The events for one more page, if there is room for it.
    pub(super) fn watch(&self, state: &Arc<State>, exchange: Exchange) -> Option<Channel<Bytes>> {
        let place = Arc::clone(&self.room).try_acquire_owned().ok()?;
        let (state, credentials) = (Arc::clone(state), state.credentials());
        let is_let_in = move || {
            let current = state.credentials();
            current.token == credentials.token && current.read_token == credentials.read_token
        };
        let mut events = self.events.subscribe();
        self.newcomer.notify_one();
        let (mut page, body) = Channel::new(1);
        tokio::spawn(async move {
            while events.changed().await.is_ok() && is_let_in() {
                let event = events.borrow_and_update().clone();
                if page.send_data(event).await.is_err() {
                    break;
                }
                exchange.goes_on();
            }
            drop(place);
        });
        Some(body)
    }

    /// Tells all pages.
    pub(super) fn tell(&self, event: &impl Serialize) {
        let text = serde_json::to_string(event).expect("plain structs have a form in JSON");
        // JSON has no line feeds, so it is one field.
        self.events.send_replace(format!("data: {text}\n\n").into());
    }
}

/// Looks at the server each second, for ever, and tells what it sees if there is a page.
pub(super) async fn run(state: Arc<State>) {
    let (mut past, mut queues) = (Past::default(), Queues::default());
    let mut second = interval(PERIOD);
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = second.tick() => {}
            () = state.live.newcomer.notified() => {}
        }
        let (overview, node) = state.look();
        let recent = past.note(&overview);
        if state.live.events.receiver_count() == 0 {
            queues.forget();
            continue;
        }
        match overview.usage.waiters.used {
            0 => queues.forget(),
            _ => queues.look(&state.server).await,
        }
        let status = view::status(&overview, node, state.credentials().certificate_end);
        state.live.tell(&Event { status, recent, queues: queues.longest.clone() });
    }
}

/// The longest queues, as they were found last.
#[derive(Default)]
struct Queues {
    longest: Vec<LabeledDetails>,
    /// What is found, and how long that took.
    search: Option<JoinHandle<(Vec<LabeledDetails>, Duration)>>,
    next: Option<Instant>,
}

impl Queues {
    /// Searches if it is time. Pages hear of what is found when it is found, and of all else meanwhile.
    async fn look(&mut self, server: &Arc<dyn Overseen>) {
        if self.search.is_none() && self.next.is_none_or(|next| next <= Instant::now()) {
            let server = Arc::clone(server);
            self.search = Some(spawn_blocking(move || {
                let start = Instant::now();
                (longest(&*server), start.elapsed())
            }));
        }
        if let Some(search) = &mut self.search
            && let Ok(found) = timeout(PERIOD / 2, search).await
        {
            // It fails when the program ends.
            let (longest, span) = found.unwrap_or_default();
            (self.longest, self.next) = (longest, Some(Instant::now() + span * (REST - 1)));
            self.search = None;
        }
    }

    /// Nobody waits, or nobody looks: what was found is over, and what a search finds now will be.
    fn forget(&mut self) {
        self.longest.clear();
        self.search.take_if(|search| search.is_finished());
    }
}

fn longest(server: &dyn Overseen) -> Vec<LabeledDetails> {
    let found = walk::first(server, "", Order::Queue, None, QUEUES).holds;
    let queued = found.iter().map(|(hold, _)| hold).filter(|hold| hold.waiters > 0);
    queued.filter_map(|hold| view::details(server, hold.key.as_key_ref(), WAITERS)).collect()
}
