//! A client on Embassy. One task drives a [`Broker`] and all its connections.
//!
//! ```console
//! $ cargo run --bin embassy-client
//! {"do":"open","id":1,"addresses":["127.0.0.1:5225"],"secret":"the secret of this installation"}
//! {"do":"acquire","id":2,"key":"nightly-report","min_work_budget_ms":10000,"wait_ms":20000}
//! ```

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::process::exit;

use embassy_executor::Spawner;
use embedding_common::{Application, NotImplemented, random};
use embedding_embassy::{Input, Network, now};
use mio::net::TcpStream;
use ticketing_proto::client::{Broker, Event};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::limits::READ_BUFFER_LEN;

/// Maximum consecutive reads from one socket, for fairness.
const ROUNDS: usize = 16;

struct Client {
    broker: Broker,
    application: Application,
    network: Network,
    /// The socket of each connection that the broker requested; `None` while connecting.
    streams: BTreeMap<ConnectionId, Option<TcpStream>>,
    batch: Vec<u8>,
}

impl Client {
    fn handle_input(&mut self, input: Input) -> Result<(), NotImplemented> {
        match input {
            Input::Ready(number) => self.read(ConnectionId::new(number)),
            Input::Connected(connection, result) => self.handle_connected(connection, result),
            Input::Console(Some(line)) => self.application.execute(now(), &line, &mut self.broker)?,
            Input::Console(None) => exit(0),
        }
        Ok(())
    }

    fn handle_connected(&mut self, connection: ConnectionId, result: io::Result<TcpStream>) {
        // Drop the connection if the broker has already abandoned the attempt.
        let Some(slot) = self.streams.get_mut(&connection) else { return };
        let watched = result.and_then(|mut stream| {
            self.network.watch(connection.value(), &mut stream)?;
            Ok(stream)
        });
        *slot = watched.ok();
        match slot {
            Some(_) => self.broker.handle_connected(now(), connection),
            None => self.broker.handle_disconnected(now(), connection),
        }
    }

    fn read(&mut self, connection: ConnectionId) {
        let Some(Some(stream)) = self.streams.get_mut(&connection) else { return };
        let mut buffer = [0; READ_BUFFER_LEN];
        for _ in 0..ROUNDS {
            match stream.read(&mut buffer) {
                Ok(0) => return self.broker.handle_eof(now(), connection),
                Ok(len) => self.broker.handle_data(now(), connection, &buffer[..len]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return self.broker.handle_disconnected(now(), connection),
            }
        }
        self.network.raise(Input::Ready(connection.value()));
    }

    /// Writes pending output until the socket would block, and reports the exact byte count to the broker.
    fn write_all(&mut self) {
        for (&connection, stream) in &mut self.streams {
            let Some(stream) = stream else { continue };
            loop {
                self.batch.clear();
                if !self.broker.poll_transmit(now(), connection, &mut self.batch) {
                    break;
                }
                let written = stream.write(&self.batch);
                self.broker.handle_transmitted(now(), connection, *written.as_ref().unwrap_or(&0));
                match written {
                    Ok(_) => {}
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(_) => self.broker.handle_write_failed(now(), connection),
                }
            }
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Connect { connection, address } => {
                self.streams.insert(connection, None);
                self.network.connect(connection, self.broker.address(address).unwrap_or_default());
            }
            Event::ShutdownWrite { connection } => {
                // The read side reports how the connection closed.
                self.streams.get(&connection).map(|stream| stream.as_ref()?.shutdown(Shutdown::Write).ok());
            }
            Event::Disconnect { connection, .. } => _ = self.streams.remove(&connection),
            told => self.application.handle_event(now(), told, &mut self.broker),
        }
    }
}

async fn run() -> Result<(), NotImplemented> {
    let network = Network::start().map_err(|_| NotImplemented)?;
    let mut inputs = network.wait(None).await;
    let Some(Input::Console(Some(first))) = inputs.pop_front() else { return Ok(()) };
    let config = Application::open(&first, u64::from_ne_bytes(random()))?;
    let broker = Broker::with_extension(now(), config, random()).map_err(|_| NotImplemented)?;
    let application = Application::default();
    let streams = BTreeMap::new();
    let batch = Vec::new();
    let mut client = Client { broker, application, network, streams, batch };
    loop {
        inputs.drain(..).try_for_each(|input| client.handle_input(input))?;
        let due = now();
        if client.broker.poll_timeout().is_some_and(|deadline| deadline <= due) {
            // Read pending input even if its interrupt has not arrived yet (CA-7).
            let connections: Vec<_> = client.streams.keys().copied().collect();
            connections.into_iter().for_each(|connection| client.read(connection));
            client.broker.handle_timeout(due);
        }
        client.write_all();
        while let Some(event) = client.broker.poll_event() {
            client.handle_event(event);
            client.write_all();
        }
        inputs = client.network.wait(client.broker.poll_timeout()).await;
    }
}

#[embassy_executor::main]
async fn main(_spawner: Spawner) {
    // The executor never returns, so exit explicitly.
    exit(run().await.map_or(89, |()| 0));
}
