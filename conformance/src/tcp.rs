//! A shared TCP stream that supports half-close and reset.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use socket2::SockRef;

/// How often a blocked reader checks whether the stream was closed locally.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A TCP stream shared between threads. Readers return once it is closed, because the kernel sends a reset
/// only after every handle is dropped.
#[derive(Clone)]
pub(crate) struct SharedTcpStream {
    stream: Arc<TcpStream>,
    is_closed: Arc<AtomicBool>,
}

impl SharedTcpStream {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream: Arc::new(stream), is_closed: Arc::default() }
    }

    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        if how == Shutdown::Both {
            self.is_closed.store(true, Ordering::Relaxed);
        }
        self.stream.shutdown(how)
    }

    /// Makes the kernel send a reset instead of a FIN when the last clone is dropped.
    pub(crate) fn reset(&self) -> io::Result<()> {
        SockRef::from(&*self.stream).set_linger(Some(Duration::ZERO))?;
        self.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl Read for SharedTcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(POLL_INTERVAL))?;
        loop {
            let is_closed = self.is_closed.load(Ordering::Relaxed);
            match (&*self.stream).read(buffer) {
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
                        && !is_closed => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }
}

impl Write for SharedTcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self.stream).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
