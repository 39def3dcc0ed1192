//! A node's HTTP gateway: the real request handling and `Broker`, over the real route to the leader.
//!
//! Only HTTP's framing is replaced. A connection carries one request, as a line with the operation and the body, and
//! one response, as a line of JSON. As in the server, each [lane](Lanes) of requests has its own broker.

use std::collections::BTreeMap;
use std::future::pending;

use ticketing_cluster::NodeHandle;
use ticketing_http::internal::{Batch, Operation};
use ticketing_proto::client::{Broker, BrokerConfig, Event};
use ticketing_proto::id::ConnectionId;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, split};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::clock::Clock;
use super::pipe::{Incoming, Pipe};
use super::random;

const OPERATIONS: [(&str, Operation); 6] = [
    ("acquire", Operation::Acquire),
    ("renew", Operation::Renew),
    ("release", Operation::Release),
    ("cancel", Operation::Cancel),
    ("watch", Operation::Watch),
    ("batch", Operation::Batch),
];

/// The most operations of a request that counts as small.
const SMALL_BATCH_LEN: usize = 4;
/// The most pending acquires, as with the default limit on connections.
const MAX_IN_FLIGHT: usize = 10_000;

/// A message from a connection's task.
enum Input {
    Request(String, oneshot::Sender<Vec<u8>>),
    /// A caller has disconnected, which has closed the channel of its response.
    CallerGone,
    Connected(ConnectionId),
    Data(ConnectionId, Vec<u8>),
    /// A tunnel has written its output.
    Written(ConnectionId),
    Closed(ConnectionId),
}

/// The inputs of a node's brokers.
#[derive(Clone)]
struct Lanes {
    /// Small requests that only keep or end holds.
    holds: UnboundedSender<Input>,
    /// Larger batches of those operations.
    bulk_holds: UnboundedSender<Input>,
    other: UnboundedSender<Input>,
}

struct Tunnel {
    /// An empty message shuts the tunnel down.
    output: UnboundedSender<Vec<u8>>,
    /// Whether a batch is being written. The broker keeps further requests until then.
    is_writing: bool,
    task: AbortHandle,
}

struct Gateway {
    clock: Clock,
    node: NodeHandle,
    broker: Broker,
    inputs: UnboundedSender<Input>,
    tunnels: BTreeMap<ConnectionId, Tunnel>,
    exchanges: Vec<(Batch, Option<oneshot::Sender<Vec<u8>>>)>,
}

pub(crate) fn address(node: u64) -> String {
    format!("n{node}:5280")
}

/// Serves callers until the node's process exits.
pub(crate) async fn run(node: NodeHandle, clock: Clock, mut incoming: Incoming) {
    let start = || Gateway::start(node.clone(), clock);
    let lanes = Lanes { holds: start(), bulk_holds: start(), other: start() };
    while let Some(pipe) = incoming.next().await {
        tokio::spawn(serve_caller(pipe, lanes.clone()));
    }
}

impl Lanes {
    fn of(self, line: &str) -> UnboundedSender<Input> {
        if line.starts_with("acquire") || line.starts_with("watch") || line.contains(r#""op":"acquire""#) {
            self.other
        } else if line.matches(r#""op":"#).count() > SMALL_BATCH_LEN {
            self.bulk_holds
        } else {
            self.holds
        }
    }
}

impl Gateway {
    fn start(node: NodeHandle, clock: Clock) -> UnboundedSender<Input> {
        let config = BrokerConfig {
            max_in_flight: MAX_IN_FLIGHT,
            ..BrokerConfig::new(["leader.invalid:1"], random::u64())
        };
        let mut broker = Broker::with_extension(clock.now(), config, [0; 32]).expect("the address is valid");
        broker.serve_gateway();
        let (inputs, received) = unbounded_channel();
        let tunnels = BTreeMap::new();
        let gateway = Self { clock, node, broker, inputs: inputs.clone(), tunnels, exchanges: Vec::new() };
        tokio::spawn(gateway.run(received));
        inputs
    }

    async fn run(mut self, mut received: UnboundedReceiver<Input>) {
        loop {
            self.advance();
            let polls = self.exchanges.iter().filter_map(|(exchange, _)| exchange.poll_timeout());
            let due = polls.chain(self.broker.poll_timeout()).min();
            tokio::select! {
                biased;
                Some(input) = received.recv() => self.handle(input),
                () = self.clock.sleep_until(due) => self.broker.handle_timeout(self.clock.now()),
            }
        }
    }

