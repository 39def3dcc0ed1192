//! The server side of the binary V3 protocol: handshake, requests and replies.
//!
//! Failures are reported in the way that existing clients handle best:
//!
//! | Failure | Reply | Reason |
//! | --- | --- | --- |
//! | Wrong proof | `00` | Clients stop reconnecting and report the wrong secret |
//! | Other handshake failure | None | Clients reconnect only after a silent close |
//! | Invalid request | `E` with a code | It carries an ID, so other requests continue |
//! | Inactive, no leader, or not the leader | `E` 3, `E` 4 or `M` | Clients retry only that request |
//! | Indeterminate result | `I` | It carries an ID, so other requests continue |
//! | Expired wait | `T`, slightly early | At their own deadline, clients close the whole connection |
//! | Framing error | None | V3 has no reply for it |

use alloc::vec::Vec;
use core::time::Duration;

use super::close::CloseReason;
use super::credentials::{Credential, Keyring};
use super::exchange::{Answered, Codec, Notice, Refusal, Refused, Request};
use super::text::TLS_HANDSHAKE;
use crate::limits::Wait;
use crate::lock::{Keys, Outcome, RequestKind};
use crate::wire::Reason;
use crate::wire::auth::NONCE_LEN;
use crate::wire::v3::{self, Decoder, ErrorCode, Greeting, NO_SLOT, PROOF_LEN, Place, REJECTION, Reply};

/// The state of the greeting-and-proof handshake.
pub(super) struct Handshake {
    greeting: Greeting,
    proof: [u8; PROOF_LEN],
    /// The number of proof bytes received.
    len: usize,
}

impl Handshake {
    pub(super) fn new(nonce: &[u8; NONCE_LEN], place: Place) -> Self {
        let nonce = *nonce.first_chunk().expect("a V3 nonce is shorter than NONCE_LEN");
        Self { greeting: Greeting::new(place, nonce), proof: [0; PROOF_LEN], len: 0 }
    }

    /// Appends the greeting.
    pub(super) fn challenge(&self, out: &mut Vec<u8>) {
        self.greeting.encode(out);
    }

    /// Consumes the proof and returns its credential, or `None` if more input is needed.
    pub(super) fn read(
        &mut self,
        input: &mut &[u8],
        keyring: &Keyring,
    ) -> Result<Option<Credential>, CloseReason> {
        let (front, rest) = input.split_at(input.len().min(PROOF_LEN - self.len));
        self.proof[self.len..][..front.len()].copy_from_slice(front);
        self.len += front.len();
        *input = rest;
        if self.len < PROOF_LEN {
            return Ok(None);
        }
        match keyring.select(&mut |secret| self.greeting.accepts(secret, &self.proof)) {
            Some(credential) => Ok(Some(credential.clone())),
            None if self.proof.starts_with(&TLS_HANDSHAKE) => {
                Err(CloseReason::UnexpectedTls(Reason::BadRequest))
            }
            // A rejected client never reconnects. This one may have the right secret and an outdated node
            // list, so close silently.
            None if self.greeting.is_cluster_node() => Err(CloseReason::OtherCluster),
            None => Err(CloseReason::AuthFailed),
        }
    }
}

/// Decodes V3 requests.
pub(super) struct Requests {
    decoder: Decoder,
    early: Duration,
}

impl Requests {
    /// Creates a decoder that shortens each wait by `early`.
    pub(super) const fn new(early: Duration) -> Self {
        Self { decoder: Decoder::new(), early }
    }
}

impl Codec for Requests {
    type Set<'a> = Keys<'a>;

    const REJECTS_PER_REQUEST: bool = true;
    const RETRIES_BY_ID: bool = false;

