//! The server side of the extended protocol: per-connection state, and the encoding of results.

use alloc::vec::Vec;

use super::credentials::Credential;
use super::exchange::{Notice, WireRole};
use crate::checkpoint::Checkpoint;
use crate::lock::{self, Detail, Grant, Horizon, OperationKind, RequestKind, Status};
use crate::sharing::KeyState;
use crate::wire::extended::{Cancelled, Decoder, Reason, Reply, encode_blocked, encode_holders, encode_job};
use crate::wire::{self, FromClient, is_address};

/// The state of a connection that was offered the extension.
pub(super) struct Session {
    pub(super) decoder: Decoder<FromClient>,
    pub(super) stamp: Stamp,
    /// Whether the connection is a gateway's, which is exempt from `acquires_per_connection`.
    pub(super) is_local: bool,
    /// The reason with which to reject a request because the connection is restricted (`XC-2`).
    pub(super) restriction: Reason,
}

impl Session {
    /// Creates a session whose stamp 0 is issued at `horizon`.
    pub(super) const fn new(horizon: Horizon, is_local: bool) -> Self {
        Self {
            decoder: Decoder::new(),
            stamp: Stamp { latest: 0, mark: horizon.mark },
            is_local,
            restriction: Reason::NotActive,
        }
    }
}

/// A connection's latest stamp (`XA-4`).
pub(super) struct Stamp {
    latest: u32,
    /// The [`Horizon::mark`] when the stamp was issued.
    mark: u64,
}

impl Stamp {
    pub(super) const fn latest(&self) -> u32 {
        self.latest
    }

    /// Checks the stamp of an acquire. The error is the stamp to resend it with.
    #[inline]
    pub(super) const fn check(&mut self, presented: u32, horizon: Horizon) -> Result<(), u32> {
        if self.mark < horizon.floor {
            *self = Self { latest: self.latest.wrapping_add(1), mark: horizon.mark };
            return Err(self.latest);
        }
        if presented == self.latest { Ok(()) } else { Err(self.latest) }
    }
}

/// Returns how delivery accounts for an operation. Renewals and cancels share the back-pressure of releases.
#[inline]
pub(super) const fn asked(kind: OperationKind) -> RequestKind {
    match kind {
        OperationKind::Acquire => RequestKind::Acquire,
        OperationKind::Waiter => RequestKind::Waiter,
        _ => RequestKind::Release,
    }
}

/// Returns the grant to revoke if the reply is not delivered. A hold that was found has none (`XA-5`).
#[inline]
pub(super) const fn revocable(status: &Status) -> Option<Grant> {
    if let Status::Granted { grant, .. } = *status { Some(grant) } else { None }
}

/// Appends the reply for a result. `scope` is the connection's credential, if it is restricted.
pub(super) fn encode(
    id: u64,
    status: &Status,
    detail: Option<&Detail>,
    scope: Option<&Credential>,
    out: &mut Vec<u8>,
) {
    match (status, detail) {
        (Status::TimedOut, Some(Detail::Blocker(blocker))) => encode_blocked(id, blocker, out),
        (Status::Holders, Some(Detail::Holders(state))) => encode_visible(id, state, scope, out),
        (Status::Checkpoint, Some(Detail::Checkpoint(checkpoint))) => {
            let Checkpoint { number, token, time, ref label, .. } = **checkpoint;
            Reply::Checkpoint { id, number, token, time, label: label.as_str() }.encode(out);
        }
        (Status::Checkpoint, Some(Detail::Job(checkpoint))) => encode_job(id, checkpoint, out),
        (_, Some(&Detail::Slot(slot))) => reply(id, status, slot).encode(out),
        _ => reply(id, status, 0).encode(out),
    }
}

/// Appends a key's state, without the other keys that the credential does not cover (`WA-4`).
fn encode_visible(id: u64, state: &KeyState, scope: Option<&Credential>, out: &mut Vec<u8>) {
    if state.needs.is_empty() {
        return encode_holders(id, state, out);
    }
    let mut state = state.clone();
    state.needs.retain(|key| scope.is_none_or(|scope| scope.can_watch(key.as_key_ref())));
    encode_holders(id, &state, out);
}

#[cfg_attr(not(ticketing_small), inline(always))]
pub(super) fn reply(id: u64, status: &Status, slot: u16) -> Reply<'static> {
    match *status {
        Status::Granted { grant, queued } => {
            let queued_ms = u32::try_from(queued.as_millis()).unwrap_or(u32::MAX);
            Reply::acquired(id, grant.token, queued_ms, slot)
        }
        Status::Found(token) => Reply::acquired(id, token, 0, slot),
        Status::Queued(position) => Reply::Queued { id, position },
        Status::TimedOut => Reply::TimedOut { id },
        Status::Busy => Reply::Busy { id },
        Status::Finished => Reply::Finished { id },
        Status::Superseded => Reply::Superseded { id },
        Status::Released => Reply::Released { id },
        Status::Renewed => Reply::Renewed { id },
        Status::NotHeld => Reply::NotHeld { id },
        Status::Cancelled(lock::Cancelled::Nothing) => Reply::Cancelled { id, effect: Cancelled::Nothing },
        Status::Cancelled(lock::Cancelled::Waiter) => Reply::Cancelled { id, effect: Cancelled::Waiter },
        Status::Cancelled(lock::Cancelled::Hold) => Reply::Cancelled { id, effect: Cancelled::Hold },
        Status::Mismatch => Reply::Error { id, reason: Reason::RequestMismatch },
        Status::Forbidden => Reply::Error { id, reason: Reason::Forbidden },
        Status::Unavailable => Reply::Error { id, reason: Reason::NotActive },
        Status::StorageFailed => Reply::Error { id, reason: Reason::StorageFailed },
        Status::NotExclusive => Reply::Error { id, reason: Reason::NotExclusive },
        Status::NoStateDir => Reply::Error { id, reason: Reason::NoStateDir },
        Status::TooManyCheckpoints => Reply::Error { id, reason: Reason::TooManyCheckpoints },
        Status::Throttled => Reply::Error { id, reason: Reason::Throttled },
        Status::Unknown | Status::Holders | Status::Checkpoint => Reply::Unknown { id },
    }
}

/// Returns the reply of a node that does not execute the request (`XF-2`).
pub(super) fn redirect(id: u64, wire_role: WireRole<'_>) -> Reply<'_> {
    match wire_role {
        WireRole::Moved(leader) if is_address(leader.address) => Reply::Moved { id, leader: leader.address },
        WireRole::Moved(_) | WireRole::NoLeader => Reply::Error { id, reason: Reason::NoLeader },
        WireRole::Active | WireRole::NotActive => Reply::Error { id, reason: Reason::NotActive },
    }
}

/// Appends a leader notification or a connection error (`XF-3`).
pub(super) fn notify(notice: Notice<'_>, out: &mut Vec<u8>) {
    let reason = match notice {
        Notice::LeaderChanged { leader } => {
            return Reply::LeaderChanged { leader: leader.map(|leader| leader.address) }.encode(out);
        }
        Notice::Error(wire::Reason::AuthFailed) => Reason::AuthFailed,
        Notice::Error(wire::Reason::BadOp) => Reason::BadOp,
        Notice::Error(wire::Reason::LineTooLong) => Reason::FrameTooLong,
        Notice::Error(wire::Reason::BadRequest) => Reason::BadRequest,
        Notice::Error(_) | Notice::Moved { .. } => Reason::NotActive,
    };
    Reply::Error { id: 0, reason }.encode(out);
}
