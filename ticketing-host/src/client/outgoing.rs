//! Moves the broker's output to a driver's connections.

use std::io;
use std::mem;
use std::ops::Range;

use ticketing_proto::client::{Broker, Event};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::time::Instant;

use super::shared::Shared;
use crate::clock::{self, LONGEST_SLEEP};

/// The batch of output that one connection is writing. The driver repeats this cycle:
/// `take_offer`, [`offered`](Self::offered), a write, [`wrote`](Self::wrote), `report`.
#[derive(Debug)]
pub struct Outgoing {
    can_write: bool,
    /// The range of the driver's output buffer that the latest poll filled.
    offered: Range<usize>,
    /// The result of the write, until it is reported to the broker.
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
    /// Returns whether the transport is writable.
    #[must_use]
    pub(crate) const fn can_write(&self) -> bool {
        self.can_write
    }

    /// Records whether the transport is writable.
    pub const fn set_can_write(&mut self, can_write: bool) {
        self.can_write = can_write;
    }

    /// Appends the next batch to `output`, and returns whether there is one. Appends nothing while the
    /// transport is full.
    pub(crate) fn take_offer(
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

    /// Takes this connection's part of `output`. A second call returns `None`.
    pub fn offered<'a>(&mut self, output: &'a [u8]) -> Option<&'a [u8]> {
        Some(&output[mem::take(&mut self.offered)]).filter(|offered| !offered.is_empty())
    }

    /// Records the result of the write.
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

    /// Reports the result of the write to the broker. A failed write counts as zero bytes.
    pub(crate) fn report(&mut self, broker: &mut Broker, now: Instant, id: ConnectionId) {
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

/// The maximum number of reads from one connection before the driver serves the others and its timers.
pub const READS_PER_TURN: usize = 16;
/// The maximum number of writes to one connection per turn. Each write carries up to 64 requests.
pub const WRITES_PER_TURN: usize = 16;

/// A driver's established connections.
pub trait Connections {
    /// Calls `visit` for each connection.
    fn visit(&mut self, visit: impl FnMut(ConnectionId, &mut Outgoing));
}

impl Shared {
    /// For the driver: returns the current time if a timer has expired. Call this at the start of each turn.
    ///
    /// The driver must then read every connection, readable or not, before it passes that time to the first
    /// [`exchange`](Self::exchange). Otherwise a pause of this process could time out a healthy server.
    #[must_use]
    pub fn due(&self) -> Option<Instant> {
        let next = self.next_timeout()?;
        Some(clock::now()).filter(|&now| next <= now)
    }

    /// For the driver: runs one round of a turn. Reports the previous writes, fires the timers that were
    /// [due](Self::due) at the start of the turn, and appends new output to `output`.
    ///
    /// Round [`WRITES_PER_TURN`] produces no output. Returns whether there is output, and the next wake-up
    /// time.
    pub fn exchange(
        &self,
        events: &mut Vec<Event>,
        connections: &mut impl Connections,
        due: Option<Instant>,
        round: usize,
        output: &mut Vec<u8>,
    ) -> (bool, Option<Instant>) {
        if due.is_some() {
            self.expiry.fire();
        }
        let next_notice = self.expiry.next_deadline();
        self.drive(events, |broker, now| {
            connections.visit(|id, outgoing| outgoing.report(broker, now, id));
            if let Some(due) = due {
                broker.handle_timeout(due);
            }
            let mut has_offer = false;
            if round < WRITES_PER_TURN {
                connections.visit(|id, outgoing| has_offer |= outgoing.take_offer(broker, now, id, output));
            }
            let next = broker.poll_timeout().into_iter().chain(next_notice).min();
            (has_offer, next.map(|at| at.min(now + LONGEST_SLEEP)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;
    use std::time::Duration;

    use ticketing_proto::client::{AcquireOptions, BrokerConfig};
    use ticketing_proto::id::Token;

    use super::*;

    struct NoConnections;

    impl Connections for NoConnections {
        fn visit(&mut self, _: impl FnMut(ConnectionId, &mut Outgoing)) {}
    }

    /// The timer thread cannot start at a limit on threads.
    #[test]
    fn driver_fires_the_deadlines_of_watchers() {
        let shared =
            crate::client::internal::start(BrokerConfig::new(["a:1"], 0)).expect("valid configuration");
        let options = AcquireOptions::new(Duration::ZERO);
        let acquire = shared.call(|broker, now| broker.acquire(now, "k", options)).expect("valid options");
        let watcher = (Some((Token::new(7).expect("not 0"), acquire.owner())), 1);
        let deadline = clock::now();
        shared.expiry.update(|leases, _| leases.watchers.insert(watcher, deadline, Waker::noop().clone()));
        let round = |due| shared.exchange(&mut Vec::new(), &mut NoConnections, due, 0, &mut Vec::new()).1;
        assert_eq!(round(None), Some(deadline));
        round(shared.due());
        assert_eq!(shared.expiry.next_deadline(), None);
    }

    /// CD-5, CA-4: a runtime's timer may not advance while the host is suspended.
    #[test]
    fn driver_with_a_deadline_wakes_every_second() {
        let shared =
            crate::client::internal::start(BrokerConfig::new(["a:1"], 0)).expect("valid configuration");
        let deadline = shared.next_timeout().expect("the connect timeout is set");
        let (_, wakes) = shared.exchange(&mut Vec::new(), &mut NoConnections, None, 0, &mut Vec::new());
        let wakes = wakes.expect("a timer is set");
        assert!(wakes <= clock::now() + LONGEST_SLEEP && wakes < deadline);
    }
}
