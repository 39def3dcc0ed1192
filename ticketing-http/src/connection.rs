//! Serves one connection: TLS, HTTP/1.1, timeouts and disconnect detection.

mod half_close;
mod reader;

use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::Request;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ticketing_host::server::memory::Reservation;
use ticketing_host::server::{RejectedBy, Rejection};
use ticketing_host::socket::set_fast_keepalive;
use ticketing_program::connection_slots::Slot;
use tokio::io::{AsyncBufReadExt as _, AsyncWrite, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use self::half_close::{HalfClose, Tolerant};
use self::reader::ReportingReader;
use crate::backend::Transport;
use crate::limits::{HEAD_LEN, IDLE_TIMEOUT, READ_TIMEOUT};
use crate::routes;
use crate::state::State;

/// How often to check for a disconnect that hyper cannot see.
const DISCONNECT_CHECK: Duration = Duration::from_secs(1);
/// How long a request is pending before the caller's host is probed.
const PROBE_DELAY: Duration = Duration::from_secs(1);
/// How long to discard input before closing. Unread input causes a reset, which can destroy the response.
const DRAIN: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
const HTTPS_REQUIRED: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
    this port requires TLS; use https://\n";

/// The bytes that a connection allocates for its first request, most of them for hyper's buffers.
const HTTP_MEMORY: isize = 22 << 10;
/// The further bytes for TLS.
const TLS_MEMORY: isize = 9 << 10;

/// Counts the memory that a new connection will need. It allocates that only when its peer sends something, and cannot
/// be refused then.
pub(crate) fn reserve_memory(state: &State) -> Reservation {
    let has_tls = state.access.borrow().tls.is_some();
    Reservation::new(if has_tls { HTTP_MEMORY + TLS_MEMORY } else { HTTP_MEMORY })
}

pub(crate) async fn serve(
    mut stream: TcpStream,
    peer: SocketAddr,
    slot: &Slot,
    mut reservation: Reservation,
    state: &State,
) {
    let deadline = Instant::now() + READ_TIMEOUT;
    let (mut reader, mut writer) = stream.split();
    let socket = writer.as_ref();
    let probe = |is_enabled| {
        if let Err(error) = set_fast_keepalive(socket, is_enabled) {
            debug!(%peer, %error, "failed to set the keepalive of an HTTP connection");
        }
    };
    let reject = |rejection: Rejection<'_>| state.backend.report(peer, rejection, RejectedBy::Gateway);
    let half_close = HalfClose::default();
    let exchange = async {
        let mut transport = tokio::io::join(ReportingReader::new(&mut reader, slot), SharedWriter(socket));
        let mut first = [0];
        tokio::select! {
            peeked = timeout_at(deadline, socket.peek(&mut first)) => peeked??,
            () = state.stopping() => return Ok(()),
        };
        let tls = state.access.borrow().tls.clone();
        let Some(tls) = tls else {
            if first[0] == TLS_HANDSHAKE {
                reject(Rejection::UnexpectedTls);
            }
            // A request that must wait for memory gets no buffers for HTTP until then.
            poll_fn(|cx| transport.reader_mut().poll_memory(cx)).await?;
            drop(reservation);
            return serve_http(&mut transport, peer, slot, state, deadline, &probe, &half_close).await;
        };
        if first[0].is_ascii_uppercase() {
            reject(Rejection::Tls(&io::Error::other("received plaintext HTTP")));
            return transport.write_all(HTTPS_REQUIRED).await;
        }
        slot.begin_handshake();
        // The handshake allocates the memory for TLS now.
        reservation = Reservation::new(HTTP_MEMORY);
        // Boxing keeps the TLS state out of every plaintext connection's task.
        let handshake = Box::pin(TlsAcceptor::from(tls).accept(transport));
        let mut transport = Box::new(timeout_at(deadline, handshake).await?.inspect_err(|error| {
            // Other errors come from the transport, for example from a health check that only connects.
            if error.kind() == io::ErrorKind::InvalidData {
                reject(Rejection::Tls(error));
            }
        })?);
        slot.finish_handshake();
        // As without TLS, a silent peer gets no buffers for HTTP.
        tokio::select! {
            filled = timeout_at(deadline, transport.fill_buf()) => filled??,
            () = state.stopping() => return transport.shutdown().await,
        };
        drop(reservation);
        serve_http(&mut transport, peer, slot, state, deadline, &probe, &half_close).await
    };
    tokio::select! {
        biased;
        () = disconnected(socket, &half_close) => {}
        result = exchange => if let Err(error) = result {
            debug!(%peer, %error, "HTTP connection failed");
        },
        () = slot.evicted() => debug!(%peer, "closed an idle HTTP connection to admit another"),
    }
    slot.set_closing();
    if writer.shutdown().await.is_ok() {
        let mut sink = tokio::io::sink();
        tokio::select! {
            biased;
            _ = timeout(DRAIN, tokio::io::copy(&mut reader, &mut sink)) => {}
            () = slot.evicted() => {}
        }
    }
}

/// Serves requests. The first request's headers must arrive by `deadline`.
///
/// The gateway pings the leader on behalf of its callers, so the gateway must detect dead callers (`XF-5`).
/// `probe` enables the fast keepalive while a request waits. Other requests and idle connections cause no
/// system calls or probes.
async fn serve_http(
    transport: &mut dyn Transport,
    peer: SocketAddr,
    slot: &Slot,
    state: &State,
    deadline: Instant,
    probe: &(dyn Fn(bool) + Sync),
    half_close: &HalfClose,
) -> io::Result<()> {
    let has_request = AtomicBool::new(false);
    let service = service_fn(|request: Request<_>| {
        half_close.begin_request(routes::outlasts_half_close(request.uri().path()));
        has_request.store(true, Ordering::Relaxed);
        // A pipelined request needs no further read.
        slot.set_receiving();
        async move {
            let mut responding = pin!(routes::respond(state, peer, slot, request));
            let mut response = if let Ok(response) = timeout(PROBE_DELAY, &mut responding).await {
                response
            } else {
                probe(true);
                let response = responding.await;
                probe(false);
                response
            };
            if half_close.finish_request() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            slot.set_idle();
            Ok::<_, !>(response)
        }
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .max_buf_size(HEAD_LEN)
            .serve_connection(TokioIo::new(Tolerant(transport, half_close)), service)
    );
    let silent = async {
        sleep_until(deadline).await;
        if has_request.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        result = &mut connection => return result.map_err(io::Error::other),
        () = silent => return Err(io::ErrorKind::TimedOut.into()),
        () = state.stopping() => {}
        () = slot.evicted() => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await.map_err(io::Error::other)
}

/// Completes after the peer has closed its side.
///
/// hyper normally detects that first, but it stops reading once any bytes follow the current request.
async fn disconnected(socket: &TcpStream, half_close: &HalfClose) {
    loop {
        sleep(DISCONNECT_CHECK).await;
        let is_closed = socket.ready(Interest::READABLE).await.map_or(true, tokio::io::Ready::is_read_closed);
        if is_closed && !half_close.is_allowed() {
            return;
        }
    }
}

/// Writes through a shared reference, so that [`disconnected`] can watch the same socket.
struct SharedWriter<'a>(&'a TcpStream);

impl AsyncWrite for SharedWriter<'_> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_write_ready(cx))?;
            match self.0.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Leaves the shutdown to [`serve`], which owns the socket.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;
