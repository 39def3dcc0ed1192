//! Builds a server's hub from its configuration and binds its listeners, for every adapter.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::SystemTime;

use ticketing_proto::limits::ZeroLimit;
use ticketing_proto::lock::{Backend, Journal, Leader, LockAdmin, Table};
use ticketing_proto::server::{Hub, Role, ServerConfig as CoreConfig};

use super::history::History;
use super::{Addresses, Clock, Listening, Log, Recorder, ServerConfig};

/// A server that only lacks its event loop.
#[derive(Debug)]
pub struct Prepared<L = Table> {
    /// The source of the hub's time.
    pub clock: Clock,
    /// The configured hub.
    pub hub: Hub<L>,
    /// The bound sockets.
    pub listening: Listening,
    /// Receives the hub's notable events.
    pub history: History,
    /// Receives the addresses of the clients.
    pub addresses: Addresses,
    /// The storage of a standalone server, which the adapter must [start](Recorder::start).
    pub recorder: Option<Recorder>,
}

impl ServerConfig {
    /// Prepares a standalone server on `addresses`, and restores its stored state.
    ///
    /// # Errors
    /// Fails if no address is given, an address cannot be bound, a limit is 0, the OS random source is unavailable,
    /// the hub rejects the stored state, or a restart would forget held locks without the caller's consent.
    #[doc(hidden)]
    pub fn into_standalone(mut self, addresses: impl ToSocketAddrs) -> io::Result<Prepared> {
        let addresses: Vec<SocketAddr> = addresses.to_socket_addrs()?.collect();
        self.check_restart_policy(&addresses)?;
        let clock = Clock::new();
        let mut hub = Hub::new(clock.now(), self.core()?).map_err(invalid)?;
        hub.with(clock.now(), |table| self.limit(table));
        let history = History::standalone(SystemTime::now(), self.has_admin);
        let mut prepared = self.prepare(clock, hub, history, addresses.as_slice())?;
        // Restoring starts the quarantine, so it follows the binding, which fails while an earlier server still runs.
        prepared.recorder = self.into_recorder();
        if let Some(recorder) = &mut prepared.recorder {
            recorder.recall(clock.now(), &mut prepared.hub, &Log::new())?;
        }
        Ok(prepared)
    }

    /// Refuses a server that forgets its holds by accident, if its clients would reach it again after a restart.
    fn check_restart_policy(&self, addresses: &[SocketAddr]) -> io::Result<()> {
        let mut addresses = addresses.iter().chain(self.listen.iter().map(|(_, address)| address));
        if self.has_restart_policy || addresses.all(|address| address.port() == 0) {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the server has a fixed port but no record, so a restart would forget held locks and could grant them \
             again; call `ServerConfig::with_record`, or `ServerConfig::in_memory` for a test server, or use the \
             `ticketing-server` crate, which has a state directory",
        ))
    }

    /// Prepares the server of a cluster node that listens on `addresses`, and that clients reach at `address`.
    pub(super) fn into_node(
        mut self,
        addresses: impl ToSocketAddrs,
        address: &str,
    ) -> io::Result<Prepared<Leader>> {
        let clock = Clock::new();
        let core = self.core()?;
        let mut leader = Leader::new(clock.now(), core.table());
        self.limit(leader.table_mut());
        leader.pace_acquires(Leader::MIN_WINDOW);
        let mut hub = Hub::with_locks(clock.now(), core, leader).map_err(invalid)?;
        hub.enable_reserve();
        hub.set_address(address.into());
        hub.set_role(clock.now(), Role::NoLeader);
        self.prepare(clock, hub, History::of_node(), addresses)
    }

    /// Returns the core's configuration, with a random seed for hashing keys, which are untrusted input.
    pub(super) fn core(&self) -> io::Result<CoreConfig> {
        Ok(CoreConfig {
            secret: self.secret.clone(),
            limits: self.limits,
            tokens: self.tokens,
            hash_seed: [getrandom::u64()?, getrandom::u64()?],
            tls: self.tls.clone(),
        })
    }

    fn limit(&self, table: &mut Table<impl Journal>) {
        table.limit_watchers(self.max_watchers);
        table.limit_checkpoints(self.max_checkpoints);
        table.limit_finished(self.footprint.max_finished);
        table.limit_memory(self.footprint.memory);
    }

    /// Applies the settings that do not depend on the lock backend, and binds the listeners.
    fn prepare<L: Backend + LockAdmin>(
        &mut self,
        clock: Clock,
        mut hub: Hub<L>,
        history: History,
        addresses: impl ToSocketAddrs,
    ) -> io::Result<Prepared<L>> {
        let listening = Listening::open(addresses, &self.listen, self.footprint)?;
        hub.offer_extension(!self.is_base_only);
        hub.set_wires(self.wires.clone());
        hub.use_small_buffers(self.footprint.has_small_buffers);
        hub.limit_memory(self.footprint.memory);
        hub.set_credentials(self.secret.clone(), self.credentials.take());
        hub.with(clock.now(), Backend::keep_history);
        let history = history.with_capacity(self.footprint.max_events);
        let addresses = Addresses::default();
        if self.has_admin {
            addresses.remember();
            hub.with(clock.now(), LockAdmin::remember_holders);
        }
        Ok(Prepared { clock, hub, listening, history, addresses, recorder: None })
    }

    /// Returns the server's storage, including that of its checkpoints.
    fn into_recorder(self) -> Option<Recorder> {
        let Some((stored, writer)) = self.checkpoints else { return self.recorder };
        let recorder = self.recorder.unwrap_or_else(|| Recorder::new(None, None, None));
        Some(recorder.with_checkpoints(stored, writer))
    }
}

fn invalid(limit: ZeroLimit) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, limit)
}
