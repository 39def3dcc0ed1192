//! Presents the operations of a batch to a case as separate requests, and assembles their results.

use std::collections::HashSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::super::http::{Request, Response, Route};
use super::super::timeline::{Event, HttpRequest, Part, Peer};
use super::{Servers, Shared};

/// How long a batch that has one result waits for the others, which are then `unavailable`. A batch without any
/// result is never answered, as by a frozen node.
const RESULT_TIMEOUT: Duration = Duration::from_millis(700);

#[derive(Default)]
pub(super) struct Batches {
    /// The results of each batch so far. They are removed when the response is sent.
    results: Vec<Vec<Option<Value>>>,
    /// The request ids of the acquires that have been in a batch.
    acquires: HashSet<Option<String>>,
    shows_first_copies: bool,
}

impl Servers {
    /// Sets whether the case sees the first copy of a batched acquire that has a wait.
    ///
    /// By default, the node answers it with `still_waiting`. The case then sees a long poll, as it does from a client
    /// that never batches.
    pub(in crate::client) fn show_first_copies(&self, is_shown: bool) {
        self.shared.lock().batches.shows_first_copies = is_shown;
    }

    /// Returns whether the client has sent a batch.
    pub(in crate::client) fn has_seen_batch(&self) -> bool {
        !self.shared.lock().batches.results.is_empty()
    }

    /// Responds to a request. A response that is not an operation's result answers the whole batch.
    pub(in crate::client) fn respond(&self, request: &HttpRequest, response: &Response) {
        respond(&self.shared, request, response);
    }
}

pub(super) fn receive(shared: &Arc<Shared>, peer: Peer, at: Instant, requests: Vec<Request>) {
    let batch = {
        let results = &mut shared.lock().batches.results;
        results.push(vec![None; requests.len()]);
        results.len() - 1
    };
    for (index, request) in requests.into_iter().enumerate() {
        shared.transcript.received(at, &peer.to_string(), &[], &request.text);
        let request = HttpRequest { peer, at, request: request.into(), part: Some(Part { batch, index }) };
        let wait = request.body.wait.filter(|&wait| wait > 0 && request.route == Route::Acquire);
        let hidden = wait.filter(|_| {
            let batches = &mut shared.lock().batches;
            batches.acquires.insert(request.body.request_id.clone()) && !batches.shows_first_copies
        });
        match hidden {
            Some(wait) => respond(shared, &request, &request.still_waiting(wait, None)),
            None => shared.timeline.add(at, Event::Http(request)),
        }
    }
}

fn respond(shared: &Arc<Shared>, request: &HttpRequest, response: &Response) {
    let peer = request.peer;
    let Some(Part { batch, index }) = request.part else { return send(shared, peer, response) };
    let Some(result) = response.to_result() else { return finish(shared, peer, batch, Some(response)) };
    let (count, len) = {
        let results = &mut shared.lock().batches.results[batch];
        let Some(slot) = results.get_mut(index) else { return };
        *slot = Some(result);
        (results.iter().flatten().count(), results.len())
    };
    if count == len {
        finish(shared, peer, batch, None);
    } else if count == 1 {
        let shared = Arc::clone(shared);
        thread::spawn(move || {
            thread::sleep(RESULT_TIMEOUT);
            finish(&shared, peer, batch, None);
        });
    }
}

/// Answers a batch with `response` or else with its results, unless it has been answered.
fn finish(shared: &Shared, peer: Peer, batch: usize, response: Option<&Response>) {
    let results = std::mem::take(&mut shared.lock().batches.results[batch]);
    if !results.is_empty() {
        let results = results.into_iter().map(|it| it.or_else(|| Response::error("unavailable").to_result()));
        send(
            shared,
            peer,
            response.unwrap_or(&Response::ok(&json!({"results": results.collect::<Vec<_>>()}))),
        );
    }
}

fn send(shared: &Shared, peer: Peer, response: &Response) {
    shared.send_text(peer, &response.encode(), format!("{} {}", response.status, response.body));
}
