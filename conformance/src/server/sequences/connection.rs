//! A connection of a sequence. It encodes calls, and adds each reply to the call that it answers.

use std::time::{Duration, Instant};

use super::step::{Keys, Name, Op, label};
use super::trace::{Call, EOF, Reply, Trace};
use super::violation;
use crate::case::{Stop, Verdict};
use crate::server::context::CaseContext;
use crate::server::extended::{self, NO_STATE_DIR};
use crate::server::peer::Peer;
use crate::wire::extended::with_length;
use crate::wire::layout::{EXTENDED_REPLIES, EXTENDED_REQUESTS};
use crate::wire::v3::Frame;
use crate::wire::{self, Decoder};

/// The errors with which any server may refuse to continue a sequence (`XF-2`).
const REFUSALS: [&str; 5] =
    ["not_active", "no_leader", "storage_failed", "too_many_connections", "throttled"];

/// The shortest silence after which a server may remove the waiters of a connection (`XF-5`).
const MIN_SILENCE: Duration = Duration::from_secs(7);

pub(super) struct Connection {
    pub(super) peer: Peer,
    /// The value of [`Call::connection`].
    pub(super) number: usize,
    pub(super) features: u16,
    pub(super) last_id: u64,
    pub(super) last_sent: Duration,
    /// The index of `stamp` in [`Trace::stamps`].
    pub(super) stamp_index: usize,
    stamp: u32,
    start: Instant,
    decoder: Decoder,
    knows_leader: bool,
}

impl Connection {
    /// Opens a connection for a sequence that began at `start`.
    pub(super) fn open(
        context: &mut CaseContext,
        features: u16,
        start: Instant,
        trace: &mut Trace,
    ) -> Result<Self, Stop> {
        let peer = if features == 0 { context.peer()? } else { context.selecting(features)?.frames.stream };
        let stamp_index = trace.stamps.len();
        trace.connections += 1;
        trace.stamps.push(start.elapsed());
        Ok(Self {
            peer,
            number: trace.connections,
            features,
            last_id: 0,
            last_sent: start.elapsed(),
            stamp_index,
            stamp: 0,
            start,
            decoder: Decoder::default(),
            knows_leader: false,
        })
    }

    /// Sends a call without waiting for the write.
    pub(super) fn send(&mut self, call: &Call, trace: &Trace) -> Verdict {
        self.last_sent = call.sent;
        if call.op == Op::Disconnect {
            return self.peer.half_close();
        }
        if call.is_extended() {
            let frame = self.frame(call, trace);
            self.peer.post(&frame.encode(), &EXTENDED_REQUESTS.describe(&frame));
            return Ok(());
        }
        let bytes = match call.op {
            Op::Acquire(it) => wire::acquire(it.wait, it.lease, call.id, trace.key(it.keys.first())),
            Op::Release { key, .. } | Op::Sentinel { key } => wire::release(call.token, trace.key(key)),
            _ => unreachable!("the base protocol has only acquires and releases"),
        };
        self.peer.post(&bytes, &wire::describe(&bytes));
        Ok(())
    }

    fn frame(&self, call: &Call, trace: &Trace) -> Frame {
        let id_of = |name: Name| (trace.first_request_id + u128::from(name)).to_be_bytes();
        let key_of = |key| with_length(trace.key(key));
        let token = call.token.to_be_bytes();
        let earlier = call.earlier.map(|earlier| &trace.calls[earlier]);
        let target = earlier.map_or(0, |earlier| earlier.id).to_be_bytes();
        // A position and a version are both the first 16 bytes of their reply.
        let presented = earlier.and_then(|earlier| earlier.replies.first()?.fields.get(..16));
        let (op, fields) = match call.op {
            Op::Acquire(it) => {
                let acquire = extended::Acquire {
                    limit: (it.limit > 1).then_some(it.limit),
                    request_id: id_of(it.name),
                    attempt: it.attempt,
                    wait: it.wait.into(),
                    lease: it.lease,
                    label: label(it.name),
                    keys: it.keys.iter().map(|key| trace.key(key).to_vec()).collect(),
                    position: presented.unwrap_or_default().to_vec(),
                };
                (if it.limit > 1 { b'G' } else { b'A' }, acquire.fields(self.stamp))
            }
            Op::Release { key, .. } | Op::Sentinel { key } => (b'R', [&token[..], &key_of(key)].concat()),
            Op::Renew { name, key, lease, .. } => {
                (b'K', [&id_of(name)[..], &token, &[lease], &key_of(key)].concat())
            }
            Op::Cancel { name } => (b'C', id_of(name).to_vec()),
            Op::Withdraw { name, .. } => (b'W', [&id_of(name)[..], &target, &token].concat()),
            Op::Query { key, wait, version } => {
                let version = version.map_or(&[][..], |_| presented.unwrap_or(&[0xa5; 16]));
                (b'O', [&[0, wait][..], &key_of(key), version].concat())
            }
            Op::Stop { .. } => (b'X', target.to_vec()),
            Op::Report { name, key, report, .. } => {
                let hold = [&id_of(name)[..], &token].concat();
                let numbers = [report.number.to_be_bytes(), report.time.to_be_bytes()].concat();
                let due = report.due.to_be_bytes();
                let reason = with_length(&report.reason());
                match report.result {
                    None => (b'V', [hold, numbers, key_of(key)].concat()),
                    Some(it) => {
                        (b'J', [&hold[..], &[it as u8], &numbers, &due, &key_of(key), &reason].concat())
                    }
                }
            }
            Op::Ping => (b'P', Vec::new()),
            Op::Disconnect => unreachable!("a disconnect has no frame"),
        };
        Frame::new(op, call.id, fields)
    }

