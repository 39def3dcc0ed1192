//! A link with limited bandwidth, and the send buffers in front of it.
//!
//! Connections take turns by segment, which approximates the fair share that TCP's congestion control gives each.
//! Data in a send buffer cannot be reordered or recalled, and is still sent after the connection is closed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::network::{LARGEST_PACKET, Packet, Payload};

/// One direction between two nodes.
#[derive(Default)]
pub(crate) struct Link {
    /// The send buffers that are not empty, by connection.
    buffers: BTreeMap<u64, SendBuffer>,
    /// Their connections, in the order of their next turns.
    turns: VecDeque<u64>,
    /// When the last segment will have been transmitted.
    free_at: Duration,
}

/// Unsent packets, and when each was written.
type SendBuffer = VecDeque<(Duration, Packet)>;

impl Link {
    pub(crate) fn push(&mut self, now: Duration, packet: Packet) {
        let buffer = self.buffers.entry(packet.connection).or_default();
        if buffer.is_empty() {
            self.turns.push_back(packet.connection);
        }
        buffer.push_back((now, packet));
    }

    /// Returns the bytes in a connection's send buffer.
    pub(crate) fn unsent(&self, connection: u64) -> usize {
        self.buffers.get(&connection).into_iter().flatten().map(|(_, packet)| packet.payload.len()).sum()
    }

    /// Empties a connection's send buffer.
    pub(crate) fn discard(&mut self, connection: u64) {
        self.buffers.remove(&connection);
        self.turns.retain(|&other| other != connection);
    }

    /// Transmits nothing before `until`.
    pub(crate) fn stall(&mut self, until: Duration) {
        self.free_at = self.free_at.max(until);
    }

    /// Returns the next segment whose transmission starts by `until`, and when it ends.
    pub(crate) fn transmit(&mut self, bytes_per_second: u64, until: Duration) -> Option<(Duration, Packet)> {
        let starts = self.turns.iter().map(|connection| self.buffers[connection][0].0.max(self.free_at));
        let (start, turn) = starts.zip(0..).min().filter(|&(start, _)| start < until)?;
        let connection = self.turns.remove(turn)?;
        let buffer = self.buffers.get_mut(&connection)?;
        let segment = take_segment(buffer)?;
        if buffer.is_empty() {
            self.buffers.remove(&connection);
        } else {
            self.turns.push_back(connection);
        }
        let nanos = segment.payload.len() as u64 * 1_000_000_000 / bytes_per_second;
        self.free_at = start + Duration::from_nanos(nanos);
        Some((self.free_at, segment))
    }

    /// Returns all unsent packets, with those of each connection in order.
    pub(crate) fn into_packets(self) -> impl Iterator<Item = Packet> {
        self.buffers.into_values().flatten().map(|(_, packet)| packet)
    }
}

/// Takes the first packet, or as much of it as fits into one segment.
fn take_segment(buffer: &mut SendBuffer) -> Option<Packet> {
    let (_, first) = buffer.front_mut()?;
    if let Payload::Bytes(bytes) = &mut first.payload
        && bytes.len() > LARGEST_PACKET
    {
        let payload = Payload::Bytes(bytes.drain(..LARGEST_PACKET).collect());
        return Some(Packet { payload, ..*first });
    }
    buffer.pop_front().map(|(_, packet)| packet)
}
