//! Wraps a rustls client or server connection, and tracks which plaintext has been transmitted.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use std::io::{self, BufRead as _, Read, Write as _};

use rustls::{CertificateError, InvalidMessage, ServerConnection};

use super::cause::CertificateCause;
use super::{ClientTls, End, Opening, ServerTls, TlsError};

/// The default maximum plaintext length of a record.
const MAX_PLAIN: usize = 16_384;
/// The record header length, which `max_fragment_size` includes.
const RECORD_HEADER: usize = 5;
/// The record type of application data. TLS 1.3 uses it for all encrypted records.
const APPLICATION_DATA: u8 = 23;
/// The capacity that the empty ciphertext buffer retains.
const KEPT_BYTES: usize = 256;

/// An application data record that is not fully transmitted.
struct Record {
    /// The record's end offset in `sealed`.
    end: usize,
    plain: usize,
}

/// The TLS state of one connection.
pub(crate) struct Stage {
    tls: rustls::Connection,
    max_plain: usize,
    /// Outgoing ciphertext. The first `taken` bytes are transmitted.
    sealed: Vec<u8>,
    taken: usize,
    /// The end offset of the outstanding write, or 0 if there is none.
    shown: usize,
    records: VecDeque<Record>,
    /// The total plaintext length of `records`.
    plain: usize,
    /// Whether further plaintext is rejected.
    is_closed: bool,
    /// Whether all output is discarded.
    is_abandoned: bool,
    has_failed: bool,
}

impl Stage {
    pub(crate) fn server(tls: &ServerTls) -> Box<Self> {
        let config = tls.config();
        let connection =
            ServerConnection::new(Arc::clone(config)).expect("`ServerTls::new` validated the configuration");
        Self::new(connection.into(), config.max_fragment_size)
    }

    /// Creates the client side for `address`, and queues the `ClientHello`.
    pub(crate) fn client(tls: &ClientTls, address: &str) -> Result<Box<Self>, TlsError> {
        let connection = tls.connection(address)?;
        Ok(Self::new(connection.into(), tls.config().max_fragment_size))
    }

    fn new(mut tls: rustls::Connection, max_fragment_size: Option<usize>) -> Box<Self> {
        // Callers bound the output, so rustls needs no limit.
        tls.set_buffer_limit(None);
        let mut stage = Box::new(Self {
            tls,
            max_plain: max_fragment_size.map_or(MAX_PLAIN, |size| size.saturating_sub(RECORD_HEADER).max(1)),
            sealed: Vec::new(),
            taken: 0,
            shown: 0,
            records: VecDeque::new(),
            plain: 0,
            is_closed: false,
            is_abandoned: false,
            has_failed: false,
        });
        stage.collect();
        stage
    }

