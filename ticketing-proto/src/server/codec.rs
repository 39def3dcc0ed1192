//! Dispatch over the protocol variants.
//!
//! A connection selects its codec once per batch of input, and the request path is monomorphized per codec.
//! Infrequent output is dispatched per frame.

use alloc::vec::Vec;

use super::close::CloseReason;
use super::credentials::{Credential, Keyring};
use super::exchange::{Codec, Notice, Refusal, Refused, WireRole};
use super::extended::{self, Session};
use super::peers::Deferred;
use super::wires::{Wire, Wires};
use super::{t2, text, v3};
use crate::lock::RequestKind;
use crate::wire::auth::NONCE_LEN;
use crate::wire::extended::{Decoder, Features, Reason};
use crate::wire::v3::{Place, WELCOME};

/// The authentication state of a connection.
pub(super) struct Handshake {
    pub(super) keyring: Keyring,
    /// The session to use if the client selects the extension. `None` if it is not offered.
    offer: Option<Session>,
    exchange: Exchange,
}

enum Exchange {
    Text(text::Handshake),
    V3(v3::Handshake),
}

impl Handshake {
    pub(super) fn new(
        wire: Wire,
        keyring: Keyring,
        nonce: &[u8; NONCE_LEN],
        place: Place,
        offer: Option<(Features, Session)>,
    ) -> Self {
        let (features, offer) = offer.unzip();
        let exchange = match wire {
            Wire::Text => Exchange::Text(text::Handshake::new(nonce, features.unwrap_or_default())),
            Wire::T2 => Exchange::Text(text::Handshake::new(nonce, Features::NONE)),
            Wire::V3 => Exchange::V3(v3::Handshake::new(nonce, place)),
        };
        Self { keyring, offer, exchange }
    }

    /// Appends the server's challenge.
    pub(super) fn challenge(&self, out: &mut Vec<u8>) {
        match &self.exchange {
            Exchange::Text(handshake) => handshake.challenge(out),
            Exchange::V3(handshake) => handshake.challenge(out),
        }
    }

    /// Consumes the response and returns its credential, or `None` if more input is needed.
    pub(super) fn read(&mut self, input: &mut &[u8]) -> Result<Option<Credential>, CloseReason> {
        match &mut self.exchange {
            Exchange::Text(handshake) => handshake.read(input, &self.keyring),
            Exchange::V3(handshake) => handshake.read(input, &self.keyring),
        }
    }

    pub(super) const fn is_forwarded(&self) -> bool {
        matches!(&self.exchange, Exchange::Text(handshake) if handshake.is_forwarded())
    }

    /// Takes the extended session if the client has selected it.
    pub(super) fn take_session(&mut self) -> Option<Session> {
        let Exchange::Text(handshake) = &self.exchange else { return None };
        let mut session = self.offer.take_if(|_| handshake.is_extended())?;
        if handshake.selected.contains(Features::RESTRICTED) {
            session.restriction = Reason::TooManyConnections;
        }
        Some(Session { decoder: Decoder::with_features(handshake.selected), ..session })
    }
}

/// The request decoder of an authenticated connection.
pub(super) enum Requests {
    Text(text::Requests),
    T2(t2::Requests),
    V3(v3::Requests),
    Extended(Session),
}

impl Requests {
    pub(super) const fn new(wire: Wire, wires: &Wires) -> Self {
        match wire {
            Wire::Text => Self::Text(text::Requests::new()),
            Wire::T2 => Self::T2(t2::Requests::new(wires.t2_max_lease)),
            Wire::V3 => Self::V3(v3::Requests::new(wires.v3_early_timeout)),
        }
    }

    pub(super) fn is_mid_frame(&self) -> bool {
        match self {
            Self::Text(requests) => requests.is_mid_frame(),
            Self::T2(requests) => requests.is_mid_frame(),
            Self::V3(requests) => requests.is_mid_frame(),
            Self::Extended(session) => session.decoder.is_mid_frame(),
        }
    }

    /// Reports end of stream. Fails if a frame is incomplete.
    pub(super) fn finish(&mut self) -> Result<(), CloseReason> {
        match self {
            Self::Text(requests) => requests.finish(),
            Self::T2(requests) => requests.finish(),
            Self::V3(requests) => requests.finish(),
            Self::Extended(session) => session.decoder.finish().map_err(CloseReason::MalformedExtended),
        }
    }
}

/// The protocol of a connection: that of its listener, until the client selects the extension.
#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Text,
    T2,
    V3,
    Extended,
}

impl Protocol {
    pub(super) const fn new(wire: Wire) -> Self {
        match wire {
            Wire::Text => Self::Text,
            Wire::T2 => Self::T2,
            Wire::V3 => Self::V3,
        }
    }

    pub(super) const fn wire(self) -> Wire {
        match self {
            Self::Text | Self::Extended => Wire::Text,
            Self::T2 => Wire::T2,
            Self::V3 => Wire::V3,
        }
    }

    /// Returns the protocol's [`Codec::REJECTS_PER_REQUEST`].
    pub(super) const fn rejects_per_request(self) -> bool {
        match self {
            Self::Text => text::Requests::REJECTS_PER_REQUEST,
            Self::T2 => t2::Requests::REJECTS_PER_REQUEST,
            Self::V3 => v3::Requests::REJECTS_PER_REQUEST,
            Self::Extended => true,
        }
    }

    /// Returns the bytes that acknowledge a successful authentication.
    pub(super) const fn welcome(self) -> &'static [u8] {
        match self {
            Self::Text | Self::T2 | Self::Extended => &[],
            Self::V3 => &[WELCOME],
        }
    }

    /// Returns whether the protocol sends `notice` as a final frame.
    pub(super) const fn ends_with(self, notice: Notice<'_>) -> bool {
        match self {
            Self::Text | Self::Extended => true,
            Self::T2 => t2::ends_with(notice),
            Self::V3 => v3::ends_with(notice),
        }
    }

    /// Appends a deferred reply.
    pub(super) fn answer(self, deferred: &Deferred, scope: Option<&Credential>, out: &mut Vec<u8>) {
        match (deferred, self) {
            (Deferred::Extended(completion, detail), _) => {
                extended::encode(completion.id, &completion.status, detail.as_ref(), scope, out);
            }
            (Deferred::Base(answer), Self::V3) => v3::Requests::answer(&answer.into(), out),
            (Deferred::Base(answer), _) => text::Requests::answer(&answer.into(), out),
        }
    }

    /// Appends the rejection of a waiter, on a protocol that [has one](Self::rejects_per_request).
    pub(super) fn refuse_waiter(self, id: u64, wire_role: WireRole<'_>, out: &mut Vec<u8>) {
        let why = wire_role.refusal().unwrap_or(Refusal::NoLeader);
        match self {
            Self::Text | Self::T2 => {}
            Self::V3 => v3::Requests::refuse(&Refused { why, asked: RequestKind::Waiter, id, key: &[] }, out),
            Self::Extended => extended::redirect(id, wire_role).encode(out),
        }
    }

    /// Appends an unsolicited message.
    pub(super) fn notify(self, notice: Notice<'_>, out: &mut Vec<u8>) {
        match self {
            Self::Text | Self::T2 => text::notify(notice, out),
            Self::V3 => v3::notify(notice, out),
            Self::Extended => extended::notify(notice, out),
        }
    }
}
