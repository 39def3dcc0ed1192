//! An outgoing peer connection with many requests in flight.
//!
//! Requests have no deadline of their own, because a slow link or disk can delay a response for arbitrarily
//! long. The connection fails if responses are outstanding and nothing arrives. A peer that is still receiving or
//! processing a request sends [`Response::Busy`]. So does a peer whose disk hangs, which
//! [`Connection::busy_timeout`] detects.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt as _};
use tokio::time::{Instant, Sleep, sleep};

use super::handshake::{Frames, simplify_eof};
use super::message::{Numbered, Request, Response, decode, encode};

/// Limits on unacknowledged data. They bound memory use and what a broken connection wastes.
const WINDOW_BYTES: usize = 1 << 20;
const WINDOW_REQUESTS: usize = 128;

pub(super) struct Connection {
    frames: Frames,
    /// The negotiated protocol version.
    pub(super) protocol: u16,
    /// How long the peer may be silent while responses are outstanding.
    stall_timeout: Duration,
    /// How long a busy peer may leave the oldest request unanswered, plus 1 ms per byte for slow links.
    pub(super) busy_timeout: Option<Duration>,
    /// When the oldest unanswered request became the oldest.
    oldest_since: Instant,
    next_number: u64,
    unsent: VecDeque<Bytes>,
    /// The length of each unanswered request, by number.
    outstanding: BTreeMap<u64, usize>,
    progress_at: Instant,
    /// Reset only when it fires, which keeps timer updates off the path of each request.
    timer: Pin<Box<Sleep>>,
}

impl Connection {
    pub(super) fn new(frames: Frames, protocol: u16, stall_timeout: Duration) -> Self {
        Self {
            frames,
            protocol,
            stall_timeout,
            busy_timeout: None,
            oldest_since: Instant::now(),
            next_number: 0,
            unsent: VecDeque::new(),
            outstanding: BTreeMap::new(),
            progress_at: Instant::now(),
            timer: Box::pin(sleep(stall_timeout)),
        }
    }

    pub(super) fn into_frames(self) -> Frames {
        self.frames
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.outstanding.len() < WINDOW_REQUESTS && self.outstanding.values().sum::<usize>() < WINDOW_BYTES
    }

    pub(super) fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Queues a request for [`receive`](Self::receive) to write, and returns its number.
    pub(super) fn queue(&mut self, body: Request) -> u64 {
        if self.is_idle() {
            self.progress_at = Instant::now();
            self.oldest_since = self.progress_at;
        }
        let number = self.next_number;
        self.next_number += 1;
        let message = encode(&Numbered { number, body });
        self.outstanding.insert(number, message.len());
        self.unsent.push_back(message);
        number
    }

    /// Writes queued requests and returns the next response. Responses arrive in any order. Cancel safe.
    pub(super) async fn receive(&mut self) -> io::Result<Numbered<Response>> {
        poll_fn(|cx| self.poll_receive(cx)).await.map_err(simplify_eof)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(SinkExt::<Bytes>::poll_ready_unpin(&mut self.frames, cx))?;
            match self.unsent.pop_front() {
                Some(message) => self.frames.start_send_unpin(message)?,
                None => return SinkExt::<Bytes>::poll_flush_unpin(&mut self.frames, cx),
            }
        }
    }

    fn check_busy(&self) -> io::Result<()> {
        let waited = self.oldest_since.elapsed();
        if let Some((limit, &len)) = self.busy_timeout.zip(self.outstanding.values().next())
            && waited >= limit + Duration::from_millis(len as u64)
        {
            let why = format!("the peer has been busy for {} s; check its disk", waited.as_secs());
            return Err(io::Error::new(ErrorKind::TimedOut, why));
        }
        Ok(())
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Numbered<Response>>> {
        if let Poll::Ready(sent) = self.poll_send(cx) {
            sent?;
        }
        let buffered = self.frames.read_buffer().len();
        while let Poll::Ready(frame) = self.frames.poll_next_unpin(cx) {
            let frame = frame.ok_or(ErrorKind::UnexpectedEof)??;
            let Numbered::<Response> { number, body } = decode(&frame)?;
            self.progress_at = Instant::now();
            if matches!(body, Response::Busy) {
                self.check_busy()?;
            } else if self.outstanding.remove(&number).is_some() {
                if self.outstanding.keys().next().is_none_or(|&oldest| number < oldest) {
                    self.oldest_since = self.progress_at;
                }
                return Poll::Ready(Ok(Numbered { number, body }));
            }
        }
        if self.frames.read_buffer().len() != buffered {
            self.progress_at = Instant::now();
        }
        while !self.is_idle() {
            ready!(self.timer.as_mut().poll(cx));
            if self.progress_at.elapsed() >= self.stall_timeout {
                let why = format!("the peer made no progress for {} s", self.stall_timeout.as_secs());
                return Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, why)));
            }
            self.timer.as_mut().reset(self.progress_at + self.stall_timeout);
        }
        Poll::Pending
    }
}
