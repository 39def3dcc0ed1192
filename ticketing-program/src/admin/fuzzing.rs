//! Serves the admin API to a fuzzer, without a socket.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ticketing_host::server::ServerAdmin;
use ticketing_proto::wire::auth::Secret;
use tokio::io::{AsyncRead, AsyncWrite};

use super::cluster::Clustered;
use super::exchange::Exchange;
use super::serve::serve_one;
use super::{Credentials, State};
use crate::connection_slots::ConnectionSlots;

/// Serves one request on `stream`, with an admin token and a read-only token.
pub async fn serve_admin(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    server: Arc<dyn ServerAdmin>,
    node: Arc<dyn Clustered>,
    [token, read_token]: [Secret; 2],
) {
    let state =
        State::new(server, Some(node), Credentials { tls: None, token, read_token, certificate_end: None });
    let exchange = Exchange::begin(SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
    serve_one(stream, exchange, ConnectionSlots::new(1).admit().await, Arc::new(state)).await;
}
