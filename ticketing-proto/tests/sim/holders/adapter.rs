//! What an adapter's three threads do: the driver, the timer of the holds, and the standby.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use ticketing_proto::client::internal::{HoldEvent, HoldTracker, HoldWarning, Standby};
use ticketing_proto::client::{Broker, BrokerConfig, Event};
use ticketing_proto::server::Server;
use ticketing_proto::time::Instant;

use super::network::Sockets;
use super::plan::{Fault, Pace, Plan};

/// The longest time between two turns of the standby's thread while it has a request.
const STANDBY_TICK: Duration = Duration::from_millis(100);

pub(super) struct Adapter {
    pub(super) broker: Broker,
    pub(super) holds: HoldTracker,
    sockets: Sockets,
    /// The events that wait for the driver.
    events: Vec<Event>,
    last_turn: Instant,
    is_probed: bool,
    pub(super) is_driver_stopped: bool,
    standby: Option<StandbyThread>,
    /// The number of times that the standby has started.
    pub(super) standbys: u8,
    pub(super) warnings: Vec<HoldWarning>,
    /// The keys in the warning of the driver's stop, until the oracle takes them.
    pub(super) held_keys: Option<BTreeSet<Box<str>>>,
    /// The start of the latest outage that has made a connection hang.
    last_hang: Option<Instant>,
}

struct StandbyThread {
    requests: Standby,
    broker: Broker,
    sockets: Sockets,
    is_called: bool,
    last_turn: Instant,
}

fn new_broker(now: Instant, number: u8, plan: &Plan) -> Broker {
    let jitter_seed = plan.close_at.since_origin().as_millis() as u64 + u64::from(number);
    Broker::with_extension(now, BrokerConfig::new(["a:1"], jitter_seed), [number; 32])
        .expect("a valid configuration")
}

impl Adapter {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut broker = new_broker(Instant::ORIGIN, 0, plan);
        broker.excuse_pauses();
        let mut holds = HoldTracker::default();
        if plan.has_standby {
            holds.enable_standby();
        }
        Self {
            broker,
            holds,
            sockets: Sockets::default(),
            events: Vec::new(),
            last_turn: Instant::ORIGIN,
            is_probed: false,
            is_driver_stopped: false,
            standby: None,
            standbys: 0,
            warnings: Vec::new(),
            held_keys: None,
            last_hang: None,
        }
    }

    /// Returns whether a thread or a socket is left.
    pub(super) fn is_running(&self) -> bool {
        !self.is_driver_stopped
            || !self.sockets.is_empty()
            || self.standby.is_some()
            || self.holds.poll_timeout().is_some()
    }

    /// Returns the sockets of the standby, unless it is absent or waits for a turn.
    pub(super) fn standby_sockets(&self) -> Option<&Sockets> {
        self.standby.as_ref().filter(|standby| !standby.is_called).map(|standby| &standby.sockets)
    }

    pub(super) fn tick(&mut self, now: Instant, plan: &Plan, server: &mut Server) {
        self.sockets.carry(now, server, plan.outage(now));
        if now >= plan.close_at && !self.holds.is_closed() {
            self.broker.close(now);
            self.holds.close(now);
            if plan.is_shutdown {
                self.stop_driver(now, server);
            }
        }
        if self.holds.poll_timeout().is_some_and(|at| at <= now) {
            self.warnings.extend(self.holds.handle_timeout(now));
        }
        self.handle_events(now, plan);
        let is_turn = match plan.pace(now) {
            Pace::Prompt => true,
            Pace::Crawling(period) => self.last_turn + period <= now,
            Pace::Blocked => false,
        };
        if is_turn && !self.is_driver_stopped {
            self.drive(now, plan, server);
        }
        self.run_standby(now, plan, server);
    }

    /// Handles the events that follow each access to the broker or the holds.
    pub(super) fn handle_events(&mut self, now: Instant, plan: &Plan) {
        if self.is_driver_stopped {
            self.broker.handle_timeout(now);
        }
        while let Some(event) = self.broker.poll_event() {
            self.holds.handle_event(now, event, &mut self.broker);
            if !self.is_driver_stopped {
                self.events.push(event);
            }
        }
        while let Some(event) = self.holds.poll_event() {
            match event {
                HoldEvent::Probe => self.is_probed = true,
                HoldEvent::Standby => self.call_standby(now, plan),
                HoldEvent::Changed(_) | HoldEvent::Released => {}
            }
        }
    }

    fn drive(&mut self, now: Instant, plan: &Plan, server: &mut Server) {
        self.last_turn = now;
        if mem::take(&mut self.is_probed) {
            self.holds.handle_probe_answer(now);
        }
        // The driver yields between its reads and its writes, so a round trip takes it two turns.
        self.sockets.write(now, &mut self.broker);
        self.sockets.read(now, &mut self.broker);
        self.broker.handle_timeout(now);
        self.handle_events(now, plan);
        for event in mem::take(&mut self.events) {
            self.sockets.handle_event(now, event, server);
            if event == Event::Closed {
                self.stop_driver(now, server);
            }
        }
    }

    fn stop_driver(&mut self, now: Instant, server: &mut Server) {
        self.is_driver_stopped = true;
        self.sockets.close(now, server);
        self.held_keys = Some(self.holds.handle_driver_stop(now));
    }

    fn call_standby(&mut self, now: Instant, plan: &Plan) {
        let standby = self.standby.get_or_insert_with(|| {
            self.standbys += 1;
            StandbyThread {
                requests: Standby::default(),
                broker: new_broker(now, self.standbys, plan),
                sockets: Sockets::default(),
                is_called: false,
                last_turn: now,
            }
        });
        standby.is_called = true;
    }

    fn run_standby(&mut self, now: Instant, plan: &Plan, server: &mut Server) {
        let Some(StandbyThread { requests, broker: own, sockets, is_called, last_turn }) = &mut self.standby
        else {
            return;
        };
        let outage = plan.outage(now);
        let hang = outage.filter(|outage| outage.fault == Fault::Hang).map(|outage| outage.span.start);
        if hang > self.last_hang && sockets.hang() {
            self.last_hang = hang;
        }
        sockets.carry(now, server, outage);
        if !*is_called && now < *last_turn + STANDBY_TICK {
            return;
        }
        *last_turn = now;
        requests.collect(now, own, &mut self.broker, &mut self.holds);
        if mem::take(is_called) {
            requests.begin(now, own, &self.broker, &mut self.holds);
        }
        sockets.read(now, own);
        own.handle_timeout(now);
        while let Some(event) = own.poll_event() {
            sockets.handle_event(now, event, server);
        }
        sockets.write(now, own);
        requests.collect(now, own, &mut self.broker, &mut self.holds);
        if requests.is_idle() && !self.holds.wants_standby(now) {
            sockets.close(now, server);
            self.standby = None;
        }
        self.handle_events(now, plan);
    }
}
