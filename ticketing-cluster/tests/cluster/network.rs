//! An in-memory network in which tests can cut each direction of a link.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use ticketing_cluster::network::{Listener, Network, Stream};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;

/// The network between all nodes.
#[derive(Clone, Default)]
pub(crate) struct TestNetwork(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    listening: BTreeMap<String, mpsc::UnboundedSender<(Stream, String)>>,
    /// The cut links, as (from, to).
    cut: BTreeSet<(String, String)>,
}

/// One node's interface to the network.
pub(crate) struct Interface {
    network: TestNetwork,
    address: String,
}

struct Incoming(mpsc::UnboundedReceiver<(Stream, String)>);

/// One end of a connection. After a write on a cut link, it discards that write and all later ones.
struct End {
    stream: DuplexStream,
    network: TestNetwork,
    link: (String, String),
    is_broken: bool,
}

impl TestNetwork {
    /// Returns the interface of the node at `address`.
    pub(crate) fn interface(&self, address: &str) -> Arc<Interface> {
        Arc::new(Interface { network: self.clone(), address: address.to_owned() })
    }

    /// Discards all further traffic from one address to the other.
    pub(crate) fn cut(&self, from: &str, to: &str) {
        self.0.lock().unwrap().cut.insert((from.to_owned(), to.to_owned()));
    }

    /// Heals all links. Connections that have lost data stay broken.
    pub(crate) fn heal(&self) {
        self.0.lock().unwrap().cut.clear();
    }

    fn is_cut(&self, link: &(String, String)) -> bool {
        self.0.lock().unwrap().cut.contains(link)
    }

    fn end(&self, stream: DuplexStream, from: &str, to: &str) -> Stream {
        let link = (from.to_owned(), to.to_owned());
        Box::new(End { stream, network: self.clone(), link, is_broken: false })
    }
}

impl Network for Interface {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let (here, there) = duplex(1 << 20);
            let caller = self.address.clone();
            let there = self.network.end(there, address, &caller);
            let state = self.network.0.lock().unwrap();
            let listener = state.listening.get(address).ok_or(ErrorKind::ConnectionRefused)?;
            listener.send((there, caller)).map_err(|_| ErrorKind::ConnectionRefused)?;
            drop(state);
            Ok(self.network.end(here, &self.address, address))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (listening, incoming) = mpsc::unbounded_channel();
            self.network.0.lock().unwrap().listening.insert(address.to_owned(), listening);
            Ok(Box::new(Incoming(incoming)) as Box<dyn Listener>)
        })
    }
}

impl Listener for Incoming {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move { self.0.recv().await.ok_or_else(|| ErrorKind::NotConnected.into()) })
    }
}

impl AsyncRead for End {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for End {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.is_broken |= self.network.is_cut(&self.link);
        if self.is_broken {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
