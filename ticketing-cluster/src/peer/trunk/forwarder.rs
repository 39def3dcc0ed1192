//! A node's end of all trunks: the one that it opens to the leader, and the targets of the streams that it accepts.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::SinkExt as _;
use ticketing_host::server::Limiter;

use super::{Purpose, Trunk, refused};
use crate::network::Stream;
use crate::peer::connection::Connection;
use crate::peer::handshake::Frames;
use crate::peer::message::{Numbered, Request, Response, encode};

type Connect = Arc<dyn Fn() -> io::Result<Stream> + Send + Sync>;

/// Connects gateways and forwarded clients to the leader's lock server.
#[derive(Default)]
pub(crate) struct Forwarder {
    /// By [`Purpose`].
    targets: Mutex<[Option<Connect>; 2]>,
    /// The outgoing trunk, with the id of its leader.
    trunk: Mutex<Option<(u64, Trunk)>>,
    pub(crate) warnings: Limiter<1>,
}

impl Forwarder {
    pub(crate) fn set_target(&self, purpose: Purpose, connect: Connect) {
        self.targets.lock().expect("not poisoned")[purpose as usize] = Some(connect);
    }

    pub(crate) fn connect_locally(&self, purpose: Purpose) -> io::Result<Stream> {
        let connect = self.targets.lock().expect("not poisoned")[purpose as usize].clone();
        connect.ok_or_else(|| refused("the node does not accept tunnels"))?()
    }

    /// Responds to request `number`, then carries the trunk until it closes.
    pub(in crate::peer) async fn serve(&self, mut frames: Frames, number: u64) -> io::Result<()> {
        frames.send(encode(&Numbered { number, body: Response::Trunk })).await?;
        super::serve(frames, |purpose| self.connect_locally(purpose)).await
    }

    /// Opens a stream to node `id`. `connect` and `until` are called only if that needs a new trunk, which
    /// closes when the future from `until` resolves.
    pub(in crate::peer) async fn open<C, U>(
        &self,
        id: u64,
        purpose: Purpose,
        connect: impl Fn() -> C,
        until: impl Fn() -> U,
    ) -> io::Result<Stream>
    where
        C: Future<Output = io::Result<Connection>> + Send + 'static,
        U: Future<Output = ()> + Send + 'static,
    {
        let opened = {
            let mut current = self.trunk.lock().expect("not poisoned");
            current.take_if(|(to, trunk)| *to != id || trunk.is_closed());
            let start = || (id, Trunk::start(open_trunk(connect(), id), until()));
            current.get_or_insert_with(start).1.open(purpose)
        };
        opened.await
    }
}

/// Turns a new connection to node `id` into a trunk.
async fn open_trunk(connect: impl Future<Output = io::Result<Connection>>, id: u64) -> io::Result<Frames> {
    let mut connection = connect.await?;
    connection.queue(Request::Trunk);
    match connection.receive().await?.body {
        Response::Trunk => Ok(connection.into_frames()),
        Response::Refused(why) => Err(refused(format!("node {id}: {why}"))),
        _ => Err(io::Error::other(format!("node {id} sent an unexpected response"))),
    }
}