    /// Adds the replies that have arrived to the trace. Waits up to `timeout` for the first bytes.
    pub(super) fn receive(&mut self, mut timeout: Duration, trace: &mut Trace) -> Verdict {
        loop {
            let bytes = self.peer.read_available(timeout);
            if bytes.is_empty() {
                break;
            }
            self.decoder.push(&bytes);
            match self.features {
                0 => self.decode_base(trace)?,
                _ => self.decode_extended(trace)?,
            }
            timeout = Duration::ZERO;
        }
        if !self.peer.is_closed() {
            return Ok(());
        }
        let reply = self.reply(EOF, Vec::new(), "the end of the stream".to_owned());
        let is_cluster = trace.is_cluster;
        match self.calls(trace).find(|call| call.op == Op::Disconnect) {
            Some(call) => call.replies.push(reply),
            None if is_cluster => return Err(interrupted(&reply.text)),
            None => return Err(violation(&reply.text, "TR-5", "the connection stays open")),
        }
        Ok(())
    }

    fn decode_base(&mut self, trace: &mut Trace) -> Verdict {
        while let Some(message) = self.decoder.message::<wire::Reply>() {
            let (reply, bytes) = message.map_err(|error| violation(&error.to_string(), "FR-1", "a frame"))?;
            let text = reply.to_string();
            self.peer.record_received(&bytes, &text);
            let (number, key, fields) = match reply {
                wire::Reply::Acquired { token, owner, key } => {
                    (owner, key, [&token.to_be_bytes()[..], &[0; 4]].concat())
                }
                wire::Reply::TimedOut { owner, key } | wire::Reply::Busy { owner, key } => {
                    (owner, key, Vec::new())
                }
                wire::Reply::Released { token, key } | wire::Reply::NotHeld { token, key } => {
                    (token, key, Vec::new())
                }
                wire::Reply::LeaderChanged { .. } => {
                    self.note_leader(&text)?;
                    continue;
                }
                wire::Reply::Error { reason } if !is_refusal(&reason) => {
                    return Err(violation(&text, "OP-10", "no error for a valid request"));
                }
                wire::Reply::Moved { .. } | wire::Reply::Error { .. } => return Err(interrupted(&text)),
            };
            let echoed = trace.keys.iter().position(|it| *it == key).map(|key| Keys::one(key as u8));
            let is_release = matches!(bytes[0], b'R' | b'N');
            let call = self.calls(trace).find(|call| match call.op {
                _ if call.has_final_reply() => false,
                Op::Acquire(acquire) => !is_release && call.id == number && Some(acquire.keys) == echoed,
                Op::Release { key, .. } | Op::Sentinel { key } => {
                    is_release && call.token == number && Some(Keys::one(key)) == echoed
                }
                _ => false,
            });
            call.ok_or_else(|| unsolicited(&text))?.replies.push(self.reply(bytes[0], fields, text));
        }
        Ok(())
    }

    fn decode_extended(&mut self, trace: &mut Trace) -> Verdict {
        while let Some((frame, len)) = Frame::decode(self.decoder.rest()) {
            let text = EXTENDED_REPLIES.describe(&frame);
            self.peer.record_received(&self.decoder.take(len).expect("the frame is buffered"), &text);
            match (frame.op, &frame.fields[..]) {
                (b'L', _) => {
                    self.note_leader(&text)?;
                    continue;
                }
                (b'I' | b'M', _) => return Err(interrupted(&text)),
                (b'E', b"no_state_dir") => return Err(Stop::not_run(NO_STATE_DIR)),
                (b'E', b"too_many_checkpoints") => {
                    return Err(Stop::not_run("requires room for checkpoints"));
                }
                (b'E', reason) if is_refusal(reason) => return Err(interrupted(&text)),
                (b'S', &[a, b, c, d]) => {
                    self.stamp = u32::from_be_bytes([a, b, c, d]);
                    self.stamp_index = trace.stamps.len();
                    trace.stamps.push(self.start.elapsed());
                }
                _ => {}
            }
            let call = self.calls(trace).find(|call| Some(call.id) == frame.id && !call.has_final_reply());
            let call = call.ok_or_else(|| unsolicited(&text))?;
            let reply = self.reply(frame.op, frame.fields, text);
            if reply.op == b'S' && !call.replies.is_empty() && reply.at > call.sent + MIN_SILENCE {
                return Err(interrupted(&reply.text));
            }
            call.replies.push(reply);
        }
        Ok(())
    }

    fn calls<'a>(&self, trace: &'a mut Trace) -> impl Iterator<Item = &'a mut Call> + use<'a> {
        let number = self.number;
        trace.calls.iter_mut().filter(move |call| call.connection == number)
    }

    fn reply(&self, op: u8, fields: Vec<u8>, text: String) -> Reply {
        Reply { at: self.peer.received_at().saturating_duration_since(self.start), op, fields, text }
    }

    /// Handles an `L`. The first one follows the handshake, and a later one means a leader change (`RD-3`).
    fn note_leader(&mut self, text: &str) -> Verdict {
        if std::mem::replace(&mut self.knows_leader, true) { Err(interrupted(text)) } else { Ok(()) }
    }
}

fn is_refusal(reason: &[u8]) -> bool {
    REFUSALS.iter().any(|refusal| refusal.as_bytes() == reason)
}

/// Ends a sequence after a legal reply that leaves the server's state unknown.
fn interrupted(text: &str) -> Stop {
    Stop::disturbed(text, "a server that serves the whole sequence")
}

fn unsolicited(text: &str) -> Stop {
    violation(text, "OP-4", "a reply to an unanswered request of this connection")
}
