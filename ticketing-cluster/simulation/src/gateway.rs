//! A node's HTTP gateway: the real request handling and `Broker`, over the real route to the leader.
//!
//! Only HTTP's framing is replaced. A connection carries one request, as a line with the operation and the body, and
//! one response, as a line of JSON.

use std::collections::BTreeMap;

use ticketing_cluster::NodeHandle;
use ticketing_http::internal::{Batch, Operation};
use ticketing_proto::client::{Broker, BrokerConfig, Event};
use ticketing_proto::id::ConnectionId;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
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

/// A message from a connection's task.
enum Input {
    Request(String, oneshot::Sender<Vec<u8>>),
    /// A caller has disconnected, which has closed the channel of its response.
    CallerGone,
    Connected(ConnectionId),
    Data(ConnectionId, Vec<u8>),
    Closed(ConnectionId),
}

struct Gateway {
    clock: Clock,
    node: NodeHandle,
    broker: Broker,
    inputs: UnboundedSender<Input>,
    /// The output of each tunnel, and its task. An empty message shuts the tunnel down.
    tunnels: BTreeMap<ConnectionId, (UnboundedSender<Vec<u8>>, AbortHandle)>,
    exchanges: Vec<(Batch, Option<oneshot::Sender<Vec<u8>>>)>,
}

pub(crate) fn address(node: u64) -> String {
    format!("n{node}:5280")
}

/// Serves callers until the node's process exits.
pub(crate) async fn run(node: NodeHandle, clock: Clock, mut incoming: Incoming) {
    let config = BrokerConfig::new(["leader.invalid:1"], random::u64());
    let mut broker = Broker::with_extension(clock.now(), config, [0; 32]).expect("the address is valid");
    broker.serve_gateway();
    let (inputs, mut received) = unbounded_channel();
    let mut gateway =
        Gateway { clock, node, broker, inputs, tunnels: BTreeMap::new(), exchanges: Vec::new() };
    loop {
        gateway.advance();
        let polls = gateway.exchanges.iter().filter_map(|(exchange, _)| exchange.poll_timeout());
        let due = polls.chain(gateway.broker.poll_timeout()).min();
        tokio::select! {
            biased;
            Some(input) = received.recv() => gateway.handle(input),
            Some(pipe) = incoming.next() => drop(tokio::spawn(serve_caller(pipe, gateway.inputs.clone()))),
            () = clock.sleep_until(due) => gateway.broker.handle_timeout(clock.now()),
        }
    }
}

impl Gateway {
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
            Input::Closed(id) => self.broker.handle_disconnected(now, id),
        }
    }

    /// Completes the exchanges that have a response or no caller, then carries out the broker's events and output.
    fn advance(&mut self) {
        let (now, broker) = (self.clock.now(), &mut self.broker);
        let peer_time = self.node.peer_time();
        self.exchanges.retain_mut(|(exchange, respond)| {
            exchange.handle_timeout(now, broker);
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
                    self.tunnels.insert(connection, (output, task.abort_handle()));
                }
                Event::ShutdownWrite { connection } => drop(self.tunnels[&connection].0.send(Vec::new())),
                Event::Disconnect { connection, .. } => {
                    self.tunnels.remove(&connection).into_iter().for_each(|(_, task)| task.abort());
                }
                _ => {}
            }
        }
        for (&id, (output, _)) in &self.tunnels {
            let mut batch = Vec::new();
            while broker.poll_transmit(now, id, &mut batch) {
                broker.handle_transmitted(now, id, batch.len());
                drop(output.send(std::mem::take(&mut batch)));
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
    if let Ok(mut stream) = node.connect_to_leader().await {
        drop(inputs.send(Input::Connected(id)));
        let mut buffer = [0; 4096];
        loop {
            tokio::select! {
                biased;
                read = stream.read(&mut buffer) => match read {
                    Ok(len @ 1..) => drop(inputs.send(Input::Data(id, buffer[..len].to_vec()))),
                    _ => break,
                },
                Some(bytes) = output.recv() => {
                    // A failed write shows in the next read.
                    drop(if bytes.is_empty() { stream.shutdown().await } else { stream.write_all(&bytes).await });
                    drop(stream.flush().await);
                }
            }
        }
    }
    drop(inputs.send(Input::Closed(id)));
}

async fn serve_caller(pipe: Pipe, inputs: UnboundedSender<Input>) {
    let (mut pipe, mut line) = (BufReader::new(pipe), String::new());
    if pipe.read_line(&mut line).await.is_err() || !line.ends_with('\n') {
        return;
    }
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
