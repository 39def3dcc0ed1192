//! Queues the output of one connection, and tracks which requests may have been sent (`CA-3`).

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use super::collections::IdMap;
use crate::id::{Owner, Token};
use crate::limits::MAX_BATCH;
use crate::time::Instant;

/// A request, identified by the value that its reply carries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Item {
    Release(Token),
    Acquire(Owner),
    /// An extended renew, cancel, withdraw or ping, by frame number.
    Call(u64),
    /// A copy of a resumable acquire, by frame number.
    Copy(u64),
}

impl Item {
    const fn is_acquire(self) -> bool {
        matches!(self, Self::Acquire(_) | Self::Copy(_))
    }
}

/// A request in the output of the latest poll.
#[derive(Debug)]
struct Offered {
    /// `None` once the request is answered, because the write count then no longer matters.
    item: Option<Item>,
    /// The end offset of the frame in the offered bytes.
    end: usize,
}

/// The output queue of one connection. Releases and calls go before acquires (`CR-4`).
///
/// A request is *unsent* while queued, *offered* between a poll and the report of the write count, and *sent*
/// once its first byte is written. An offered request counts as possibly sent.
pub(super) struct Sender {
    /// Bytes that precede all requests: the challenge response, a probe, or the rest of a partly written
    /// frame.
    head: Vec<u8>,
    urgent: VecDeque<Item>,
    acquires: VecDeque<Item>,
    offered_bytes: Vec<u8>,
    offered: VecDeque<Offered>,
    offered_at: Instant,
    /// The unanswered requests, each with the time of the poll that sent it (`CD-3`).
    sent: IdMap<Item, Instant>,
    /// The number of base acquires in `sent`.
    sent_acquires: usize,
    is_shut: bool,
}

// The buffered frames contain request IDs, which are secret.
impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("urgent", &self.urgent)
            .field("acquires", &self.acquires)
            .field("offered", &self.offered)
            .field("sent", &self.sent)
            .finish_non_exhaustive()
    }
}

