use std::collections::VecDeque;

use ticketing_proto::id::ConnectionId;
use ticketing_test_support::random::Random;

use super::clock::Time;
use super::facts::ProcessNo;
use super::plan::Impostor;
use super::wire::{Direction, Received, Sent};

/// A simulated connection and its bytes in transit.
pub(crate) struct Link {
    pub(crate) client: usize,
    pub(crate) process: ProcessNo,
    pub(crate) client_id: ConnectionId,
    pub(crate) remote: Remote,
    /// Whether the client's end is open.
    pub(crate) is_client_open: bool,
    pub(crate) is_server_open: bool,
    /// The client has shut down its writing.
    pub(crate) is_write_shut: bool,
    pub(crate) up: Pipe,
    pub(crate) down: Pipe,
    pub(crate) random: Random,
    /// Makes the client's next write fail. The flags are whether its bytes still arrive, and whether the
    /// client sees a disconnect rather than a write error.
    pub(crate) failing_write: Option<(bool, bool)>,
    /// The oracle's decoders for the bytes that each end writes and reads.
    pub(crate) client_sent: Sent,
    pub(crate) client_received: Received,
    pub(crate) server_sent: Sent,
    pub(crate) server_received: Received,
}

/// The peer at the server's end of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Remote {
    /// Connected, and not accepted yet.
    Backlog,
    Server(ConnectionId),
    Impostor(Impostor),
}

/// One direction of a link.
pub(crate) struct Pipe {
    /// The pieces in transit, in order, with their arrival times.
    pub(crate) pieces: VecDeque<(Time, Piece)>,
    /// The number of bytes written but not yet read.
    pub(crate) len: usize,
    pub(crate) capacity: usize,
    /// Nothing is delivered before this time.
    pub(crate) stalled_until: Time,
    /// Whether further writes are dropped, because an EOF or reset is queued or the link is dead.
    pub(crate) is_shut: bool,
    /// Whether the writer is blocked waiting for capacity.
    pub(crate) is_full: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Piece {
    Bytes(Vec<u8>),
    End,
    Reset,
}

impl Pipe {
    fn new(capacity: usize) -> Self {
        Self {
            pieces: VecDeque::new(),
            len: 0,
            capacity,
            stalled_until: Time::ZERO,
            is_shut: false,
            is_full: false,
        }
    }

    pub(crate) fn room(&self) -> usize {
        self.capacity.saturating_sub(self.len)
    }

    /// Returns the arrival time of the next piece.
    pub(crate) fn arrival(&self) -> Option<Time> {
        self.pieces.front().map(|&(at, _)| at.max(self.stalled_until))
    }

    /// Queues a piece and returns its arrival time, or `None` if the pipe is shut.
    pub(crate) fn push(&mut self, at: Time, piece: Piece) -> Option<Time> {
        if self.is_shut {
            return None;
        }
        let at = self.pieces.back().map_or(at, |&(last, _)| last.max(at));
        match &piece {
            Piece::Bytes(bytes) => self.len += bytes.len(),
            Piece::End | Piece::Reset => self.is_shut = true,
        }
        self.pieces.push_back((at, piece));
        Some(at.max(self.stalled_until))
    }

    /// Reads up to `most` bytes that have arrived, or an EOF or reset.
    pub(crate) fn read(&mut self, now: Time, most: usize) -> Option<Piece> {
        let mut read = Vec::new();
        while self.arrival().is_some_and(|at| at <= now) && read.len() < most {
            let Some((at, piece)) = self.pieces.pop_front() else { break };
            match piece {
                Piece::Bytes(mut bytes) => {
                    let rest = bytes.split_off(bytes.len().min(most - read.len()));
                    read.extend(bytes);
                    if !rest.is_empty() {
                        self.pieces.push_front((at, Piece::Bytes(rest)));
                    }
                }
                end if read.is_empty() => return Some(end),
                end => {
                    self.pieces.push_front((at, end));
                    break;
                }
            }
        }
        self.len -= read.len();
        (!read.is_empty()).then_some(Piece::Bytes(read))
    }

    /// Drops all bytes in transit and all future writes.
    pub(crate) fn kill(&mut self) {
        self.pieces.clear();
        self.len = 0;
        self.is_shut = true;
    }
}

impl Link {
    pub(crate) fn new(
        client: usize,
        process: ProcessNo,
        client_id: ConnectionId,
        remote: Remote,
        capacity: usize,
        random: Random,
    ) -> Self {
        Self {
            client,
            process,
            client_id,
            remote,
            is_client_open: true,
            is_server_open: true,
            is_write_shut: false,
            up: Pipe::new(capacity),
            down: Pipe::new(capacity),
            random,
            failing_write: None,
            client_sent: Sent::new(Direction::Up),
            client_received: Received::new(Direction::Down),
            server_sent: Sent::new(Direction::Down),
            server_received: Received::new(Direction::Up),
        }
    }

    pub(crate) fn pipe(&mut self, is_up: bool) -> &mut Pipe {
        if is_up { &mut self.up } else { &mut self.down }
    }
}