    fn handle(&mut self, input: Input) {
        let now = self.clock.now();
        match input {
            Input::Request(line, respond) => {
                let (name, body) = line.split_once(' ').expect("callers send an operation and a body");
                let (_, operation) =
                    OPERATIONS.into_iter().find(|it| it.0 == name).expect("a known operation");
                let batch = Batch::parse(operation, body.as_bytes(), || panic!("callers choose their ids"));
                let mut batch = batch.expect("callers send valid bodies");
                batch.start(now, &mut self.broker, now, self.node.peer_time());
                self.exchanges.push((batch, Some(respond)));
            }
            Input::CallerGone => {}
            Input::Connected(id) => self.broker.handle_connected(now, id),
            Input::Data(id, bytes) => self.broker.handle_data(now, id, &bytes),
            Input::Written(id) => {
                if let Some(tunnel) = self.tunnels.get_mut(&id) {
                    tunnel.is_writing = false;
                }
            }
            Input::Closed(id) => self.broker.handle_disconnected(now, id),
        }
    }

    /// Completes the exchanges that have a response or no caller, then carries out the broker's events and output.
    fn advance(&mut self) {
        let (now, broker) = (self.clock.now(), &mut self.broker);
        let peer_time = self.node.peer_time();
        self.exchanges.retain_mut(|(exchange, respond)| {
            if exchange.poll_timeout().is_some_and(|due| due <= now) {
                exchange.handle_timeout(now, broker);
            }
            if respond.take_if(|respond| respond.is_closed()).is_some() {
                exchange.abandon(now, broker);
            } else if let Ok(results) = exchange.poll(now, &peer_time, broker) {
                let body = results.into_body().unwrap_or_else(|it| format!("{}\n", it.to_json()).into());
                drop(respond.take().map(|respond| respond.send(body)));
            }
            respond.is_some()
        });
        while let Some(event) = broker.poll_event() {
            match event {
                Event::Connect { connection, .. } => {
                    let (output, queued) = unbounded_channel();
                    let task =
                        tokio::spawn(tunnel(self.node.clone(), connection, queued, self.inputs.clone()));
                    self.tunnels
                        .insert(connection, Tunnel { output, is_writing: false, task: task.abort_handle() });
                }
                Event::ShutdownWrite { connection } => {
                    drop(self.tunnels[&connection].output.send(Vec::new()))
                }
                Event::Disconnect { connection, .. } => {
                    self.tunnels.remove(&connection).into_iter().for_each(|tunnel| tunnel.task.abort());
                }
                _ => {}
            }
        }
        for (&id, tunnel) in &mut self.tunnels {
            let mut batch = Vec::new();
            if !tunnel.is_writing && broker.poll_transmit(now, id, &mut batch) {
                broker.handle_transmitted(now, id, batch.len());
                tunnel.is_writing = tunnel.output.send(batch).is_ok();
            }
        }
    }
}

/// Carries one of the broker's connections to the leader.
async fn tunnel(
    node: NodeHandle,
    id: ConnectionId,
    mut output: UnboundedReceiver<Vec<u8>>,
    inputs: UnboundedSender<Input>,
) {
    if let Ok(stream) = node.connect_to_leader().await {
        drop(inputs.send(Input::Connected(id)));
        let (mut reader, mut writer) = split(stream);
        let read = async {
            let mut buffer = [0; 4096];
            while let Ok(len @ 1..) = reader.read(&mut buffer).await {
                drop(inputs.send(Input::Data(id, buffer[..len].to_vec())));
            }
        };
        let write = async {
            while let Some(bytes) = output.recv().await {
                // A failed write shows in the next read.
                drop(if bytes.is_empty() { writer.shutdown().await } else { writer.write_all(&bytes).await });
                drop(writer.flush().await);
                drop(inputs.send(Input::Written(id)));
            }
            pending().await
        };
        tokio::select! {
            biased;
            () = read => {}
            () = write => {}
        }
    }
    drop(inputs.send(Input::Closed(id)));
}

async fn serve_caller(pipe: Pipe, lanes: Lanes) {
    let (mut pipe, mut line) = (BufReader::new(pipe), String::new());
    if pipe.read_line(&mut line).await.is_err() || !line.ends_with('\n') {
        return;
    }
    let inputs = lanes.of(&line);
    let (respond, response) = oneshot::channel();
    drop(inputs.send(Input::Request(line, respond)));
    let response = tokio::select! {
        biased;
        _ = pipe.read_u8() => None,
        response = response => response.ok(),
    };
    match response {
        Some(body) => drop(pipe.get_ref().write(&body)),
        None => drop(inputs.send(Input::CallerGone)),
    }
}