impl Sender {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            head: Vec::new(),
            urgent: VecDeque::new(),
            acquires: VecDeque::new(),
            offered_bytes: Vec::new(),
            offered: VecDeque::new(),
            offered_at: now,
            sent: IdMap::default(),
            sent_acquires: 0,
            is_shut: false,
        }
    }

    pub(super) fn push_head(&mut self, bytes: &[u8]) {
        self.head.extend_from_slice(bytes);
    }

    pub(super) fn enqueue(&mut self, item: Item) {
        self.queue(item).push_back(item);
    }

    const fn queue(&mut self, item: Item) -> &mut VecDeque<Item> {
        if item.is_acquire() { &mut self.acquires } else { &mut self.urgent }
    }

    /// Removes an unsent request. Returns `false` if the request may have been sent.
    pub(super) fn withdraw(&mut self, item: Item) -> bool {
        !self.sent.contains_key(&item) && withdraw_from(self.queue(item), &item)
    }

    /// Stops tracking a request, whether or not it was sent.
    pub(super) fn forget(&mut self, item: Item) {
        if self.answered(item).is_none() {
            self.withdraw(item);
        }
    }

    /// Returns whether any request is queued or unanswered.
    pub(super) fn has_requests(&self) -> bool {
        self.has_unanswered() || !(self.urgent.is_empty() && self.acquires.is_empty())
    }

    pub(super) fn wants_transmit(&self) -> bool {
        let has_queued = !(self.urgent.is_empty() && self.acquires.is_empty() && self.offered.is_empty());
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
        self.offered_at = now;
        self.offered_bytes.extend_from_slice(&self.head);
        let mut stopped = Vec::new();
        while self.offered.len() < MAX_BATCH {
            let Some(item) = self.next_unsent() else { break };
            if encode(item, &mut self.offered_bytes) {
                self.offered.push_back(Offered { item: Some(item), end: self.offered_bytes.len() });
            } else if item.is_acquire() {
                stopped.push(item);
            }
        }
        stopped.into_iter().rev().for_each(|item| self.enqueue_first(item));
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
            let Some(Offered { item, end }) = self.offered.pop_front() else { break };
            item.into_iter().for_each(|item| self.mark_sent(item));
            start = end;
            begun_until = end;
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

    fn mark_sent(&mut self, item: Item) {
        let is_new = self.sent.insert(item, self.offered_at).is_none();
        self.sent_acquires += usize::from(is_new && matches!(item, Item::Acquire(_)));
    }

    /// Stops sending, and returns the unsent requests. Offered requests count as sent.
    pub(super) fn shut(&mut self) -> impl Iterator<Item = Item> + use<> {
        self.is_shut = true;
        for offered in core::mem::take(&mut self.offered) {
            offered.item.into_iter().for_each(|item| self.mark_sent(item));
        }
        self.head = Vec::new();
        self.offered_bytes = Vec::new();
        core::mem::take(&mut self.urgent).into_iter().chain(core::mem::take(&mut self.acquires))
    }

    /// Removes and returns the unanswered requests that may have been sent. Call this after
    /// [`shut`](Self::shut).
    pub(super) fn take_sent(&mut self) -> impl Iterator<Item = Item> + use<> {
        self.sent_acquires = 0;
        core::mem::take(&mut self.sent).select(|_| true).into_iter()
    }

    /// Marks a request as answered. Returns its send time, or `None` if it was not sent on this connection.
    pub(super) fn answered(&mut self, item: Item) -> Option<Instant> {
        if let Some(at) = self.sent.remove(&item) {
            self.sent_acquires -= usize::from(matches!(item, Item::Acquire(_)));
            return Some(at);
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
        self.sent.get(&item).copied().or_else(|| is_offered().then_some(self.offered_at))
    }

    /// Returns whether any acquire is queued or unanswered.
    pub(super) fn has_acquires(&self) -> bool {
        !self.acquires.is_empty()
            || self.sent_acquires > 0
            || self.offered.iter().any(|offered| matches!(offered.item, Some(Item::Acquire(_))))
    }

    pub(super) fn has_unanswered(&self) -> bool {
        !(self.sent.is_empty() && self.offered.is_empty())
    }

    fn next_unsent(&mut self) -> Option<Item> {
        self.urgent.pop_front().or_else(|| self.acquires.pop_front())
    }

    fn requeue_offered(&mut self) {
        while let Some(offered) = self.offered.pop_back() {
            if let Some(item) = offered.item {
                self.enqueue_first(item);
            }
        }
        self.offered_bytes.clear();
    }

    fn enqueue_first(&mut self, item: Item) {
        self.queue(item).push_front(item);
    }
}

fn withdraw_from<T: PartialEq>(queue: &mut VecDeque<T>, item: &T) -> bool {
    match queue.iter().position(|queued| queued == item) {
        Some(at) => queue.remove(at).is_some(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        sender.enqueue(acquire(1));
        sender.enqueue(release(7));
        assert_eq!(poll(&mut sender), b"R\x07.\nA\x01.\n");
    }

    #[test]
    fn unwritten_frame_is_unsent() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(acquire(1));
        sender.enqueue(acquire(2));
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
        sender.enqueue(acquire(1));
        sender.enqueue(acquire(2));
        poll(&mut sender);
        sender.handle_transmitted(5);
        assert!(!sender.withdraw(acquire(2)), "the first byte was written");
        sender.enqueue(release(7));
        assert_eq!(poll(&mut sender), b"\x02.\nR\x07.\n");
        sender.handle_transmitted(1);
        assert_eq!(poll(&mut sender), b".\nR\x07.\n", "the remainder can be written in parts");
        sender.handle_transmitted(2);
        assert_eq!(poll(&mut sender), b"R\x07.\n");
    }

    #[test]
    fn between_poll_and_report_a_request_counts_as_possibly_sent() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(acquire(1));
        poll(&mut sender);
        assert!(!sender.withdraw(acquire(1)));
        sender.handle_transmitted(0);
        assert!(sender.withdraw(acquire(1)), "nothing was written");
    }

    #[test]
    fn reply_may_arrive_before_the_write_is_reported() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(acquire(1));
        sender.enqueue(acquire(2));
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
        sender.enqueue(acquire(1));
        let first = poll(&mut sender);
        assert_eq!(poll(&mut sender), first);
        sender.handle_transmitted(2);
        assert_eq!(poll(&mut sender), b"llo\nA\x01.\n");
        assert!(!sender.withdraw(acquire(1)));
    }

    #[test]
    fn shut_returns_unsent_requests_and_keeps_offered_ones() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(acquire(1));
        poll(&mut sender);
        sender.enqueue(acquire(2));
        assert!(sender.shut().eq([acquire(2)]));
        assert!(!sender.wants_transmit());
        assert!(poll(&mut sender).is_empty());
        assert!(sender.take_sent().eq([acquire(1)]));
    }

    #[test]
    fn skipped_acquire_stays_unsent() {
        let mut sender = Sender::new(Instant::ORIGIN);
        sender.enqueue(acquire(1));
        sender.enqueue(acquire(2));
        let offer = sender.offer(Instant::ORIGIN, |item, out| item != acquire(1) && encode(item, out));
        assert_eq!(offer, b"A\x02.\n");
        sender.handle_transmitted(4);
        assert!(sender.withdraw(acquire(1)));
    }

    #[test]
    fn a_batch_is_bounded() {
        let mut sender = Sender::new(Instant::ORIGIN);
        (1..=100).for_each(|value| sender.enqueue(acquire(value)));
        assert_eq!(poll(&mut sender).len(), 4 * MAX_BATCH);
        sender.handle_transmitted(4 * MAX_BATCH);
        assert_eq!(poll(&mut sender).len(), 4 * (100 - MAX_BATCH));
    }
}
