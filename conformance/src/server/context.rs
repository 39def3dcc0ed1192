//! The context of a server case: its connections, keys, owners and settings.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Settings;
use super::admissions::Admissions;
use super::cluster::Cluster;
use super::connector::{Connector, Link};
use super::hooks::Verb;
use super::peer::{Peer, Received};
use super::wires::{Connectors, Wire};
use super::{extended, v3};
use crate::case::{Stop, Verdict};
use crate::transcript::{Transcript, readable};
use crate::wire::Reply;
use crate::wire::extended::{EXTENSION, SHARING};

pub(crate) struct CaseContext {
    connectors: Connectors,
    settings: Arc<Settings>,
    admissions: Admissions,
    transcript: Transcript,
    random: fastrand::Rng,
    /// The prefix of all keys, unique to this case, attempt and run.
    prefix: String,
    peers: usize,
}

impl CaseContext {
    pub(super) fn new(
        connectors: Connectors,
        settings: Arc<Settings>,
        admissions: Admissions,
        transcript: Transcript,
        case_id: &str,
        attempt: u64,
    ) -> Self {
        // Seed per case, so that the selection does not affect a case's keys, and per attempt, because an
        // earlier attempt's locks may still be held.
        let mut random = fastrand::Rng::with_seed(settings.seed ^ fnv(case_id) ^ attempt);
        let prefix = format!("c{:012x}-", random.u64(..1 << 48));
        Self { connectors, settings, admissions, transcript, random, prefix, peers: 0 }
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns a context with its own transcript, and with keys that do not depend on the seed.
    pub(crate) fn fork(&self) -> Self {
        self.fork_with(self.admissions.clone())
    }

    pub(super) fn fork_with(&self, admissions: Admissions) -> Self {
        Self::new(
            self.connectors.clone(),
            Arc::clone(&self.settings),
            admissions,
            Transcript::new(),
            "",
            fastrand::u64(..),
        )
    }

    pub(crate) const fn transcript(&self) -> &Transcript {
        &self.transcript
    }

    pub(super) fn shared_settings(&self) -> Arc<Settings> {
        Arc::clone(&self.settings)
    }

    /// Returns the connector for the base protocol and its extension.
    pub(super) fn connector(&self) -> Result<Arc<dyn Connector>, Stop> {
        let connector = self.connectors.get(Wire::Text).map(Arc::clone);
        connector.ok_or_else(|| Stop::not_run(format!("requires a server address for {}", Wire::Text.name())))
    }

    /// Opens a connection without starting the handshake.
    pub(crate) fn connect(&mut self) -> Result<Peer, Stop> {
        self.connect_over(Wire::Text)
    }

    /// Opens a connection to the given protocol variant without starting the handshake.
    pub(crate) fn connect_over(&mut self, wire: Wire) -> Result<Peer, Stop> {
        let Some(connector) = self.connectors.get(wire) else {
            return Err(Stop::not_run(format!("requires a server address for {}", wire.name())));
        };
        let link = connector.connect();
        self.adopt(link)
    }

    /// Opens a T2 connection and sends the challenge response. Encode its acquires with
    /// [`acquire_t2`](crate::wire::acquire_t2).
    pub(crate) fn t2(&mut self) -> Result<Peer, Stop> {
        let mut peer = self.connect_over(Wire::T2)?;
        peer.authenticate()?;
        Ok(peer)
    }

    /// Opens and authenticates a V3 connection.
    pub(crate) fn v3(&mut self) -> Result<v3::Peer, Stop> {
        let mut peer = v3::Peer::new(self.connect_over(Wire::V3)?);
        peer.authenticate()?;
        Ok(peer)
    }

    /// Opens a connection and selects the extension.
    pub(crate) fn extended(&mut self) -> Result<extended::Peer, Stop> {
        self.selecting(EXTENSION)
    }

    /// Opens a connection and selects the extension with sharing.
    pub(crate) fn sharing(&mut self) -> Result<extended::Peer, Stop> {
        self.selecting(EXTENSION | SHARING)
    }

    /// Opens a connection and selects these features.
    pub(crate) fn selecting(&mut self, features: u16) -> Result<extended::Peer, Stop> {
        extended::Peer::select(self.connect()?, &self.settings.secret, features)
    }

    /// Returns an extended acquire of the [key](Self::key) `name`, with a new request id and a 60 s lease.
    pub(crate) fn request(&mut self, name: &str, wait: u16) -> extended::Acquire {
        extended::Acquire {
            limit: None,
            request_id: self.random.u128(1..).to_be_bytes(),
            attempt: 0,
            wait,
            lease: 60,
            label: Vec::new(),
            keys: vec![self.key(name)],
            position: Vec::new(),
        }
    }

    /// Like [`request`](Self::request), for the keys `names` in this order.
    pub(crate) fn request_set(&mut self, names: &[&str], wait: u16) -> extended::Acquire {
        let keys = names.iter().map(|name| self.key(name)).collect();
        extended::Acquire { keys, ..self.request("", wait) }
    }

    /// Opens a connection and sends the challenge response.
    pub(crate) fn peer(&mut self) -> Result<Peer, Stop> {
        let mut peer = self.connect()?;
        peer.authenticate()?;
        Ok(peer)
    }

    /// Opens a T2 connection if possible, or else a base-protocol one. Use it only for frames that both
    /// share.
    pub(crate) fn text_peer(&mut self) -> Result<Peer, Stop> {
        if self.connectors.get(Wire::T2).is_some() { self.t2() } else { self.peer() }
    }

    /// Opens a plaintext connection to a TLS server.
    pub(crate) fn connect_plaintext(&mut self) -> Result<Peer, Stop> {
        match self.connectors.get(Wire::Text).and_then(|connector| connector.connect_beneath()) {
            Some(link) => self.adopt(link),
            None => Err(Stop::not_run("requires a TLS server (--tls)")),
        }
    }

    /// Returns the cluster under test.
    pub(crate) fn cluster(&self) -> Result<Arc<Cluster>, Stop> {
        let cluster = self.settings.cluster.as_ref().map(Arc::clone);
        cluster.ok_or_else(|| Stop::not_run("requires the addresses of all cluster nodes"))
    }

    /// Connects to a cluster node without starting the handshake.
    pub(crate) fn connect_node(&mut self, node: usize) -> Result<Peer, Stop> {
        let link = self.cluster()?.nodes[node].connect();
        self.adopt(link)
    }

    /// Connects to a cluster node and sends the challenge response.
    pub(crate) fn node(&mut self, node: usize) -> Result<Peer, Stop> {
        let mut peer = self.connect_node(node)?;
        peer.authenticate()?;
        Ok(peer)
    }

    /// Connects to a cluster node and selects these features.
    pub(crate) fn node_selecting(&mut self, node: usize, features: u16) -> Result<extended::Peer, Stop> {
        extended::Peer::select(self.connect_node(node)?, &self.settings.secret, features)
    }

    /// Starts a graceful shutdown of the server. In a cluster, only [`Suite::stop`](super::Suite::stop) does that.
    pub(crate) fn stop_server(&self) -> Verdict {
        if self.settings.cluster.is_none() {
            return self.stop_node(0);
        }
        let Some(stop) = &self.settings.hooks.stop_server else {
            return Err(Stop::not_run("requires a standalone server"));
        };
        self.transcript.mark_final();
        stop("")
            .map_err(|error| Stop::failed(format!("cannot stop the server: {error}"), "the hook succeeds"))
    }

    /// Stops a node for the rest of the run. The case is then not retried, because that would stop another one.
    pub(crate) fn stop_node(&self, node: usize) -> Verdict {
        self.transcript.mark_final();
        self.settings.call(Verb::Stop, node)
    }

    fn adopt(&mut self, link: std::io::Result<Link>) -> Result<Peer, Stop> {
        self.peers += 1;
        let name = format!("C{}", self.peers);
        match link {
            Ok(link) => Ok(Peer::new(
                name,
                link,
                self.transcript.clone(),
                &self.settings.secret,
                self.settings.timeout,
                self.admissions.clone(),
            )),
            Err(error) => Err(Stop::failed(
                format!("{name} cannot connect: {error}"),
                "the server accepts the connection",
            )),
        }
    }

    /// Returns a key that is unique to this case. `name` distinguishes the keys within the case.
    pub(crate) fn key(&self, name: &str) -> Vec<u8> {
        format!("{}{name}", self.prefix).into_bytes()
    }

    /// Returns a key of `len` bytes that is unique to this case.
    pub(crate) fn key_of_len(&self, len: usize) -> Vec<u8> {
        let mut key = self.key("");
        key.resize(len, b'x');
        key
    }

    /// Returns a random owner with no `0a` byte, because a separate case tests that byte.
    pub(crate) fn owner(&mut self) -> u64 {
        u32::from_be_bytes(std::array::from_fn(|_| self.random.u8(b'\n' + 1..))).into()
    }

    /// Returns whether `key` is free, by acquiring it on a new connection with wait 0 and releasing it.
    pub(crate) fn is_free(&mut self, key: &[u8]) -> Result<bool, Stop> {
        let mut peer = self.peer()?;
        let owner = self.owner();
        // Use a long lease: expiry before the release below would look like a server bug.
        peer.acquire(0, 60, owner, key)?;
        match peer.recv("A or T")? {
            Received::Reply(Reply::Acquired { token, owner: echoed, key: name })
                if echoed == owner && name == key =>
            {
                peer.unlock(token, key)?;
                Ok(true)
            }
            Received::Reply(Reply::TimedOut { owner: echoed, key: name })
                if echoed == owner && name == key =>
            {
                Ok(false)
            }
            other => Err(Stop::failed(other.to_string(), "A or T")),
        }
    }

    /// Checks that `key` is free.
    pub(crate) fn expect_free(&mut self, key: &[u8], why: &str) -> Verdict {
        match self.is_free(key)? {
            true => Ok(()),
            false => Err(Stop::failed(format!("{} is held", readable(key)), why)),
        }
    }

    /// Checks that `key` is held.
    pub(crate) fn expect_held(&mut self, key: &[u8], why: &str) -> Verdict {
        match self.is_free(key)? {
            false => Ok(()),
            true => Err(Stop::failed(format!("{} is free", readable(key)), why)),
        }
    }

    /// Checks that at most `span` has passed since `start`. Otherwise the suite is too slow for its next
    /// check to be valid.
    pub(crate) fn not_later_than(&self, start: Instant, span: Duration) -> Verdict {
        match start.elapsed() <= span {
            true => Ok(()),
            false => Err(Stop::disturbed("the suite ran too slowly", format!("this step within {span:?}"))),
        }
    }

    /// Returns `result`, but treats a failure as lateness if more than `span` has passed since `start`.
    pub(crate) fn checked_within<T>(
        &self,
        start: Instant,
        span: Duration,
        result: Result<T, Stop>,
    ) -> Result<T, Stop> {
        if start.elapsed() > span { result.map_err(Stop::perhaps_late) } else { result }
    }

    /// Checks that a pending event, due at `start + after`, is not yet later than the tolerance allows.
    pub(crate) fn not_overdue(&self, start: Instant, after: Duration) -> Verdict {
        let elapsed = start.elapsed();
        if elapsed <= after + self.settings.tolerance {
            return Ok(());
        }
        let expected = format!("the event after {:.1} s", after.as_secs_f64());
        Err(Stop::late(format!("no event after {:.3} s", elapsed.as_secs_f64()), expected))
    }

    /// Checks that an event due at `start + after` and observed at `at` was neither early nor later than the
    /// tolerance allows.
    pub(crate) fn expect_on_time(&self, what: &str, start: Instant, after: Duration, at: Instant) -> Verdict {
        let elapsed = at.saturating_duration_since(start);
        let expected = format!("{what} after {:.1} s", after.as_secs_f64());
        let got = format!("{what} after {:.3} s", elapsed.as_secs_f64());
        // Allow for clock drift between the two hosts.
        if elapsed + after / 1000 + Duration::from_millis(2) < after {
            Err(Stop::failed(got, expected))
        } else if elapsed > after + self.settings.tolerance {
            Err(Stop::late(got, format!("{expected}, with a tolerance of {:?}", self.settings.tolerance)))
        } else {
            Ok(())
        }
    }
}

fn fnv(text: &str) -> u64 {
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
