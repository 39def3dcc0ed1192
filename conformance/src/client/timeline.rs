//! The events of a client and its shim, in the order observed.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Instant;

use super::http::Request;
use super::protocol::ShimResponse;
use crate::show::Show;
use crate::wire::extended;
use crate::wire::v3::Frame;

/// A client connection, identified by its node and its accept order at that node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Peer {
    pub(super) node: usize,
    pub(super) number: usize,
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} #{}", self.node, self.number)
    }
}

impl Show for Peer {
    fn show(&self) -> String {
        self.to_string()
    }
}

/// A request of the extended protocol received from the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ExtendedFrame {
    pub(super) peer: Peer,
    pub(super) at: Instant,
    pub(super) request: Box<extended::Request>,
    pub(super) frame: Box<Frame>,
}

impl std::ops::Deref for ExtendedFrame {
    type Target = extended::Request;

    fn deref(&self) -> &extended::Request {
        &self.request
    }
}

/// An acquire frame received from the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct AcquireFrame {
    pub(super) peer: Peer,
    pub(super) at: Instant,
    pub(super) wait: u8,
    pub(super) lease: u8,
    pub(super) owner: u64,
    pub(super) key: Vec<u8>,
}

/// A release frame received from the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ReleaseFrame {
    pub(super) peer: Peer,
    pub(super) at: Instant,
    pub(super) token: u64,
    pub(super) key: Vec<u8>,
}

/// An HTTP request received from the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HttpRequest {
    pub(super) peer: Peer,
    pub(super) at: Instant,
    pub(super) request: Box<Request>,
    /// The place of an operation that arrived through `/v1/batch`.
    pub(super) part: Option<Part>,
}

/// Identifies an operation of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Part {
    /// The number of earlier batches at all nodes.
    pub(super) batch: usize,
    pub(super) index: usize,
}

impl std::ops::Deref for HttpRequest {
    type Target = Request;

    fn deref(&self) -> &Request {
        &self.request
    }
}

/// An observed event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Event {
    Connected(Peer),
    /// The client's handshake line, verbatim.
    Responded {
        peer: Peer,
        line: Vec<u8>,
        is_correct: bool,
    },
    Extended(ExtendedFrame),
    Acquire(AcquireFrame),
    Release(ReleaseFrame),
    Http(HttpRequest),
    /// A malformed frame and a description of the error.
    Malformed {
        peer: Peer,
        what: String,
    },
    /// EOF from the client.
    Eof(Peer),
    Completed(ShimResponse),
    /// The shim exited, with its exit code if known.
    Exited(Option<i32>),
}

#[derive(Debug)]
struct Entry {
    at: Instant,
    event: Event,
    is_taken: bool,
}

/// The reason an expected event did not arrive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum WaitError {
    /// The timeout expired.
    TimedOut,
    /// The client sent a malformed frame.
    Malformed(String),
    /// The shim exited.
    Exited(Option<i32>),
}

/// The log of observed events. Each event can be consumed once.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    entries: Mutex<Vec<Entry>>,
    changed: Condvar,
}

impl Timeline {
    pub(super) fn add(&self, at: Instant, event: Event) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.push(Entry { at, event, is_taken: false });
        self.changed.notify_all();
    }

    /// Consumes the first unconsumed event that `pick` accepts, waiting for one until `until`.
    pub(super) fn take<T>(
        &self,
        until: Instant,
        mut pick: impl FnMut(&Event) -> Option<T>,
    ) -> Result<(Instant, T), WaitError> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let mut scanned = 0;
        loop {
            for entry in entries.iter_mut().skip(scanned).filter(|entry| !entry.is_taken) {
                if let Some(picked) = pick(&entry.event) {
                    entry.is_taken = true;
                    return Ok((entry.at, picked));
                }
            }
            scanned = entries.len();
            if let Some(missing) = entries.iter().find_map(Entry::fatal_error) {
                return Err(missing);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(WaitError::TimedOut);
            }
            entries = self.changed.wait_timeout(entries, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Returns the events from position `start` on, waiting for one until `until`. It consumes none.
    pub(super) fn read_from(&self, start: usize, until: Instant) -> Result<Vec<(Instant, Event)>, WaitError> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let left = until.saturating_duration_since(Instant::now());
        let waited = self.changed.wait_timeout_while(entries, left, |entries| entries.len() <= start);
        let entries = waited.unwrap_or_else(PoisonError::into_inner).0;
        let read =
            |entry: &Entry| entry.fatal_error().map_or_else(|| Ok((entry.at, entry.event.clone())), Err);
        entries[start..].iter().map(read).collect()
    }

    /// Returns all matching events with their times, including consumed ones.
    pub(super) fn seen<T>(&self, mut pick: impl FnMut(&Event) -> Option<T>) -> Vec<(Instant, T)> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.iter().filter_map(|entry| Some((entry.at, pick(&entry.event)?))).collect()
    }

    /// Returns the first unconsumed event that `pick` accepts, without consuming it.
    pub(super) fn untaken<T>(&self, mut pick: impl FnMut(&Event) -> Option<T>) -> Option<T> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.iter().filter(|entry| !entry.is_taken).find_map(|entry| pick(&entry.event))
    }
}

impl Entry {
    /// Returns the error if this event makes further waiting pointless.
    fn fatal_error(&self) -> Option<WaitError> {
        match &self.event {
            Event::Malformed { peer, what } => Some(WaitError::Malformed(format!(
                "over connection {} of node {}: {what}",
                peer.number, peer.node
            ))),
            Event::Exited(code) => Some(WaitError::Exited(*code)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn eof(number: usize) -> Event {
        Event::Eof(Peer { node: 0, number })
    }

    fn any_eof(event: &Event) -> Option<usize> {
        match event {
            Event::Eof(peer) => Some(peer.number),
            _ => None,
        }
    }

    #[test]
    fn each_event_is_taken_once_and_in_order() {
        let timeline = Timeline::default();
        let now = Instant::now();
        [1, 2].into_iter().for_each(|number| timeline.add(now, eof(number)));
        let second = |event: &Event| any_eof(event).filter(|&number| number == 2);
        assert_eq!(timeline.take(now, second), Ok((now, 2)));
        assert_eq!(timeline.take(now, any_eof), Ok((now, 1)));
        assert_eq!(timeline.take(now, any_eof), Err(WaitError::TimedOut));
        assert_eq!(timeline.seen(any_eof), [(now, 1), (now, 2)]);
    }

    #[test]
    fn take_waits_for_a_later_event() {
        let timeline = Timeline::default();
        std::thread::scope(|scope| {
            let taker = scope.spawn(|| {
                let until = Instant::now() + Duration::from_secs(60);
                timeline.take(until, any_eof).map(|(_, number)| number)
            });
            timeline.add(Instant::now(), eof(3));
            assert_eq!(taker.join().expect("no panic"), Ok(3));
        });
    }

    #[test]
    fn take_fails_immediately_after_the_shim_exits() {
        let timeline = Timeline::default();
        timeline.add(Instant::now(), Event::Exited(Some(89)));
        timeline.add(Instant::now(), eof(1));
        let until = Instant::now() + Duration::from_secs(60);
        assert!(timeline.take(until, any_eof).is_ok(), "recorded events remain available");
        assert_eq!(timeline.take(until, any_eof), Err(WaitError::Exited(Some(89))));
    }
}
