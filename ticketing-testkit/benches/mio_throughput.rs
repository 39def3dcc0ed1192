//! Compares the mio server's throughput with that of an echo server on mio.
//!
//! ```console
//! $ cargo bench -p ticketing-testkit --bench mio_throughput -- [ROUNDS [SECONDS]] [CxW...]
//! ```

use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::mpsc::Sender;

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use ticketing_mio::{Secret, Server, ServerConfig, fresh_tokens};
use ticketing_proto::wire::auth::LineDecoder;
use ticketing_proto::wire::{Decoder, FromClient};
use ticketing_testkit::bench::throughput;

fn main() {
    throughput::compare(serve, answer);
}

fn serve(ready: &Sender<SocketAddr>) -> io::Result<()> {
    let server = Server::bind("127.0.0.1:0", ServerConfig::new(Secret::default(), fresh_tokens()?))?;
    let _ = ready.send(server.local_addrs()[0]);
    server.run()
}

/// Runs the echo baseline: one write per 4 KiB read, with no fairness or back-pressure.
fn answer(ready: &Sender<SocketAddr>) -> io::Result<()> {
    let mut poll = Poll::new()?;
    let mut listener = TcpListener::bind(([127, 0, 0, 1], 0).into())?;
    poll.registry().register(&mut listener, Token(0), Interest::READABLE)?;
    let _ = ready.send(listener.local_addr()?);
    let mut peers = HashMap::new();
    let mut events = Events::with_capacity(1024);
    loop {
        poll.poll(&mut events, None)?;
        for event in &events {
            if event.token() == Token(0) {
                while let Ok((mut stream, _)) = listener.accept() {
                    stream.set_nodelay(true)?;
                    stream.write_all(&throughput::challenge())?;
                    let token = Token(peers.len() + 1);
                    poll.registry().register(&mut stream, token, Interest::READABLE)?;
                    let response = Some(LineDecoder::new());
                    peers.insert(token, Peer { stream, response, decoder: Decoder::new(), last_token: 0 });
                }
            } else if let Some(peer) = peers.get_mut(&event.token()) {
                peer.answer()?;
            }
        }
    }
}

struct Peer {
    stream: TcpStream,
    /// Decodes the handshake response. `None` once it has arrived.
    response: Option<LineDecoder>,
    decoder: Decoder<FromClient>,
    last_token: u64,
}

impl Peer {
    fn answer(&mut self) -> io::Result<()> {
        let (mut space, mut output) = ([0; 4096], Vec::new());
        loop {
            let len = match self.stream.read(&mut space) {
                Ok(0) => return Ok(()),
                Ok(len) => len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            let mut input = &space[..len];
            if let Some(response) = &mut self.response {
                if response.next(&mut input).map_err(io::Error::other)?.is_none() {
                    continue;
                }
                self.response = None;
            }
            output.clear();
            throughput::answer(&mut self.decoder, input, &mut self.last_token, &mut output)?;
            let mut written = 0;
            while written < output.len() {
                match self.stream.write(&output[written..]) {
                    Ok(len) => written += len,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::yield_now(),
                    Err(error) => return Err(error),
                }
            }
            if len < space.len() {
                return Ok(());
            }
        }
    }
}
