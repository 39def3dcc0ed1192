//! The simulated network: ordered byte streams between hosts, with latency. The [`Link`]s between nodes can have
//! limited bandwidth.
//!
//! Hosts run one after another for a [`STEP`] each. Every packet takes longer than a step, so no host can run
//! past the arrival of a packet that another host has yet to send.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep_until;

use super::clock::Clock;
use super::link::Link;
use super::plan::Defect;
use super::random::Random;

/// How long each host runs before the next one does.
pub(crate) const STEP: Duration = Duration::from_millis(10);
/// The minimum latency: one step, plus a margin for late timers.
const MIN_LATENCY: Duration = Duration::from_millis(12);

/// The delay of a lost packet's first retransmission, as on Linux. Each further one takes twice as long.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// The maximum number of times that one packet is lost.
const MAX_LOSSES: u32 = 4;

/// The largest segment on a limited link, and the largest write that passes a [`Defect`] for large packets, in
/// bytes.
pub(crate) const LARGEST_PACKET: usize = 1400;

/// The id of the host that runs the clients. A node's host has the node's id.
pub(crate) const CLIENTS: u64 = 0;

/// The network between all hosts. Addresses have the form `nHOST:PORT`.
#[derive(Clone)]
pub(crate) struct Net(Arc<Mutex<NetState>>);

struct NetState {
    random: Random,
    /// The clocks of the hosts that are up.
    clocks: BTreeMap<u64, Clock>,
    listening: BTreeMap<String, mpsc::UnboundedSender<End>>,
    connections: BTreeMap<u64, Connection>,
    dialled: u64,
    /// Keyed by destination host, arrival time and sequence number.
    in_flight: BTreeMap<(u64, Duration, u64), Packet>,
    sent: u64,
    /// Blocked links as (from, to). Their packets are held back until the link heals.
    cut: BTreeSet<(u64, u64)>,
    held_back: BTreeMap<u64, Packet>,
    defects: BTreeMap<u64, Defect>,
    /// The extra latency of each slow link.
    slow: BTreeMap<(u64, u64), Duration>,
    /// The percentage of packets that each lossy link loses.
    loss: BTreeMap<(u64, u64), u64>,
    /// The maximum random delay added to each packet.
    jitter: Duration,
    /// One-way latency between nodes.
    latency: Duration,
    /// The capacity of each directed link between nodes, shared by its connections.
    bytes_per_second: Option<u64>,
    /// The unsent bytes at which a connection's writes block, while the capacity is limited.
    send_buffer: usize,
    /// The limited links as (from, to).
    links: BTreeMap<(u64, u64), Link>,
    /// Bytes that other nodes have sent to each node.
    bytes_sent_to: BTreeMap<u64, u64>,
}

/// One end of a connection: the connection's id and the index of the side.
#[derive(Clone, Copy, Debug)]
pub(super) struct End(u64, usize);

/// A connection. Side 0 opened it.
struct Connection {
    sides: [Side; 2],
    /// Whether a lost packet blocks everything that the dialling side sends.
    is_stalled: bool,
}

struct Side {
    host: u64,
    /// Whether a process has this side open.
    is_open: bool,
    received: VecDeque<u8>,
    state: State,
    reader: Option<Waker>,
    /// Waits for room in the send buffer.
    writer: Option<Waker>,
    /// The arrival time of the last packet sent to this side. Later packets must not overtake it.
    last_arrival: Duration,
}

/// The state that a side observes once it has read all received bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Dialling,
    Open,
    Ended,
    Reset,
}

/// A packet addressed to one side of a connection.
#[derive(Debug)]
pub(crate) struct Packet {
    pub(crate) connection: u64,
    pub(crate) side: usize,
    pub(crate) payload: Payload,
}

#[derive(Debug)]
pub(crate) enum Payload {
    Dial(String),
    Accepted,
    Bytes(Vec<u8>),
    End,
    Reset,
}

