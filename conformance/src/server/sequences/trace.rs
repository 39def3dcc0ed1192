//! The requests and replies of a sequence, with their times since its start.

use std::time::Duration;

use super::step::{Acquire, Op};
use crate::wire::extended::KeyState;

/// The op of the pseudo-reply to a disconnect.
pub(super) const EOF: u8 = 0;

/// A reply, in the encoding of the extended protocol.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    /// A time at which the reply had arrived.
    pub(super) at: Duration,
    pub(super) op: u8,
    pub(super) fields: Vec<u8>,
    /// The description for a failure message.
    pub(super) text: String,
}

/// The fields of the replies `A` and `G`.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    pub(super) token: u64,
    pub(super) queued: Duration,
    pub(super) slot: u16,
}

impl Reply {
    pub(super) fn grant(&self) -> Option<Grant> {
        let (token, rest) = self.fields.split_first_chunk()?;
        let (queued, rest) = rest.split_first_chunk()?;
        let slot = match (self.op, rest) {
            (b'A', []) => 0,
            (b'G', &[high, low]) => u16::from_be_bytes([high, low]),
            _ => return None,
        };
        let queued = Duration::from_millis(u32::from_be_bytes(*queued).into());
        Some(Grant { token: u64::from_be_bytes(*token), queued, slot })
    }

    pub(super) fn key_state(&self) -> Option<KeyState> {
        (self.op == b'O').then(|| KeyState::decode(&self.fields)).flatten()
    }
}

/// A request and its replies so far.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The number of the connection in the transcript.
    pub(super) connection: usize,
    /// The features that the connection selected.
    pub(super) features: u16,
    /// The frame's id, or the owner of a base acquire.
    pub(super) id: u64,
    pub(super) op: Op,
    pub(super) token: u64,
    /// The earlier call whose id, position or version the request contains.
    pub(super) earlier: Option<usize>,
    /// The index of the connection's stamp in [`Trace::stamps`].
    pub(super) stamp: usize,
    /// A time at which the request had not been sent yet.
    pub(super) sent: Duration,
    pub(super) replies: Vec<Reply>,
}

impl Call {
    pub(super) const fn is_extended(&self) -> bool {
        self.features != 0
    }

    pub(super) const fn acquire(&self) -> Option<&Acquire> {
        if let Op::Acquire(acquire) = &self.op { Some(acquire) } else { None }
    }

    pub(super) fn grant(&self) -> Option<Grant> {
        self.replies.last()?.grant()
    }

    /// Returns whether the server may stay silent until a wait ends.
    pub(super) fn may_wait(&self) -> bool {
        match self.op {
            Op::Acquire(acquire) => acquire.wait > 0 && !self.is_extended(),
            Op::Query { wait, .. } => wait > 0 && self.earlier.is_some(),
            _ => false,
        }
    }

    pub(super) fn watched_key(&self) -> Option<u8> {
        match self.op {
            Op::Query { key, .. } if self.may_wait() => Some(key),
            _ => None,
        }
    }

    pub(super) fn has_final_reply(&self) -> bool {
        self.replies.last().is_some_and(|reply| reply.op != b'Q')
    }
}

#[derive(Clone, Default)]
pub(super) struct Trace {
    /// The keys by number, in ascending order.
    pub(super) keys: Vec<Vec<u8>>,
    /// The request id of name 0. The others count up from it.
    pub(super) first_request_id: u128,
    /// The number of connections opened.
    pub(super) connections: usize,
    /// The requests in the order sent.
    pub(super) calls: Vec<Call>,
    /// For each stamp, a time at which it had been issued (`XA-4`).
    pub(super) stamps: Vec<Duration>,
    /// Whether the server may postpone acquires (`XO-3`).
    pub(super) is_cluster: bool,
    /// When the replies were last collected.
    pub(super) now: Duration,
}

impl Trace {
    pub(super) fn key(&self, key: u8) -> &[u8] {
        &self.keys[usize::from(key)]
    }

    /// Returns the trace as it was at an earlier time.
    pub(super) fn until(&self, now: Duration) -> Self {
        let mut trace = Self { now, ..self.clone() };
        trace.calls.retain(|call| call.sent <= now);
        for call in &mut trace.calls {
            call.replies.retain(|reply| reply.at <= now);
        }
        trace
    }

    /// Ends each connection with an unanswered disconnect, because a disturbed server may have dropped its waiters.
    pub(super) fn assume_disconnects(&mut self) {
        for connection in 1..=self.connections {
            let last = self.calls.iter().rfind(|call| call.connection == connection);
            if let Some(last) = last.filter(|call| call.op != Op::Disconnect) {
                self.calls.push(Call { op: Op::Disconnect, earlier: None, replies: Vec::new(), ..*last });
            }
        }
    }

    /// Returns the states that queries reported for a key, with their calls, in the order sent.
    pub(super) fn key_states(&self, key: u8) -> impl DoubleEndedIterator<Item = (usize, KeyState)> {
        self.calls.iter().enumerate().filter_map(move |(index, call)| match call.op {
            Op::Query { key: queried, .. } if queried == key => {
                Some((index, call.replies.first()?.key_state()?))
            }
            _ => None,
        })
    }

    /// Returns a time at which the server had executed a call: its first reply, or that of its sentinel.
    pub(super) fn executed_by(&self, index: usize) -> Duration {
        let call = &self.calls[index];
        let sentinel = self.calls.get(index + 1).filter(|next| matches!(next.op, Op::Sentinel { .. }));
        let replies = [Some(call), sentinel].into_iter().flatten().filter_map(|call| call.replies.first());
        replies.map(|reply| reply.at).min().unwrap_or(self.now)
    }
}
