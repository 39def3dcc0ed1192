//! The accept loop for TCP listeners.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ticketing_proto::lock::Backend;
use ticketing_proto::server::Wire;

use super::fresh_nonce;
use super::peer::Task;
use super::shared::Shared;
use crate::runtime::{Runtime, Stream as _, sleep, yield_now};
use crate::socket::{self, ACCEPT_PAUSE, ACCEPTS_PER_TURN};

/// Accepts connections until the future is dropped.
pub(super) async fn accept<R: Runtime, L: Backend + Send + 'static>(
    wire: Wire,
    listener: R::Listener,
    shared: Arc<Shared<L>>,
) {
    loop {
        for _ in 0..ACCEPTS_PER_TURN {
            match R::accept(&listener).await {
                Ok((stream, address)) => admit::<R, L>(&shared, wire, stream, address),
                // Only this connection failed, so keep accepting without a pause.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    shared.log.accept_failed(&error);
                    sleep::<R>(ACCEPT_PAUSE).await;
                }
            }
        }
        yield_now::<R>().await;
    }
}

/// Spawns a task for an accepted connection, or closes the connection if it is rejected or cannot be set up.
fn admit<R: Runtime, L: Backend + Send + 'static>(
    shared: &Arc<Shared<L>>,
    wire: Wire,
    stream: R::Stream,
    address: SocketAddr,
) {
    let nonce = match fresh_nonce() {
        Ok(nonce) => nonce,
        Err(error) => return shared.log.not_set_up(address, &error),
    };
    let now = shared.clock.now();
    let connection = match shared.call(|hub| hub.accept_over(now, wire, nonce)) {
        Ok(connection) => connection,
        Err(refused) => return shared.log.refused(address, refused),
    };
    if connection.is_restricted() {
        shared.log.restricted(&address);
    }
    shared.addresses.note(connection.id(), address);
    if let Err(error) = socket::configure_accepted(stream.socket()) {
        shared.log.not_set_up(address, &error);
        return shared.disconnect(connection);
    }
    shared.log.accepted(address, wire, connection.id());
    R::spawn(Task::<R, L>::new(Arc::clone(shared), connection, stream, address));
}
