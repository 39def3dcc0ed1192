//! Carries one broker's connections to the server.

use std::mem;

use ticketing_proto::client::{Broker, Event};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::server::Server;
use ticketing_proto::time::Instant;

use super::plan::{Fault, Outage};

struct Connection {
    near: ConnectionId,
    state: State,
    requests: Vec<u8>,
    replies: Vec<u8>,
    is_hung: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Connecting,
    /// The server has accepted the connection, but the broker has not been told.
    Accepted(ConnectionId),
    Open(ConnectionId),
    /// The broker has yet to be told.
    Reset,
}

/// The sockets of one broker. The network moves their bytes at each tick, whether or not the broker's driver runs.
#[derive(Default)]
pub(super) struct Sockets {
    connections: Vec<Connection>,
}

impl Sockets {
    pub(super) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn has_hung(&self) -> bool {
        self.connections.iter().any(|connection| connection.is_hung)
    }

    /// Makes the oldest connection hang. Returns whether there is one.
    pub(super) fn hang(&mut self) -> bool {
        let Some(oldest) = self.connections.first_mut() else { return false };
        oldest.is_hung = true;
        true
    }

    /// Moves the bytes between the sockets and the server.
    pub(super) fn carry(&mut self, now: Instant, server: &mut Server, outage: Option<&Outage>) {
        for connection in self.connections.iter_mut().filter(|connection| !connection.is_hung) {
            match (connection.state, outage.map(|outage| outage.fault)) {
                (State::Reset, _) | (_, Some(Fault::Silence)) => {}
                (_, Some(Fault::Reset)) => connection.reset(now, server),
                (State::Connecting, _) => {
                    connection.state =
                        State::Accepted(server.accept(now, [0; 32]).expect("there is no limit"));
                }
                (State::Accepted(far) | State::Open(far), _) => {
                    server.handle_data(now, far, &mem::take(&mut connection.requests));
                    let before = connection.replies.len();
                    _ = server.poll_transmit(far, &mut connection.replies);
                    server.handle_transmitted(now, far, connection.replies.len() - before);
                }
            }
        }
    }

    /// Passes the input that has arrived to `broker`.
    pub(super) fn read(&mut self, now: Instant, broker: &mut Broker) {
        for connection in &mut self.connections {
            match connection.state {
                State::Connecting => {}
                State::Accepted(far) => {
                    connection.state = State::Open(far);
                    broker.handle_connected(now, connection.near);
                }
                State::Open(_) if connection.replies.is_empty() => {}
                State::Open(_) => {
                    broker.handle_data(now, connection.near, &mem::take(&mut connection.replies));
                }
                State::Reset => broker.handle_disconnected(now, connection.near),
            }
        }
    }

    pub(super) fn write(&mut self, now: Instant, broker: &mut Broker) {
        for Connection { near, state, requests, .. } in &mut self.connections {
            let before = requests.len();
            if matches!(state, State::Open(_)) && broker.poll_transmit(now, *near, requests) {
                broker.handle_transmitted(now, *near, requests.len() - before);
            }
        }
    }

    /// Opens or closes a socket, if `event` asks for that.
    pub(super) fn handle_event(&mut self, now: Instant, event: Event, server: &mut Server) {
        match event {
            Event::Connect { connection: near, .. } => {
                let state = State::Connecting;
                self.connections.push(Connection {
                    near,
                    state,
                    requests: Vec::new(),
                    replies: Vec::new(),
                    is_hung: false,
                });
            }
            Event::Disconnect { connection: near, .. } => {
                for mut connection in self.connections.extract_if(.., |connection| connection.near == near) {
                    connection.reset(now, server);
                }
            }
            _ => {}
        }
    }

    pub(super) fn close(&mut self, now: Instant, server: &mut Server) {
        for mut connection in self.connections.drain(..) {
            connection.reset(now, server);
        }
    }
}

impl Connection {
    fn reset(&mut self, now: Instant, server: &mut Server) {
        if let State::Accepted(far) | State::Open(far) = mem::replace(&mut self.state, State::Reset) {
            server.handle_disconnected(now, far);
        }
    }
}
