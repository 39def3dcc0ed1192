//! What goes out over one connection.

use std::io;
use std::mem;
use std::ops::Range;

use ticketing_proto::client::{Broker, Event};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::time::Instant;

use super::shared::Shared;
use crate::clock::{self, LONGEST_SLEEP};

/// The one batch of a connection that is between the broker and the transport. Its driver goes round:
/// [`take_offer`](Self::take_offer), [`offered`](Self::offered), a write, [`wrote`](Self::wrote),
/// [`report`](Self::report).
#[derive(Debug)]
pub struct Outgoing {
    can_write: bool,
    /// What the latest poll gave: a part of the driver's output.
    offered: Range<usize>,
    /// How the write went, until it is reported to the broker.
    written: Option<Written>,
}

#[derive(Clone, Copy, Debug)]
enum Written {
    Accepted(usize),
    Failed,
}

impl Default for Outgoing {
    fn default() -> Self {
        Self { can_write: true, offered: 0..0, written: None }
    }
}

impl Outgoing {
    /// Whether the transport may take bytes.
    #[must_use]
    pub const fn can_write(&self) -> bool {
        self.can_write
    }

    /// Whether it may.
    pub const fn set_can_write(&mut self, can_write: bool) {
        self.can_write = can_write;
    }

    /// Appends what is to be written next to `output`; whether there is anything. Nothing while the transport is
    /// full.
    pub fn take_offer(
        &mut self,
        broker: &mut Broker,
        now: Instant,
        id: ConnectionId,
        output: &mut Vec<u8>,
    ) -> bool {
        let start = output.len();
        let has_offer = self.can_write && broker.poll_transmit(now, id, output);
        self.offered = start..output.len();
        has_offer
    }

    /// What is to be written of `output`, once.
    pub fn offered<'a>(&mut self, output: &'a [u8]) -> Option<&'a [u8]> {
        Some(&output[mem::take(&mut self.offered)]).filter(|offered| !offered.is_empty())
    }

    /// How the write went.
    pub fn wrote(&mut self, result: io::Result<usize>) {
        self.written = Some(match result {
            Ok(len) => Written::Accepted(len),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.can_write = false;
                Written::Accepted(0)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Written::Accepted(0),
            Err(_) => Written::Failed,
        });
    }

    /// Reports to the broker how the write went. One that failed took nothing.
    pub fn report(&mut self, broker: &mut Broker, now: Instant, id: ConnectionId) {
        match self.written.take() {
            None => {}
            Some(Written::Accepted(len)) => broker.handle_transmitted(now, id, len),
            Some(Written::Failed) => {
                broker.handle_transmitted(now, id, 0);
                broker.handle_write_failed(now, id);
            }
        }
    }
}

/// Reads of one connection, each followed by the others' turns and the timers.
pub const READS_PER_TURN: usize = 16;
/// Writes of one connection, likewise. One carries 64 requests at most.
pub const WRITES_PER_TURN: usize = 16;

/// The connections of a driver that are made.
pub trait Connections {
    /// Visits each.
    fn visit(&mut self, visit: impl FnMut(ConnectionId, &mut Outgoing));
}

impl Shared {
    /// For the driver, at the beginning of a turn: the time, if something is due. Then what has come over each
    /// connection is to be read, whether or not it was reported as readable, before the first
    /// [`exchange`](Self::exchange) is given that time: so a server is not blamed for a pause of this process.
    #[must_use]
    pub fn due(&self) -> Option<Instant> {
        let next = self.next_timeout()?;
        Some(clock::now()).filter(|&now| next <= now)
    }

    /// For the driver, in each round of a turn: reports to the broker what the transports took, has it do what was
    /// [due](Self::due) when the turn began, and appends to `output` what it offers. Nothing is offered any more in round
    /// [`WRITES_PER_TURN`]. Gives whether there is an offer, and until when the driver may sleep.
    pub fn exchange(
        &self,
        events: &mut Vec<Event>,
        connections: &mut impl Connections,
        due: Option<Instant>,
        round: usize,
        output: &mut Vec<u8>,
    ) -> (bool, Option<Instant>) {
        self.drive(events, |broker, now| {
            connections.visit(|id, outgoing| outgoing.report(broker, now, id));
            if let Some(due) = due {
                broker.handle_timeout(due);
            }
            let mut has_offer = false;
            if round < WRITES_PER_TURN {
                connections.visit(|id, outgoing| has_offer |= outgoing.take_offer(broker, now, id, output));
            }
            (has_offer, broker.poll_timeout().map(|at| at.min(now + LONGEST_SLEEP)))
        })
    }
}

#[cfg(test)]
mod tests {
    use ticketing_proto::client::BrokerConfig;

    use super::*;

    struct NoConnections;

    impl Connections for NoConnections {
        fn visit(&mut self, _: impl FnMut(ConnectionId, &mut Outgoing)) {}
    }

    /// CD-5, CA-4: a timer may stand still while the host sleeps.
    #[test]
    fn driver_with_a_deadline_wakes_every_second() {
        let shared = crate::client::start(BrokerConfig::new(["a:1"], 0)).expect("valid configuration");
        let deadline = shared.next_timeout().expect("the connect timeout is set");
        let (_, wakes) = shared.exchange(&mut Vec::new(), &mut NoConnections, None, 0, &mut Vec::new());
        let wakes = wakes.expect("a timer is set");
        assert!(wakes <= clock::now() + LONGEST_SLEEP && wakes < deadline);
    }
}
