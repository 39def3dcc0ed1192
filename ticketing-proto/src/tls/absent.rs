//! Uninhabited stand-ins for the TLS types, used without the `tls` feature.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Opening, TlsError};

/// A server's TLS configuration. It cannot be constructed without the `tls` feature.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServerTls {}

/// A client's TLS configuration. It cannot be constructed without the `tls` feature.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientTls {}

impl ClientTls {
    pub(crate) const fn has_server_name_for(&self, _: &str) -> bool {
        match *self {}
    }
}

#[derive(Debug)]
pub(crate) enum Stage {}

impl Stage {
    pub(crate) const fn server(tls: &ServerTls) -> Box<Self> {
        match *tls {}
    }

    pub(crate) const fn client(tls: &ClientTls, _: &str) -> Result<Box<Self>, TlsError> {
        match *tls {}
    }

    pub(crate) const fn open(&mut self, _: &[u8]) -> Opening<'static> {
        match *self {}
    }

    pub(crate) const fn accepts_plaintext(&self) -> bool {
        match *self {}
    }

    pub(crate) const fn seal(&mut self, _: &[u8]) -> Result<(), TlsError> {
        match *self {}
    }

    pub(crate) const fn poll_transmit(&mut self, _: &mut Vec<u8>) {
        match *self {}
    }

    pub(crate) const fn handle_transmitted(&mut self, _: usize) -> usize {
        match *self {}
    }

    pub(crate) const fn pending_bytes(&self) -> usize {
        match *self {}
    }

    pub(crate) const fn plain(&self) -> usize {
        match *self {}
    }

    pub(crate) const fn is_polled(&self) -> bool {
        match *self {}
    }

    pub(crate) const fn has_failed(&self) -> bool {
        match *self {}
    }

    pub(crate) const fn close(&mut self) {
        match *self {}
    }

    pub(crate) const fn abandon_output(&mut self) {
        match *self {}
    }
}