    #[inline]
    fn next<'a, 'i: 'a>(
        &'a mut self,
        input: &mut &'i [u8],
    ) -> Result<Option<Request<'a, Keys<'a>>>, CloseReason> {
        let early = self.early;
        let ends = |wait: Wait| Some(wait.duration().saturating_sub(early));
        let Some(frame) = self.decoder.next(input).map_err(CloseReason::MalformedV3)? else {
            return Ok(None);
        };
        let request = v3::Request::parse(frame).map_err(CloseReason::MalformedV3)?;
        Ok(Some(match request {
            Ok(v3::Request::Acquire(v3::Acquire { id, wait, lease, keys: key })) => {
                Request::Acquire { id, wait: ends(wait), lease: lease.into(), key }
            }
            Ok(v3::Request::Release(v3::Release { id, token, keys: key })) => {
                Request::Release { id, token, key }
            }
            Ok(v3::Request::AcquireSet(v3::Acquire { id, wait, lease, keys })) => match Keys::set(keys) {
                Ok(keys) => Request::AcquireSet { id, wait: ends(wait), lease: lease.into(), keys },
                Err(_) => refused(id, Refusal::BadKeySet),
            },
            Ok(v3::Request::ReleaseSet(v3::Release { id, token, keys })) => match Keys::set(keys) {
                Ok(keys) => Request::ReleaseSet { id, token, keys },
                Err(_) => refused(id, Refusal::BadKeySet),
            },
            Err(v3::Refused { id, code }) => refused(
                id,
                match code {
                    ErrorCode::BadLease => Refusal::BadLease,
                    ErrorCode::BadKeySet => Refusal::BadKeySet,
                    ErrorCode::BadToken => Refusal::BadToken,
                    _ => Refusal::BadKey,
                },
            ),
        }))
    }

    fn is_mid_frame(&self) -> bool {
        self.decoder.is_mid_frame()
    }

    fn finish(&mut self) -> Result<(), CloseReason> {
        self.decoder.finish().map_err(CloseReason::MalformedV3)
    }

    #[inline]
    fn answer(&Answered { id, is_set, outcome, .. }: &Answered<'_>, out: &mut Vec<u8>) {
        match outcome {
            Outcome::Granted(grant) if is_set => Reply::AcquiredSet { id, token: grant.token },
            Outcome::Granted(grant) => Reply::Acquired { id, token: grant.token },
            Outcome::TimedOut => Reply::TimedOut { id },
            Outcome::Busy | Outcome::TakenOver => Reply::Busy { id },
            Outcome::Released if is_set => Reply::ReleasedSet { id },
            Outcome::Released => Reply::Released { id },
            Outcome::NotHeld => Reply::NotHeld { id },
            Outcome::OtherKeys => Reply::Error { id, code: ErrorCode::OtherKeys },
            Outcome::Unknown => Reply::Unknown { id },
        }
        .encode(out);
    }

    fn refuse(refused: &Refused<'_>, out: &mut Vec<u8>) {
        let id = refused.id;
        let code = match refused.why {
            Refusal::BadKey | Refusal::Forbidden => ErrorCode::BadKey,
            Refusal::BadLease | Refusal::LongLease(_) => ErrorCode::BadLease,
            Refusal::BadKeySet => ErrorCode::BadKeySet,
            Refusal::BadToken => ErrorCode::BadToken,
            Refusal::NotActive => ErrorCode::NotActive,
            Refusal::NoLeader => ErrorCode::NoLeader,
            Refusal::Moved(slot) => return Reply::Moved { id, slot }.encode(out),
        };
        Reply::Error { id, code }.encode(out);
    }
}

/// Builds a rejection. A V3 error needs only the request ID.
const fn refused<'a>(id: u64, why: Refusal) -> Request<'a, Keys<'a>> {
    Request::Refused(Refused { why, asked: RequestKind::Acquire, id, key: &[] })
}

/// Returns whether V3 sends `notice` as a final frame.
pub(super) const fn ends_with(notice: Notice<'_>) -> bool {
    matches!(notice, Notice::Error(Reason::AuthFailed))
}

/// Appends an unsolicited message. The only [final frame](ends_with) is the rejection of a proof.
pub(super) fn notify(notice: Notice<'_>, out: &mut Vec<u8>) {
    match notice {
        Notice::LeaderChanged { leader } => {
            Reply::LeaderChanged { slot: leader.map_or(NO_SLOT, |leader| leader.slot) }.encode(out);
        }
        Notice::Error(_) | Notice::Moved { .. } => out.push(REJECTION),
    }
}
