//! The client's paths. The broker is called as `ticketing-host` calls it, and the server's work is not counted.

use std::hint::black_box;
use std::time::Duration;

use ticketing_proto::client::{AcquireOptions, Broker, BrokerConfig, Event, Released};
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::{Connection, Hub, ServerConfig};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::{NONCE_LEN, Secret};

use crate::meter::Meter;

/// The number of operations per path.
const ROUNDS: usize = 256;
const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::ZERO).wait(Duration::from_secs(20));

pub(crate) fn walk(meter: &mut Meter) {
    operations("client: a key acquired and released, one of 64", false, 64, meter);
    operations("extended client: a key acquired and released, alone", true, 1, meter);
    operations("extended client: a key acquired and released, one of 64", true, 64, meter);
}

/// Acquires and releases keys in batches of `depth`.
fn operations(name: &str, is_extended: bool, depth: usize, meter: &mut Meter) {
    let mut rig = Rig::new(is_extended, meter);
    let keys: Vec<_> = (0..depth).map(|number| format!("{number:016x}")).collect();
    let mut acquires = Vec::with_capacity(depth);
    let mut releases = Vec::with_capacity(depth);
    for is_counted in [false, true] {
        rig.is_counted = is_counted;
        for _ in 0..ROUNDS / depth {
            for key in &keys {
                rig.call(meter, |broker, now| {
                    acquires.push(broker.acquire(now, key, OPTIONS).expect("valid"));
                });
            }
            rig.exchange(meter);
            for id in acquires.drain(..) {
                rig.call(meter, |broker, now| {
                    let grant = broker.claim_issued(now, id).expect("answered").expect("granted").grant;
                    releases.push(broker.release(now, &grant.key, grant.token));
                });
            }
            rig.exchange(meter);
            for id in releases.drain(..) {
                rig.call(meter, |broker, _| {
                    assert_eq!(broker.claim_release(id), Some(Ok(Released::Released)));
                });
            }
        }
    }
    meter.end(name, ROUNDS);
}

/// A broker that is connected to a server in memory.
struct Rig {
    broker: Broker,
    hub: Hub,
    connections: Vec<(ConnectionId, Connection)>,
    now: Instant,
    is_counted: bool,
}

impl Rig {
    fn new(is_extended: bool, meter: &mut Meter) -> Self {
        let now = Instant::ORIGIN;
        let token = |value| Token::new(value).expect("not 0");
        let tokens = TokenRange { next: token(1), last: token(u64::MAX) };
        let mut hub =
            Hub::new(now, ServerConfig::new(Secret::default(), tokens, [1, 2])).expect("no limit is 0");
        hub.offer_extension(is_extended);
        let config = BrokerConfig::new(["server:1"], 0);
        let mut broker = Broker::with_extension(now, config, [3; 32]).expect("a valid configuration");
        broker.excuse_pauses();
        let mut connections = Vec::new();
        while let Some(Event::Connect { connection, .. }) = broker.poll_event() {
            broker.handle_connected(now, connection);
            connections.push((connection, hub.accept(now, [7; NONCE_LEN]).expect("below the limit")));
        }
        let mut rig = Self { broker, hub, connections, now, is_counted: false };
        // The challenge, and then the response.
        rig.exchange(meter);
        rig.exchange(meter);
        assert!(rig.broker.is_ready() && rig.broker.is_extended() == is_extended);
        rig
    }

    /// Calls the broker a microsecond later than before, and drains its events.
    fn call(&mut self, meter: &mut Meter, mut call: impl FnMut(&mut Broker, Instant)) {
        self.now = self.now + Duration::from_micros(1);
        meter.count_if(self.is_counted, || {
            call(&mut self.broker, self.now);
            while let Some(event) = self.broker.poll_event() {
                black_box(event);
            }
        });
    }

    /// Makes one round trip on each connection.
    fn exchange(&mut self, meter: &mut Meter) {
        for at in 0..self.connections.len() {
            let id = self.connections[at].0;
            let mut requests = Vec::with_capacity(1 << 13);
            self.call(meter, |broker, now| {
                if broker.poll_transmit(now, id, &mut requests) {
                    broker.handle_transmitted(now, id, requests.len());
                }
                black_box(broker.poll_timeout());
            });
            let replies = self.serve(at, &requests);
            if !replies.is_empty() {
                self.call(meter, |broker, now| broker.handle_data(now, id, &replies));
            }
        }
    }

    fn serve(&mut self, at: usize, requests: &[u8]) -> Vec<u8> {
        let (_, connection) = &mut self.connections[at];
        self.hub.receive(self.now, connection, requests);
        let mut replies = Vec::new();
        let mut written = 0;
        while connection.poll_transmit(&mut replies) {
            connection.handle_transmitted(self.now, replies.len() - written);
            written = replies.len();
        }
        self.hub.update(self.now, connection);
        replies
    }
}
