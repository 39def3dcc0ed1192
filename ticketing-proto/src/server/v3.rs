//! The binary wire V3 as a server speaks it: handshake, requests, answers.
//!
//! What its clients make of what they are told decides what they are told:
//!
//! | what | told | as |
//! | --- | --- | --- |
//! | a response that is wrong | `00` | they never come back, and their callers learn that it is the secret |
//! | any other failure of the handshake | nothing | only after a plain end they come back |
//! | a request that can't be served | `E` with a code | it has an id: the others go on |
//! | the node does not serve, or knows no leader; another one leads | `E` 3, `E` 4; `M` | likewise; they try again in time |
//! | nobody can know what became of a request | `I` | likewise |
//! | a wait that is over | `T`, a little early | at the end itself they close the connection, with all that is under way on it |
//! | what can't be cut into frames any further | nothing | there is no word for it |

use alloc::vec::Vec;
use core::time::Duration;

use super::close::CloseReason;
use super::credentials::{Credential, Keyring};
use super::exchange::{Answered, Codec, Notice, Refusal, Refused, Request};
use super::text::TLS_HANDSHAKE;
use crate::limits::Wait;
use crate::lock::{Asked, Keys, Outcome};
use crate::wire::Reason;
use crate::wire::auth::NONCE_LEN;
use crate::wire::v3::{self, Decoder, ErrorCode, Greeting, NO_SLOT, PROOF_LEN, Place, REJECTION, Reply};

/// The way from the greeting to the first request.
pub(super) struct Handshake {
    greeting: Greeting,
    proof: [u8; PROOF_LEN],
    /// How much of it has come.
    len: usize,
}

impl Handshake {
    pub(super) fn new(nonce: &[u8; NONCE_LEN], place: Place) -> Self {
        let nonce = *nonce.first_chunk().expect("it is longer than this wire's");
        Self { greeting: Greeting::new(place, nonce), proof: [0; PROOF_LEN], len: 0 }
    }

    /// Appends what the server says first.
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
            // Whoever is told so never comes back. It may know the secret, and the nodes of before a change.
            None if self.greeting.is_of_node() => Err(CloseReason::OtherCluster),
            None => Err(CloseReason::AuthFailed),
        }
    }
}

/// Cuts requests out of a peer's bytes.
pub(super) struct Requests {
    decoder: Decoder,
    early: Duration,
}

impl Requests {
    /// Waits end so much early.
    pub(super) const fn new(early: Duration) -> Self {
        Self { decoder: Decoder::new(), early }
    }
}

impl Codec for Requests {
    type Set<'a> = Keys<'a>;

    const REFUSES_SINGLY: bool = true;
    const ASKS_AGAIN: bool = false;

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

    fn is_inside_request(&self) -> bool {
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

/// The id is enough for the answer.
const fn refused<'a>(id: u64, why: Refusal) -> Request<'a, Keys<'a>> {
    Request::Refused(Refused { why, asked: Asked::Acquire, id, key: &[] })
}

/// Whether a peer is told that when its connection ends because of it.
pub(super) const fn ends_with(notice: Notice<'_>) -> bool {
    matches!(notice, Notice::Error(Reason::AuthFailed))
}

/// Appends what answers no request. Of what [ends](ends_with) a connection there is only the refusal of its proof.
pub(super) fn notify(notice: Notice<'_>, out: &mut Vec<u8>) {
    match notice {
        Notice::LeaderChanged { leader } => {
            Reply::LeaderChanged { slot: leader.map_or(NO_SLOT, |leader| leader.slot) }.encode(out);
        }
        Notice::Error(_) | Notice::Moved { .. } => out.push(REJECTION),
    }
}
