//! A TLS stream, for both clients and servers.

use std::io::{self, Cursor, Read, Write};
use std::net::Shutdown;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::Connection;

use crate::tcp::SharedTcpStream;

/// The size of one ciphertext read.
const READ_LEN: usize = 4 * 1024;

/// Both halves of a TLS connection. The TLS state is never locked during socket I/O, so a blocked writer
/// cannot stall the reader.
#[derive(Clone)]
pub(crate) struct TlsStream {
    incoming: SharedTcpStream,
    tls: Arc<Mutex<Connection>>,
    /// Locked before `tls`, so that records go out in order.
    outgoing: Arc<Mutex<SharedTcpStream>>,
}

impl TlsStream {
    /// Wraps a connection whose TLS handshake has not started.
    pub(crate) fn new(tcp: SharedTcpStream, connection: Connection) -> Self {
        Self {
            incoming: tcp.clone(),
            tls: Arc::new(Mutex::new(connection)),
            outgoing: Arc::new(Mutex::new(tcp)),
        }
    }

    /// Sends pending TLS records, such as handshake messages and alerts.
    pub(crate) fn send_records(&self) -> io::Result<()> {
        self.send(&mut lock(&self.outgoing))
    }

    /// Shuts the stream down. [`Shutdown::Write`] sends `close_notify` first.
    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        if how == Shutdown::Write {
            let mut outgoing = lock(&self.outgoing);
            lock(&self.tls).send_close_notify();
            self.send(&mut outgoing)?;
        }
        self.incoming.shutdown(how)
    }

    fn send(&self, outgoing: &mut SharedTcpStream) -> io::Result<()> {
        let mut records = Vec::new();
        let mut tls = lock(&self.tls);
        while tls.wants_write() {
            tls.write_tls(&mut records)?;
        }
        drop(tls);
        outgoing.write_all(&records)
    }

    /// Feeds ciphertext to the TLS state. An empty slice means EOF.
    fn process(&self, ciphertext: &[u8]) -> io::Result<()> {
        let mut records = Cursor::new(ciphertext);
        let mut tls = lock(&self.tls);
        loop {
            tls.read_tls(&mut records)?;
            if let Err(error) = tls.process_new_packets() {
                drop(tls);
                // Try to send the alert, but report the original error.
                _ = self.send_records();
                return Err(io::Error::other(error));
            }
            if records.position() == ciphertext.len() as u64 {
                break;
            }
        }
        drop(tls);
        // If a write is in progress, the pending records go out with the next write.
        match self.outgoing.try_lock() {
            Ok(mut outgoing) => self.send(&mut outgoing),
            Err(_) => Ok(()),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut ciphertext = [0; READ_LEN];
        loop {
            match lock(&self.tls).reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                other => return other,
            }
            let len = self.incoming.read(&mut ciphertext)?;
            self.process(&ciphertext[..len])?;
        }
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut outgoing = lock(&self.outgoing);
        let len = lock(&self.tls).writer().write(bytes)?;
        self.send(&mut outgoing)?;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
