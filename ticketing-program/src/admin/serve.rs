//! Accepts admin connections and limits their number, duration and memory.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::debug;

use super::exchange::Exchange;
use super::{State, routes};
use crate::ADMIN_CONNECTIONS as CONNECTIONS;
use crate::connection_slots::{ConnectionSlots, Slot};

/// The timeout for reading a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a request's headers, in bytes.
const MAX_HEADER_LEN: usize = 16 * 1024;

/// Accepts and serves connections until the future is dropped.
pub(super) async fn serve(listener: TcpListener, state: Arc<State>) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let slots = ConnectionSlots::new(CONNECTIONS);
    loop {
        let (stream, peer, slot) = slots.accept(&listener, "admin").await;
        tokio::spawn(serve_one(stream, Exchange::begin(peer), slot, Arc::clone(&state)));
    }
}

/// Serves one request, and closes the connection at its deadline even if the client is slow.
pub(super) async fn serve_one(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    exchange: Exchange,
    slot: Slot,
    state: Arc<State>,
) {
    // A connection carries one request, so it is never idle.
    slot.set_receiving();
    let peer = exchange.peer;
    let credentials = state.credentials();
    let exchanged = async {
        match &credentials.tls {
            None => serve_http(stream, &exchange, &slot, state).await,
            #[cfg(feature = "tls")]
            Some(tls) => {
                let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(tls.config()));
                match acceptor.accept(stream).await {
                    Ok(stream) => serve_http(stream, &exchange, &slot, state).await,
                    Err(error) => {
                        debug!(%peer, %error, "TLS handshake failed on an admin connection");
                    }
                }
            }
            // The type is inhabited if another crate enables the core's `tls`.
            #[cfg(not(feature = "tls"))]
            Some(_) => unreachable!("this build refuses the TLS options"),
        }
    };
    tokio::select! {
        biased;
        () = exchanged => {}
        () = slot.evicted() => debug!(%peer, "closed a silent admin connection to admit another"),
        () = exchange.timed_out() => debug!(%peer, "admin request timed out"),
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    exchange: &Exchange,
    slot: &Slot,
    state: Arc<State>,
) {
    let peer = exchange.peer;
    let service = service_fn(|request| {
        slot.set_busy();
        let state = Arc::clone(&state);
        async move { Ok::<_, !>(routes::handle(&state, exchange, request).await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_LEN)
        // One request per connection lets a single deadline bound the connection's lifetime.
        .keep_alive(false)
        // BusyBox's `nc` closes its side after the request.
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        debug!(%peer, %error, "admin connection failed");
    }
}

#[cfg(test)]
mod tests;
