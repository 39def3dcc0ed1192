//! A scripted server's end of a connection, with or without TLS.

use std::io::{self, Read, Write as _};
use std::net::{Shutdown, TcpStream};

use crate::tcp::SharedTcpStream;
#[cfg(feature = "tls")]
use crate::tls::TlsStream;

/// A node's optional TLS configuration. The default is plaintext.
#[derive(Clone, Default)]
pub(super) struct Security {
    #[cfg(feature = "tls")]
    pub(super) tls: Option<std::sync::Arc<rustls::ServerConfig>>,
}

impl Security {
    /// Wraps an accepted connection, in TLS if configured.
    pub(super) fn secure(&self, stream: TcpStream) -> io::Result<Socket> {
        let tcp = SharedTcpStream::new(stream);
        #[cfg(feature = "tls")]
        if let Some(config) = &self.tls {
            let connection = rustls::ServerConnection::new(config.clone()).map_err(io::Error::other)?;
            let tls = TlsStream::new(tcp.clone(), connection.into());
            return Ok(Socket { tcp, tls: Some(tls) });
        }
        Ok(Socket {
            tcp,
            #[cfg(feature = "tls")]
            tls: None,
        })
    }
}

/// A connection shared between threads. Errors from closing it are ignored, because they mean that it is
/// already closed.
#[derive(Clone)]
pub(super) struct Socket {
    tcp: SharedTcpStream,
    #[cfg(feature = "tls")]
    tls: Option<TlsStream>,
}

impl Socket {
    /// Writes bytes and ignores errors. The reader thread detects a disconnected peer.
    pub(super) fn send(mut self, bytes: &[u8]) {
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            _ = tls.write_all(bytes);
            return;
        }
        _ = self.tcp.write_all(bytes);
    }

    /// Shuts down writing, with `close_notify` if the connection uses TLS.
    pub(super) fn half_close(&self) {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            _ = tls.shutdown(Shutdown::Write);
            return;
        }
        self.close_without_notify();
    }

    /// Shuts down writing without a TLS `close_notify`.
    pub(super) fn close_without_notify(&self) {
        _ = self.tcp.shutdown(Shutdown::Write);
    }

    /// Shuts down both directions.
    pub(super) fn end(&self) {
        _ = self.tcp.shutdown(Shutdown::Both);
    }

    /// Arranges a reset when the last handle is dropped, and wakes the reader so that it drops its handle.
    pub(super) fn reset(&self) {
        _ = self.tcp.reset();
        _ = self.tcp.shutdown(Shutdown::Read);
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            return tls.read(buffer);
        }
        self.tcp.read(buffer)
    }
}
