//! Translates between a workload's requests and the frames of both protocols.

use super::record::{Action, Answer, Claim, Record};
use crate::server::extended::Acquire;
use crate::transcript::readable;
use crate::wire;
use crate::wire::extended::{KeyState, with_length};
use crate::wire::v3::Frame;

/// Returns the token of the no-op release that follows a waiting base acquire. The release's reply shows that
/// the acquire has been queued (`OP-8`). The function is its own inverse.
pub(super) const fn sentinel(id: u64) -> u64 {
    u64::MAX - id
}

/// Encodes an acquire or a release in the base protocol.
pub(super) fn base(id: u64, record: &Record) -> Vec<u8> {
    let Claim { keys, lease, .. } = &*record.claim;
    match record.action {
        Action::Acquire { wait: 0, .. } => wire::acquire(0, *lease, id, &keys[0]),
        Action::Acquire { wait, .. } => {
            [wire::acquire(wait, *lease, id, &keys[0]), wire::release(sentinel(id), &keys[0])].concat()
        }
        Action::Release { token } => wire::release(token, &keys[0]),
        other => unreachable!("only extended sessions send {other:?}"),
    }
}

/// Encodes a request in the extended protocol. An advance uses its number as its time.
pub(super) fn extended(id: u64, record: &Record, stamp: u32) -> Vec<u8> {
    let Claim { request_id, keys, limit, lease, label, .. } = &*record.claim;
    let key = with_length(&keys[0]);
    let (op, fields) = match record.action {
        Action::Acquire { wait, attempt } => {
            let acquire = Acquire {
                limit: (*limit > 1).then_some(*limit),
                request_id: *request_id,
                attempt,
                wait: wait.into(),
                lease: *lease,
                label: label.clone(),
                keys: keys.clone(),
                position: Vec::new(),
            };
            (if *limit > 1 { b'G' } else { b'A' }, acquire.fields(stamp))
        }
        Action::Release { token } => (b'R', [&token.to_be_bytes()[..], &key].concat()),
        Action::Renew { token, lease } => {
            (b'K', [&request_id[..], &token.to_be_bytes(), &[lease], &key].concat())
        }
        Action::Advance { token, number } => {
            let numbers = [token, number, number].map(u64::to_be_bytes);
            (b'V', [request_id, numbers.as_flattened(), &key].concat())
        }
        Action::Cancel => (b'C', request_id.to_vec()),
        Action::Query => (b'O', [&[0; 2][..], &key].concat()),
    };
    Frame::new(op, id, fields).encode()
}

/// Decodes a final extended reply, or returns `None` if `action` cannot get it.
pub(super) fn answer(action: Action, frame: &Frame) -> Option<Answer> {
    let fields = &frame.fields[..];
    let integer = |at: usize| Some(u64::from_be_bytes(*fields.get(at..)?.first_chunk()?));
    let granted = |slot| {
        let queued_ms = u32::from_be_bytes(*fields[8..].first_chunk()?);
        Some(Answer::Granted { token: integer(0)?, slot, queued_ms })
    };
    match (action, frame.op, fields.len()) {
        (Action::Acquire { .. }, b'A', 12) => granted(0),
        (Action::Acquire { .. }, b'G', 14) => granted(u16::from_be_bytes([fields[12], fields[13]])),
        (Action::Acquire { .. }, b'T', 0) | (Action::Acquire { .. }, b'D', _) => Some(Answer::TimedOut),
        (Action::Acquire { .. }, b'F', 0) => Some(Answer::Finished),
        (Action::Acquire { attempt: 1.., .. }, b'U', 0) => Some(Answer::Unknown("superseded")),
        (Action::Acquire { .. } | Action::Renew { .. } | Action::Query, b'B', 0) => Some(Answer::Busy),
        (Action::Release { .. }, b'R', 0) | (Action::Renew { .. }, b'K', 0) | (Action::Cancel, b'C', 1) => {
            Some(Answer::Confirmed)
        }
        (_, b'N', 0) if action.token().is_some() => Some(Answer::NotHeld),
        (Action::Advance { .. }, b'V', len @ 25..) if len == 25 + usize::from(fields[24]) => {
            let label = fields[25..].to_vec();
            Some(Answer::Checkpoint { number: integer(0)?, token: integer(8)?, time: integer(16)?, label })
        }
        (Action::Query, b'O', _) => KeyState::decode(fields).map(Answer::Holders),
        (_, b'I', 0) => Some(Answer::Unknown("outcome unknown")),
        (_, b'M', _) => Some(moved(fields)),
        (_, b'E', _) => error(fields),
        _ => None,
    }
}

pub(super) fn moved(leader: &[u8]) -> Answer {
    Answer::NotServed(format!("moved to {}", readable(leader)))
}

/// Decodes the reason of an `E`, or returns `None` if a valid request cannot get it.
pub(super) fn error(reason: &[u8]) -> Option<Answer> {
    let reason = String::from_utf8_lossy(reason).into_owned();
    match &*reason {
        "not_active" | "no_leader" | "too_many_connections" => Some(Answer::NotServed(reason)),
        "storage_failed" | "throttled" | "no_state_dir" | "too_many_checkpoints" => {
            Some(Answer::Rejected(reason))
        }
        _ => None,
    }
}