impl Payload {
    pub(crate) const fn len(&self) -> usize {
        if let Self::Bytes(bytes) = self { bytes.len() } else { 0 }
    }
}

impl Side {
    fn new(host: u64, is_open: bool, state: State) -> Self {
        let received = VecDeque::new();
        Self { host, is_open, received, state, reader: None, writer: None, last_arrival: Duration::ZERO }
    }

    fn set_state(&mut self, state: State) {
        if self.state != State::Reset {
            self.state = state;
        }
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

impl Net {
    pub(crate) fn new(random: Random, jitter: Duration, latency: Duration, send_buffer: usize) -> Self {
        Self(Arc::new(Mutex::new(NetState {
            random,
            clocks: BTreeMap::new(),
            listening: BTreeMap::new(),
            connections: BTreeMap::new(),
            dialled: 0,
            in_flight: BTreeMap::new(),
            sent: 0,
            cut: BTreeSet::new(),
            held_back: BTreeMap::new(),
            defects: BTreeMap::new(),
            slow: BTreeMap::new(),
            loss: BTreeMap::new(),
            jitter,
            latency,
            bytes_per_second: None,
            send_buffer,
            links: BTreeMap::new(),
            bytes_sent_to: BTreeMap::new(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, NetState> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Marks a host as up, and drops the packets that arrived while it was down.
    pub(crate) fn start(&self, host: u64, at: Duration, clock: Clock) {
        let mut net = self.lock();
        net.in_flight.retain(|&(to, arrives, _), _| to != host || arrives >= at);
        net.clocks.insert(host, clock);
    }

    pub(crate) fn set_clock(&self, host: u64, clock: Clock) {
        self.lock().clocks.insert(host, clock);
    }

    /// Breaks a host's networking for the rest of the run.
    pub(crate) fn add_defect(&self, host: u64, defect: Defect) {
        self.lock().defects.insert(host, defect);
    }

    /// Marks a host as down. If it still has power, its kernel resets its connections.
    pub(crate) fn stop(&self, host: u64, at: Duration, has_power: bool) {
        let mut net = self.lock();
        net.clocks.remove(&host);
        let prefix = format!("n{host}:");
        net.listening.retain(|address, _| !address.starts_with(&prefix));
        if !has_power {
            net.links.retain(|&(from, _), _| from != host);
        }
        let sides = net.connections.iter().flat_map(|(&connection, of)| {
            let is_mine = |&side: &usize| of.sides[side].host == host && of.sides[side].is_open;
            [0, 1].into_iter().filter(is_mine).map(move |side| (connection, side))
        });
        for (connection, side) in sides.collect::<Vec<_>>() {
            net.close_side(connection, side);
            if has_power {
                net.send(at, Packet { connection, side: 1 - side, payload: Payload::Reset });
            }
        }
    }

    /// Blocks the link from `from` to `to`. A limited link stalls, so that its send buffers fill.
    pub(crate) fn cut(&self, from: u64, to: u64) {
        self.lock().cut.insert((from, to));
    }

    /// Unblocks a link. The packets that were held back arrive at `at`.
    pub(crate) fn heal(&self, from: u64, to: u64, at: Duration) {
        let mut net = self.lock();
        net.cut.remove(&(from, to));
        for (number, packet) in std::mem::take(&mut net.held_back) {
            match net.link(&packet) {
                Some(link) if link == (from, to) => drop(net.in_flight.insert((to, at, number), packet)),
                _ => drop(net.held_back.insert(number, packet)),
            }
        }
    }

    /// Sets the extra latency of a link.
    pub(crate) fn slow_down(&self, from: u64, to: u64, by: Duration) {
        self.lock().slow.insert((from, to), by);
    }

    /// Sets or ends the packet loss of a link.
    pub(crate) fn set_loss(&self, from: u64, to: u64, percent: Option<u64>) {
        let loss = &mut self.lock().loss;
        match percent {
            Some(percent) => loss.insert((from, to), percent),
            None => loss.remove(&(from, to)),
        };
    }

    /// Sets or lifts the bandwidth limit between nodes.
    pub(crate) fn throttle(&self, now: Duration, bytes_per_second: Option<u64>) {
        let mut net = self.lock();
        net.bytes_per_second = bytes_per_second;
        if bytes_per_second.is_none() {
            let links = std::mem::take(&mut net.links);
            links.into_values().flat_map(Link::into_packets).for_each(|packet| net.depart(now, packet));
        }
    }

    /// Runs the limited links until `until`. Must be called once all hosts have run until then.
    pub(crate) fn transmit(&self, until: Duration) {
        let mut net = self.lock();
        let Some(rate) = net.bytes_per_second else { return };
        let mut links = std::mem::take(&mut net.links);
        for (hosts, link) in &mut links {
            if net.cut.contains(hosts) {
                link.stall(until);
            }
            while let Some((at, segment)) = link.transmit(rate, until) {
                net.depart(at, segment);
            }
        }
        net.links = links;
    }

    pub(crate) fn bytes_sent_to(&self) -> BTreeMap<u64, u64> {
        self.lock().bytes_sent_to.clone()
    }

    /// Waits for room in a connection's send buffer, and returns how many bytes fit.
    pub(super) fn poll_room(&self, cx: &Context<'_>, End(connection, side): End) -> Poll<usize> {
        let net = &mut *self.lock();
        let Some(Connection { sides, .. }) = net.connections.get_mut(&connection) else {
            return Poll::Ready(usize::MAX);
        };
        let hosts = (sides[side].host, sides[1 - side].host);
        let Some(link) = net.links.get(&hosts) else { return Poll::Ready(usize::MAX) };
        match net.send_buffer.saturating_sub(link.unsent(connection)) {
            0 => {
                sides[side].writer = Some(cx.waker().clone());
                Poll::Pending
            }
            room => Poll::Ready(room),
        }
    }

    /// Runs a host until `until`, delivering each packet at its arrival time. Must be called inside the
    /// host's runtime.
    pub(crate) async fn run(&self, host: u64, clock: Clock, until: Duration) {
        loop {
            let next = self.lock().next_for(host, until);
            let Some((at, packet)) = next else { break };
            sleep_until(clock.reading_at(at)).await;
            self.deliver(clock.time(), packet);
        }
        sleep_until(clock.reading_at(until)).await;
    }

    /// Answers the packets for a host whose process is down with resets.
    pub(crate) fn refuse(&self, host: u64, until: Duration) {
        loop {
            let next = self.lock().next_for(host, until);
            let Some((at, packet)) = next else { break };
            self.deliver(at, packet);
        }
    }

    fn deliver(&self, now: Duration, Packet { connection, side, payload }: Packet) {
        let net = &mut *self.lock();
        let Some(Connection { sides, .. }) = net.connections.get_mut(&connection) else { return };
        let back = (sides[side].host, sides[1 - side].host);
        let to = &mut sides[side];
        match payload {
            Payload::Dial(address) => {
                let listener = net.listening.get(&address).cloned();
                let answer = if listener.is_some() { Payload::Accepted } else { Payload::Reset };
                to.is_open = listener.is_some();
                net.send(now, Packet { connection, side: 1 - side, payload: answer });
                // Sending fails only if the listener's process is exiting.
                listener.and_then(|listener| listener.send(End(connection, side)).ok());
            }
            Payload::Reset => {
                to.set_state(State::Reset);
                if let Some(link) = net.links.get_mut(&back) {
                    link.discard(connection);
                }
            }
            _ if !to.is_open => net.send(now, Packet { connection, side: 1 - side, payload: Payload::Reset }),
            Payload::Accepted => to.set_state(State::Open),
            Payload::Bytes(bytes) => {
                to.received.extend(bytes);
                to.reader.take().into_iter().for_each(Waker::wake);
            }
            Payload::End => to.set_state(State::Ended),
        }
    }

    /// Starts to open a connection from `host`. [`poll_connected`](Self::poll_connected) reports the result.
    pub(super) fn dial(&self, host: u64, address: &str) -> io::Result<End> {
        let to = address.strip_prefix('n').and_then(|rest| rest.split(':').next()?.parse().ok());
        let to = to.ok_or(ErrorKind::InvalidInput)?;
        let mut net = self.lock();
        if net.defects.get(&host) == Some(&Defect::NoNameResolution) {
            return Err(io::Error::other("failed to look up the address"));
        }
        net.dialled += 1;
        let connection = net.dialled;
        let sides = [Side::new(host, true, State::Dialling), Side::new(to, false, State::Open)];
        net.connections.insert(connection, Connection { sides, is_stalled: false });
        let now = net.time(host);
        net.send(now, Packet { connection, side: 1, payload: Payload::Dial(address.to_owned()) });
        Ok(End(connection, 0))
    }

    pub(super) fn poll_connected(
        &self,
        cx: &Context<'_>,
        End(connection, side): End,
    ) -> Poll<io::Result<()>> {
        let mut net = self.lock();
        let Some(local) = net.connections.get_mut(&connection).map(|connection| &mut connection.sides[side])
        else {
            return Poll::Ready(Err(ErrorKind::NotConnected.into()));
        };
        match local.state {
            State::Dialling => {
                local.reader = Some(cx.waker().clone());
                Poll::Pending
            }
            State::Reset => Poll::Ready(Err(ErrorKind::ConnectionRefused.into())),
            State::Open | State::Ended => Poll::Ready(Ok(())),
        }
    }

    /// Binds an address and returns its incoming connections.
    pub(super) fn listen(&self, address: &str) -> mpsc::UnboundedReceiver<End> {
        let (listener, incoming) = mpsc::unbounded_channel();
        self.lock().listening.insert(address.to_owned(), listener);
        incoming
    }

    pub(super) fn poll_read(
        &self,
        cx: &Context<'_>,
        End(connection, side): End,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut net = self.lock();
        let Some(local) = net.connections.get_mut(&connection).map(|connection| &mut connection.sides[side])
        else {
            return Poll::Ready(Err(ErrorKind::NotConnected.into()));
        };
        if !local.received.is_empty() {
            let len = buffer.len().min(local.received.len());
            buffer.iter_mut().zip(local.received.drain(..len)).for_each(|(to, byte)| *to = byte);
            return Poll::Ready(Ok(len));
        }
        match local.state {
            State::Ended => Poll::Ready(Ok(0)),
            State::Reset => Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            State::Dialling | State::Open => {
                local.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Sends bytes, or the end of the stream.
    pub(super) fn write(&self, End(connection, side): End, bytes: Option<&[u8]>) -> io::Result<()> {
        let mut net = self.lock();
        let Some(local) = net
            .connections
            .get(&connection)
            .map(|connection| &connection.sides[side])
            .filter(|side| side.is_open)
        else {
            return Err(ErrorKind::NotConnected.into());
        };
        if local.state == State::Reset {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let (host, payload) =
            (local.host, bytes.map_or(Payload::End, |bytes| Payload::Bytes(bytes.to_vec())));
        let now = net.time(host);
        let is_large = side == 0 && bytes.is_some_and(|bytes| bytes.len() > LARGEST_PACKET);
        match net.defects.get(&host).filter(|_| is_large) {
            Some(Defect::DropsLargePackets) => {
                net.connections.entry(connection).and_modify(|connection| connection.is_stalled = true);
            }
            Some(Defect::ResetsOnLargePackets) => {
                [0, 1]
                    .into_iter()
                    .for_each(|side| net.send(now, Packet { connection, side, payload: Payload::Reset }));
            }
            _ => net.send(now, Packet { connection, side: 1 - side, payload }),
        }
        Ok(())
    }

    /// Closes one end of a connection.
    pub(super) fn close(&self, End(connection, side): End) {
        let mut net = self.lock();
        let Some(local) = net
            .connections
            .get(&connection)
            .map(|connection| &connection.sides[side])
            .filter(|side| side.is_open)
        else {
            return;
        };
        // As in TCP, closing with unread data resets the connection.
        let payload = if local.received.is_empty() { Payload::End } else { Payload::Reset };
        let now = net.time(local.host);
        net.close_side(connection, side);
        net.send(now, Packet { connection, side: 1 - side, payload });
    }
}

impl NetState {
    /// Must be called inside the host's runtime.
    fn time(&self, host: u64) -> Duration {
        self.clocks.get(&host).map_or(Duration::ZERO, Clock::time)
    }

    /// Returns a packet's source and destination hosts.
    fn link(&self, packet: &Packet) -> Option<(u64, u64)> {
        let sides = &self.connections.get(&packet.connection)?.sides;
        Some((sides[1 - packet.side].host, sides[packet.side].host))
    }

    fn send(&mut self, now: Duration, packet: Packet) {
        match self.link(&packet) {
            Some(hosts) if self.bytes_per_second.is_some() && is_between_nodes(hosts) => {
                self.links.entry(hosts).or_default().push(now, packet);
            }
            _ => self.depart(now, packet),
        }
    }

    /// Schedules the arrival of a packet that leaves its host at `at`.
    fn depart(&mut self, at: Duration, packet: Packet) {
        let Some(link) = self.link(&packet) else { return };
        let jitter = Duration::from_micros(self.random.below(self.jitter.as_micros() as u64 + 1));
        let mut latency = MIN_LATENCY;
        if is_between_nodes(link) {
            latency = latency.max(self.latency);
            *self.bytes_sent_to.entry(link.1).or_default() += packet.payload.len() as u64;
        }
        let delay = latency + jitter + self.slow.get(&link).copied().unwrap_or_default();
        let Some(connection) = self.connections.get_mut(&packet.connection) else { return };
        connection.sides[1 - packet.side].writer.take().into_iter().for_each(Waker::wake);
        if connection.is_stalled && packet.side == 1 {
            return;
        }
        let to = &mut connection.sides[packet.side];
        let mut arrival = at + delay;
        // A packet that follows a lost one travels with its retransmission.
        if let Some(&percent) = self.loss.get(&link)
            && to.last_arrival <= arrival + self.jitter
        {
            let losses = (0..MAX_LOSSES).take_while(|_| self.random.chance(percent));
            arrival += losses.map(|earlier| RETRANSMISSION_TIMEOUT * (1 << earlier)).sum::<Duration>();
        }
        to.last_arrival = to.last_arrival.max(arrival);
        self.sent += 1;
        self.in_flight.insert((link.1, to.last_arrival, self.sent), packet);
    }

    fn next_for(&mut self, host: u64, until: Duration) -> Option<(Duration, Packet)> {
        loop {
            let (&key, _) =
                self.in_flight.range((host, Duration::ZERO, 0)..=(host, until, u64::MAX)).next()?;
            let packet = self.in_flight.remove(&key)?;
            match self.link(&packet) {
                Some(link) if self.cut.contains(&link) => drop(self.held_back.insert(key.2, packet)),
                Some(_) => return Some((key.1, packet)),
                None => {}
            }
        }
    }

    /// Marks one side of a connection as closed.
    fn close_side(&mut self, connection: u64, side: usize) {
        if let Some(of) = self.connections.get_mut(&connection) {
            of.sides[side].is_open = false;
        }
    }
}

const fn is_between_nodes((from, to): (u64, u64)) -> bool {
    from != CLIENTS && to != CLIENTS
}