    /// Decrypts received bytes in linear time, except during the handshake. The result may exceed the input
    /// by one buffered record.
    pub(crate) fn open(&mut self, mut data: &[u8]) -> Opening<'static> {
        let mut plain = Vec::new();
        let mut end = None;
        let given = data.len();
        let was_handshaking = self.tls.is_handshaking();
        while !data.is_empty() && !self.has_failed && end.is_none() {
            let is_first = self.tls.protocol_version().is_none();
            let read = self.tls.read_tls(&mut data);
            let processed = self.tls.process_new_packets();
            self.read_plaintext(&mut plain);
            end = match (read, processed) {
                (_, Err(error)) => Some(End::Failed(TlsError::of(&error, is_first))),
                (_, Ok(state)) if state.peer_has_closed() => Some(End::Closed),
                // rustls refuses input when a handshake message exceeds its size limit.
                (Err(_) | Ok(0), Ok(_)) => Some(End::Failed(TlsError::Malformed)),
                (Ok(_), Ok(_)) => None,
            };
        }
        self.has_failed |= matches!(end, Some(End::Failed(_)));
        self.collect();
        if plain.len() > given || (was_handshaking && !self.tls.is_handshaking()) {
            // rustls buffered a partial record or flight. An empty read makes it shrink that buffer.
            let _ = self.tls.read_tls(&mut EmptyReader);
        }
        Opening { plain: plain.into(), end }
    }

    /// Returns whether [`seal`](Self::seal) may be called: the handshake is complete and all ciphertext is
    /// transmitted.
    pub(crate) fn accepts_plaintext(&self) -> bool {
        self.sealed.is_empty() && !self.is_closed && !self.has_failed && !self.tls.is_handshaking()
    }

    /// Encrypts `plain`. After an error, [`plain`](Self::plain) returns how much was encrypted.
    pub(crate) fn seal(&mut self, plain: &[u8]) -> Result<(), TlsError> {
        debug_assert!(self.accepts_plaintext());
        for piece in plain.chunks(self.max_plain) {
            let start = self.sealed.len();
            let entered = self.tls.writer().write(piece).is_ok_and(|len| len == piece.len());
            self.collect();
            // When TLS 1.2 keys are exhausted, rustls drops the plaintext and emits `close_notify`.
            if !entered || last_record_type(&self.sealed[start..]) != Some(APPLICATION_DATA) {
                self.has_failed = true;
                return Err(TlsError::KeysUsedUp);
            }
            self.records.push_back(Record { end: self.sealed.len(), plain: piece.len() });
            self.plain += piece.len();
        }
        Ok(())
    }

    /// Appends all pending ciphertext. The same bytes are repeated until [`Self::handle_transmitted`].
    pub(crate) fn poll_transmit(&mut self, out: &mut Vec<u8>) {
        if self.pending_bytes() > 0 {
            out.extend_from_slice(&self.sealed[self.taken..]);
            self.shown = self.sealed.len();
        }
    }

    /// Marks `len` polled bytes as transmitted, and returns the plaintext length of the records that this
    /// completes.
    pub(crate) fn handle_transmitted(&mut self, len: usize) -> usize {
        self.taken += len.min(self.shown.saturating_sub(self.taken));
        self.shown = 0;
        let mut plain = 0;
        while let Some(record) = self.records.pop_front_if(|record| record.end <= self.taken) {
            plain += record.plain;
        }
        self.plain -= plain;
        if self.taken == self.sealed.len() {
            self.taken = 0;
            self.sealed.clear();
            self.sealed.shrink_to(KEPT_BYTES);
        }
        plain
    }

    /// Returns the number of untransmitted ciphertext bytes.
    pub(crate) const fn pending_bytes(&self) -> usize {
        self.sealed.len() - self.taken
    }

    /// Returns the plaintext length of the records that are not fully transmitted.
    pub(crate) const fn plain(&self) -> usize {
        self.plain
    }

    /// Returns whether a write is outstanding.
    pub(crate) const fn is_polled(&self) -> bool {
        self.shown > 0
    }

    pub(crate) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Queues `close_notify`. Do not decrypt input afterwards: a failure would need an alert, and no record
    /// may follow.
    pub(crate) fn close(&mut self) {
        if !core::mem::replace(&mut self.is_closed, true) && !self.has_failed {
            self.tls.send_close_notify();
            self.collect();
        }
    }

    /// Discards pending and future output.
    pub(crate) fn abandon_output(&mut self) {
        self.is_closed = true;
        self.is_abandoned = true;
        self.sealed = Vec::new();
        self.records = VecDeque::new();
        self.taken = 0;
        self.shown = 0;
        self.plain = 0;
    }

    fn read_plaintext(&mut self, plain: &mut Vec<u8>) {
        let mut reader = self.tls.reader();
        while let Ok(chunk) = reader.fill_buf() {
            let len = chunk.len();
            if len == 0 {
                return;
            }
            plain.extend_from_slice(chunk);
            reader.consume(len);
        }
    }

    /// Moves rustls's pending output to `sealed`.
    fn collect(&mut self) {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.sealed).expect("writing to a Vec cannot fail");
        }
        if self.is_abandoned {
            self.sealed = Vec::new();
        }
    }
}

impl fmt::Debug for Stage {
    /// Omits keys and data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stage")
            .field("owed", &self.pending_bytes())
            .field("plain", &self.plain)
            .field("is_closed", &self.is_closed)
            .field("has_failed", &self.has_failed)
            .finish_non_exhaustive()
    }
}

/// A reader that always returns `WouldBlock`.
struct EmptyReader;

impl Read for EmptyReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

fn last_record_type(mut records: &[u8]) -> Option<u8> {
    let mut last = None;
    while let [kind, _, _, high, low, rest @ ..] = records {
        last = Some(*kind);
        records = rest.get(usize::from(u16::from_be_bytes([*high, *low]))..)?;
    }
    last
}

impl TlsError {
    /// Classifies a rustls error. Set `is_first` if no valid TLS data preceded it.
    #[must_use]
    pub fn of(error: &rustls::Error, is_first: bool) -> Self {
        use rustls::Error;
        match error {
            Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            ) if is_first => Self::NotTls,
            Error::InvalidCertificate(fault) if let Some(explained) = certificate_reason(fault) => explained,
            Error::InvalidCertificate(_) | Error::NoCertificatesPresented => {
                match CertificateCause::of(error) {
                    CertificateCause::CaUsedAsEndEntity => Self::AuthorityCertificate,
                    cause => Self::BadCertificate(cause),
                }
            }
            Error::UnsupportedNameType => Self::WrongName,
            Error::PeerIncompatible(_) | Error::NoApplicationProtocol => Self::Incompatible,
            Error::AlertReceived(alert) => Self::Refused { alert: u8::from(*alert) },
            Error::DecryptError => Self::BadRecord,
            Error::InappropriateMessage { .. }
            | Error::InappropriateHandshakeMessage { .. }
            | Error::InvalidMessage(_)
            | Error::PeerMisbehaved(_)
            | Error::PeerSentOversizedRecord => Self::Malformed,
            Error::FailedToGetCurrentTime | Error::FailedToGetRandomBytes => Self::NoMeans,
            _ => Self::Other,
        }
    }
}

/// Returns the error that explains a common fault, if there is one.
fn certificate_reason(error: &CertificateError) -> Option<TlsError> {
    Some(match error {
        CertificateError::UnknownIssuer => TlsError::UnknownIssuer,
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            TlsError::NoName
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            TlsError::WrongName
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => TlsError::Expired,
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => TlsError::NotValidYet,
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            TlsError::WrongPurpose
        }
        CertificateError::BadSignature => TlsError::BadSignature,
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            public_key_algorithm_id,
            ..
        } => TlsError::of_key(public_key_algorithm_id),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => TlsError::UnsupportedSignature,
        _ => return None,
    })
}
