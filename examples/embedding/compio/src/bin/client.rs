//! A client on compio, with one task per connection and a shared [`Broker`].
//!
//! ```console
//! $ cargo run --bin compio-client
//! {"do":"open","id":1,"addresses":["127.0.0.1:5225"],"secret":"the secret of this installation"}
//! {"do":"acquire","id":2,"key":"nightly-report","min_work_budget_ms":10000,"wait_ms":20000}
//! ```

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::process::ExitCode;
use std::rc::Rc;

use compio::BufResult;
use compio::io::{AsyncRead, AsyncWrite};
use compio::net::TcpStream;
use compio::runtime::spawn;
use embedding_common::{Application, NotImplemented, random};
use embedding_compio::{Signal, connect, console, give_way, now, runtime, yield_for_input};
use futures_util::StreamExt as _;
use futures_util::future::select;
use ticketing_proto::client::{Broker, Event};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::limits::READ_BUFFER_LEN;
use ticketing_proto::time::Instant;

/// State shared by all tasks.
struct Client {
    broker: RefCell<Broker>,
    application: RefCell<Application>,
    links: RefCell<BTreeMap<ConnectionId, Rc<Link>>>,
    /// Set when the broker's next timeout may have changed.
    timer: Signal,
    /// Number of completed reads.
    reads: Cell<u32>,
}

/// Signals for a connection's task.
#[derive(Default)]
struct Link {
    may_write: Signal,
    shut_down: Signal,
    over: Signal,
}

impl Client {
    /// Passes one input to the broker and handles the resulting events.
    fn call<T>(self: &Rc<Self>, act: impl FnOnce(&mut Broker, Instant) -> T) -> T {
        let mut broker = self.broker.borrow_mut();
        let mut links = self.links.borrow_mut();
        let result = act(&mut broker, now());
        while let Some(event) = broker.poll_event() {
            match event {
                Event::Connect { connection, address } => {
                    let address = broker.address(address).unwrap_or_default().to_owned();
                    let link = Rc::<Link>::default();
                    links.insert(connection, Rc::clone(&link));
                    spawn(Rc::clone(self).serve(connection, address, link)).detach();
                }
                Event::ShutdownWrite { connection } => {
                    links.get(&connection).inspect(|link| link.shut_down.set());
                }
                Event::Disconnect { connection, .. } => {
                    links.remove(&connection).inspect(|link| link.over.set());
                }
                told => self.application.borrow_mut().handle_event(now(), told, &mut broker),
            }
        }
        let wants_transmit = links.iter().filter(|&(&connection, _)| broker.wants_transmit(connection));
        wants_transmit.for_each(|(_, link)| link.may_write.set());
        self.timer.set();
        result
    }

    async fn keep_time(self: Rc<Self>) {
        loop {
            let deadline = self.broker.borrow().poll_timeout();
            if self.timer.wait_until(deadline).await {
                let due = now();
                yield_for_input(&self.reads).await;
                self.call(|broker, _| broker.handle_timeout(due));
            }
        }
    }

    /// Opens a connection that the broker requested and drives it until the broker closes it.
    async fn serve(self: Rc<Self>, connection: ConnectionId, address: String, link: Rc<Link>) {
        let serving = async {
            match connect(&address).await {
                Err(_) => self.call(|broker, now| broker.handle_disconnected(now, connection)),
                Ok(stream) => {
                    self.call(|broker, now| broker.handle_connected(now, connection));
                    select(
                        pin!(self.read(connection, &stream)),
                        pin!(self.write(connection, &stream, &link)),
                    )
                    .await;
                }
            }
        };
        select(pin!(serving), pin!(link.over.wait())).await;
    }

    async fn read(self: &Rc<Self>, connection: ConnectionId, mut stream: &TcpStream) {
        let mut buffer = Vec::with_capacity(READ_BUFFER_LEN);
        loop {
            buffer.clear();
            let BufResult(read, filled) = stream.read(buffer).await;
            buffer = filled;
            self.call(|broker, now| match read {
                Ok(0) => broker.handle_eof(now, connection),
                Ok(len) => broker.handle_data(now, connection, &buffer[..len]),
                Err(_) => broker.handle_disconnected(now, connection),
            });
            self.reads.set(self.reads.get().wrapping_add(1));
            give_way().await;
        }
    }

    /// Writes the broker's output to the socket. Never returns.
    async fn write(self: &Rc<Self>, connection: ConnectionId, mut stream: &TcpStream, link: &Link) {
        let writing = async {
            let mut writer = stream;
            let mut batch = Vec::new();
            loop {
                batch.clear();
                while !self.broker.borrow_mut().poll_transmit(now(), connection, &mut batch) {
                    link.may_write.wait().await;
                }
                // From here on, the batch counts as possibly sent, even if the write never starts.
                let BufResult(written, buffer) = writer.write(batch).await;
                batch = buffer;
                self.call(|broker, now| {
                    broker.handle_transmitted(now, connection, *written.as_ref().unwrap_or(&0));
                    if written.is_err() {
                        broker.handle_write_failed(now, connection);
                    }
                });
            }
        };
        // A shutdown cancels the pending write. The broker already treats its bytes as possibly sent.
        select(pin!(writing), pin!(link.shut_down.wait())).await;
        // The read side reports how the connection closed.
        let _ = stream.shutdown().await;
        pending::<()>().await;
    }
}

async fn run() -> Result<(), NotImplemented> {
    let mut lines = console();
    let Some(first) = lines.next().await else { return Ok(()) };
    let config = Application::open(&first, u64::from_ne_bytes(random()))?;
    let broker = Broker::with_extension(now(), config, random()).map_err(|_| NotImplemented)?;
    let client = Rc::new(Client {
        broker: RefCell::new(broker),
        application: RefCell::default(),
        links: RefCell::default(),
        timer: Signal::default(),
        reads: Cell::default(),
    });
    // A new broker already has connection requests pending.
    client.call(|_, _| ());
    spawn(Rc::clone(&client).keep_time()).detach();
    while let Some(line) = lines.next().await {
        client.call(|broker, now| client.application.borrow_mut().execute(now, &line, broker))?;
    }
    Ok(())
}

fn main() -> io::Result<ExitCode> {
    Ok(runtime()?.block_on(run()).map_or(ExitCode::from(89), |()| ExitCode::SUCCESS))
}
