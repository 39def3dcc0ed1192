//! Queues the output of one connection, and tracks which requests may have been sent (`CA-3`).

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use super::collections::IdMap;
use super::lanes::{Item, Lane, Lanes};
use super::send_outcome::SendOutcome;
use crate::limits::MAX_BATCH;
use crate::time::Instant;
use crate::wire::extended::Reply;

/// A request in the output of the latest poll.
#[derive(Debug)]
struct Offered {
    /// `None` once the request is answered, because the write count then no longer matters.
    item: Option<Item>,
    /// The lane that counts the request as in flight, until its first reply.
    lane: Option<Lane>,
    /// The end offset of the frame in the offered bytes.
    end: usize,
}

/// A request that may have been sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    /// The time of the poll that sent it (`CD-3`).
    at: Instant,
    /// The lane that counts the request as in flight, until its first reply.
    lane: Option<Lane>,
}

/// The output queue of one connection.
///
/// A request is *unsent* while queued, *offered* between a poll and the report of the write count, and *sent*
/// once its first byte is written. An offered request counts as possibly sent.
pub(super) struct Sender {
    /// Bytes that precede all requests: the challenge response, a probe, or the rest of a partly written
    /// frame.
    head: Vec<u8>,
    pub(super) lanes: Lanes,
    offered_bytes: Vec<u8>,
    offered: VecDeque<Offered>,
    offered_at: Instant,
    /// The unanswered requests.
    sent: IdMap<Item, Sent>,
    /// The requests that were given up before their first reply. They still occupy the path.
    forgotten: IdMap<Item, Sent>,
    /// The number of base acquires in `sent`.
    sent_acquires: usize,
    is_shut: bool,
}

// The buffered frames contain request IDs, which are secret.
impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("lanes", &self.lanes)
            .field("offered", &self.offered)
            .field("sent", &self.sent)
            .finish_non_exhaustive()
    }
}

impl Sender {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            head: Vec::new(),
            lanes: Lanes::default(),
            offered_bytes: Vec::new(),
            offered: VecDeque::new(),
            offered_at: now,
            sent: IdMap::default(),
            forgotten: IdMap::default(),
            sent_acquires: 0,
            is_shut: false,
        }
    }

    pub(super) fn push_head(&mut self, bytes: &[u8]) {
        self.head.extend_from_slice(bytes);
    }

    #[inline]
    pub(super) fn enqueue(&mut self, lane: Lane, item: Item) {
        self.lanes.push(lane, item);
    }

    /// See [`Lanes::holds_back`].
    pub(super) fn holds_back(&self, item: Item) -> bool {
        !self.sent.contains_key(&item) && self.lanes.holds_back(item)
    }

    /// See [`Lanes::is_excess`].
    pub(super) fn is_excess(&self, item: Item) -> bool {
        !self.sent.contains_key(&item) && self.lanes.is_excess(item)
    }

    /// Removes an unsent request. Returns `false` if the request may have been sent.
    pub(super) fn withdraw(&mut self, item: Item) -> bool {
        !self.sent.contains_key(&item) && self.lanes.remove(item)
    }

    /// Stops tracking a request, whether or not it was sent.
    pub(super) fn forget(&mut self, item: Item) {
        match self.remove_sent(item) {
            Some(sent) if sent.lane.is_some() => _ = self.forgotten.insert(item, sent),
            Some(_) => {}
            None if self.answered(item).is_some() => {}
            None => _ = self.withdraw(item),
        }
    }

    /// Frees a request's place in its window. Call this for every extended reply, before the request is marked as
    /// answered. Returns the request's send time, or `None` if it was not sent on this connection.
    #[inline]
    pub(super) fn handle_reply(&mut self, now: Instant, item: Item, reply: &Reply<'_>) -> Option<Instant> {
        let (sent_at, lane) = if let Some(sent) = self.sent.get_mut(&item) {
            (sent.at, sent.lane.take())
        } else if let Some(sent) = self.forgotten.remove(&item) {
            (sent.at, sent.lane)
        } else {
            let offered = self.offered.iter_mut().find(|offered| offered.item == Some(item))?;
            (self.offered_at, offered.lane.take())
        };
        match lane {
            Some(lane) if SendOutcome::of(*reply).is_some() => self.lanes.handle_refusal(lane),
            Some(lane) => self.lanes.handle_reply(now, lane, sent_at),
            None => {}
        }
        Some(sent_at)
    }

    /// Returns whether any request is queued or unanswered.
    pub(super) fn has_requests(&self) -> bool {
        self.has_unanswered() || !self.lanes.is_empty()
    }

    pub(super) fn wants_transmit(&self) -> bool {
        let has_queued = self.lanes.next().is_some() || !self.offered.is_empty();
        !self.is_shut && (has_queued || !self.head.is_empty())
    }

    /// Returns the next output, with at most [`MAX_BATCH`] requests, and marks them as offered.
    ///
    /// `encode` appends a request's frame, or returns `false` if the request must no longer be sent. Such an
    /// acquire stays queued until it is withdrawn. Any other request is dropped.
    pub(super) fn offer(
        &mut self,
        now: Instant,
        mut encode: impl FnMut(Item, &mut Vec<u8>) -> bool,
    ) -> &[u8] {
        if self.is_shut {
            return &[];
        }
        self.requeue_offered();
        self.lanes.check_progress(now);
        self.offered_at = now;
        self.offered_bytes.extend_from_slice(&self.head);
        let mut stopped = Vec::new();
        while self.offered.len() < MAX_BATCH {
            let Some((lane, item)) = self.lanes.pop() else { break };
            if encode(item, &mut self.offered_bytes) {
                let end = self.offered_bytes.len();
                self.offered.push_back(Offered { item: Some(item), lane: Some(lane), end });
            } else if matches!(item, Item::Acquire(_) | Item::Copy(_)) {
                stopped.push((lane, item));
            } else {
                self.lanes.discount(lane);
            }
        }
        stopped.into_iter().rev().for_each(|(lane, item)| self.lanes.put_back(lane, item));
        &self.offered_bytes
    }

    /// Records that the transport accepted `len` bytes of the latest offer. A partly written request counts
    /// as sent. Unwritten requests return to the front of the queue, and are returned.
    pub(super) fn handle_transmitted(&mut self, len: usize) -> Vec<Item> {
        if self.is_shut {
            return Vec::new();
        }
        debug_assert!(len <= self.offered_bytes.len(), "more bytes were written than offered");
        let len = len.min(self.offered_bytes.len());
        let old_head = self.head.len();
        let mut start = old_head;
        let mut begun_until = len.max(old_head);
        while start < len {
            let Some(offered) = self.offered.pop_front() else { break };
            self.mark_sent(&offered);
            start = offered.end;
            begun_until = offered.end;
        }
        if len < old_head {
            self.head.drain(..len);
        } else {
            self.head.clear();
            self.head.extend_from_slice(self.offered_bytes.get(len..begun_until).unwrap_or_default());
        }
        let requeued = self.offered.iter().filter_map(|offered| offered.item).collect();
        self.requeue_offered();
        requeued
    }

    #[inline]
    fn mark_sent(&mut self, offered: &Offered) {
        let Some(item) = offered.item else { return self.discount(offered.lane) };
        match self.sent.insert(item, Sent { at: self.offered_at, lane: offered.lane }) {
            Some(replaced) => self.discount(replaced.lane),
            None => self.sent_acquires += usize::from(matches!(item, Item::Acquire(_))),
        }
    }

    #[inline]
    fn remove_sent(&mut self, item: Item) -> Option<Sent> {
        let sent = self.sent.remove(&item)?;
        self.sent_acquires -= usize::from(matches!(item, Item::Acquire(_)));
        Some(sent)
    }

    #[inline]
    const fn discount(&mut self, lane: Option<Lane>) {
        if let Some(lane) = lane {
            self.lanes.discount(lane);
        }
    }

    /// Stops sending, and returns the unsent requests. Offered requests count as sent.
    pub(super) fn shut(&mut self) -> impl Iterator<Item = Item> + use<> {
        self.is_shut = true;
        for offered in core::mem::take(&mut self.offered) {
            self.mark_sent(&offered);
        }
        self.head = Vec::new();
        self.offered_bytes = Vec::new();
        self.lanes.take_all()
    }

    /// Removes and returns the unanswered requests that may have been sent. Call this after
    /// [`shut`](Self::shut).
    pub(super) fn take_sent(&mut self) -> impl Iterator<Item = Item> + use<> {
        self.sent_acquires = 0;
        core::mem::take(&mut self.sent).select(|_| true).into_iter()
    }

    /// Marks a request as answered. Returns its send time, or `None` if it was not sent on this connection.
    pub(super) fn answered(&mut self, item: Item) -> Option<Instant> {
        if let Some(sent) = self.remove_sent(item) {
            self.discount(sent.lane);
            return Some(sent.at);
        }
        let offered = self.offered.iter_mut().find(|offered| offered.item == Some(item))?;
        offered.item = None;
        Some(self.offered_at)
    }

    /// Returns the unanswered request, if there is exactly one (`ER`).
    pub(super) fn only_unanswered(&self) -> Option<Item> {
        let mut unanswered =
            self.sent.select(|_| true).into_iter().chain(self.offered.iter().filter_map(|it| it.item));
        let first = unanswered.next()?;
        if unanswered.next().is_none() { Some(first) } else { None }
    }

    /// Returns the time of the poll that sent or offered a request, or `None` if it is unsent.
    pub(super) fn sent_at(&self, item: Item) -> Option<Instant> {
        let is_offered = || self.offered.iter().any(|offered| offered.item == Some(item));
        self.sent.get(&item).map(|sent| sent.at).or_else(|| is_offered().then_some(self.offered_at))
    }

    /// Returns whether any acquire is queued or unanswered.
    pub(super) fn has_acquires(&self) -> bool {
        self.lanes.has_acquires()
            || self.sent_acquires > 0
            || self.offered.iter().any(|offered| matches!(offered.item, Some(Item::Acquire(_))))
    }

    pub(super) fn has_unanswered(&self) -> bool {
        !(self.sent.is_empty() && self.offered.is_empty())
    }

    fn requeue_offered(&mut self) {
        while let Some(offered) = self.offered.pop_back() {
            match (offered.item, offered.lane) {
                (Some(item), Some(lane)) => self.lanes.put_back(lane, item),
                (None, Some(lane)) => self.lanes.discount(lane),
                (_, None) => {}
            }
        }
        self.offered_bytes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Owner, Token};

    fn owner(value: u64) -> Owner {
        Owner::new(value).expect("nonzero")
    }

    fn acquire(value: u64) -> Item {
        Item::Acquire(owner(value))
    }

    fn release(value: u64) -> Item {
        Item::Release(Token::new(value).expect("nonzero"))
    }

    /// Encodes four-byte frames, which keeps the offsets simple.
    fn encode(item: Item, out: &mut Vec<u8>) -> bool {
        match item {
            Item::Release(token) => out.extend_from_slice(&[b'R', token.value() as u8, b'.', b'\n']),
            Item::Acquire(owner) => out.extend_from_slice(&[b'A', owner.value() as u8, b'.', b'\n']),
            Item::Call(_) | Item::Copy(_) => return false,
        }
        true
    }

    fn poll(sender: &mut Sender) -> Vec<u8> {
        sender.offer(Instant::ORIGIN, encode).to_vec()
    }

    #[test]
    fn releases_go_before_acquires() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(Lane::Acquires, acquire(1));
        sender.enqueue(Lane::Releases, release(7));
        assert_eq!(poll(&mut sender), b"R\x07.\nA\x01.\n");
    }

    #[test]
    fn unwritten_frame_is_unsent() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(Lane::Acquires, acquire(1));
        sender.enqueue(Lane::Acquires, acquire(2));
        assert_eq!(poll(&mut sender).len(), 8);
        sender.handle_transmitted(4);
        assert!(sender.withdraw(acquire(2)), "the frame was not written");
        assert!(!sender.withdraw(acquire(1)), "the whole frame was written");
        assert!(sender.answered(acquire(1)).is_some());
        assert!(sender.answered(acquire(2)).is_none());
        assert!(!sender.wants_transmit());
    }

    #[test]
    fn partly_written_frame_is_sent_and_finished_first() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(Lane::Acquires, acquire(1));
        sender.enqueue(Lane::Acquires, acquire(2));
        poll(&mut sender);
        sender.handle_transmitted(5);
        assert!(!sender.withdraw(acquire(2)), "the first byte was written");
        sender.enqueue(Lane::Releases, release(7));
        assert_eq!(poll(&mut sender), b"\x02.\nR\x07.\n");
        sender.handle_transmitted(1);
        assert_eq!(poll(&mut sender), b".\nR\x07.\n", "the remainder can be written in parts");
        sender.handle_transmitted(2);
        assert_eq!(poll(&mut sender), b"R\x07.\n");
    }

    #[test]
    fn between_poll_and_report_a_request_counts_as_possibly_sent() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(Lane::Acquires, acquire(1));
        poll(&mut sender);
        assert!(!sender.withdraw(acquire(1)));
        sender.handle_transmitted(0);
        assert!(sender.withdraw(acquire(1)), "nothing was written");
    }

    #[test]
    fn reply_may_arrive_before_the_write_is_reported() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(Lane::Acquires, acquire(1));
        sender.enqueue(Lane::Acquires, acquire(2));
        poll(&mut sender);
        assert!(sender.answered(acquire(1)).is_some());
        sender.handle_transmitted(4);
        assert_eq!(poll(&mut sender), b"A\x02.\n");
        assert_eq!(sender.only_unanswered(), Some(acquire(2)));
    }

    #[test]
    fn polling_again_offers_the_same_bytes() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.push_head(b"hello\n");
        sender.enqueue(Lane::Acquires, acquire(1));
        let first = poll(&mut sender);
        assert_eq!(poll(&mut sender), first);
        sender.handle_transmitted(2);
        assert_eq!(poll(&mut sender), b"llo\nA\x01.\n");
        assert!(!sender.withdraw(acquire(1)));
    }

    #[test]
    fn shut_returns_unsent_requests_and_keeps_offered_ones() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(Lane::Acquires, acquire(1));
        poll(&mut sender);
        sender.enqueue(Lane::Acquires, acquire(2));
        assert!(sender.shut().eq([acquire(2)]));
        assert!(!sender.wants_transmit());
        assert!(poll(&mut sender).is_empty());
        assert!(sender.take_sent().eq([acquire(1)]));
    }

    #[test]
    fn skipped_acquire_stays_unsent() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(Lane::Acquires, acquire(1));
        sender.enqueue(Lane::Acquires, acquire(2));
        let offer = sender.offer(Instant::ORIGIN, |item, out| item != acquire(1) && encode(item, out));
        assert_eq!(offer, b"A\x02.\n");
        sender.handle_transmitted(4);
        assert!(sender.withdraw(acquire(1)));
    }

    #[test]
    fn a_batch_is_bounded() {
        let mut sender = Sender::new(Instant::ORIGIN);
        (1..=100).for_each(|value| sender.enqueue(Lane::Acquires, acquire(value)));
        assert_eq!(poll(&mut sender).len(), 4 * MAX_BATCH);
        sender.handle_transmitted(4 * MAX_BATCH);
        assert_eq!(poll(&mut sender).len(), 4 * (100 - MAX_BATCH));
    }
}
