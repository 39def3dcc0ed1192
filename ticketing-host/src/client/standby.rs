//! Renews a client's tickets from a temporary thread, while the runtime does not run the client's driver.
//!
//! The standby has its own broker and connections, so the driver never waits for its TLS handshakes or lookups. It
//! sends only renewals. The client's own connections stay silent, so its waiters leave their queues (`XF-5`).
//!
//! The standby never logs, because the blocked thread may hold the lock of the log's output. A refused renewal becomes
//! an event of the client's broker, which the driver logs when it runs again.

use std::collections::BTreeMap;
use std::future::ready;
use std::io;
use std::marker::PhantomData;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Waker};
use std::time::Duration;

use ticketing_proto::client::{BrokerConfig, CallId, DueRenewal, Event};
use ticketing_proto::id::Token;

use super::addresses::Addresses;
use super::connect::{Resolver, TcpConnector, blocking_resolver};
use super::driver::Driver;
use super::probes::LONGEST_INTERVAL;
use super::shared::{Handle, Shared};
use super::start::start_extended;
use super::task::Owner;
use super::transport::{Connecting, Connector};
use crate::names::{Turns, look_up};
use crate::runtime::{BoxedTask, Polled, Spawner};
use crate::{clock, thread};

/// The time between two turns while a renewal is unanswered. It grows by a quarter in each turn without a result.
const SHORTEST_TICK: Duration = Duration::from_millis(5);
const LONGEST_TICK: Duration = Duration::from_millis(100);
/// The standby renews a ticket whose work would be stopped within this multiple of the stall so far. A runtime that is
/// only slow catches up by itself, and standbys would take its CPU.
const PATIENCE: u32 = 2;
/// How long the thread outlives the last stall.
const LINGER: Duration = LONGEST_INTERVAL.saturating_mul(4);

/// What the thread needs to reach the client's servers.
pub struct Standby {
    client: Arc<Shared>,
    config: BrokerConfig,
    /// Shared with the driver, so that the addresses of its last lookups are known.
    addresses: Addresses,
    resolver: Resolver,
    /// Tells the latest thread how long the stall has lasted.
    stalls: Mutex<Option<SyncSender<Duration>>>,
}

impl Standby {
    /// Prepares the standby of `client`, whose driver uses the same `config` and `addresses`. Starts no thread.
    #[must_use]
    pub fn new(
        client: Arc<Shared>,
        config: BrokerConfig,
        addresses: Addresses,
        has_custom_resolver: bool,
    ) -> Self {
        // A custom resolver may need the blocked runtime. A failed lookup falls back to the known addresses.
        let resolver: Resolver = if has_custom_resolver {
            Arc::new(|_| Box::pin(ready(Err(io::ErrorKind::Unsupported.into()))))
        } else {
            blocking_resolver(&config.addresses, look_up)
        };
        Self { client, config, addresses, resolver, stalls: Mutex::default() }
    }

    /// Returns the task that polls `driver`. The standby renews whenever that task is woken and then not polled.
    pub fn back(
        self,
        driver: BoxedTask,
        spawner: Option<Spawner>,
    ) -> impl Future<Output = ()> + Send + Unpin {
        let expiry = Arc::clone(&self.client.expiry);
        let standby = Arc::new(self);
        let task = Owner::first(driver, spawner, Box::new(move |stall| standby.handle_stall(stall)));
        expiry.update(|leases, _| leases.probes.driver = task.probed());
        task
    }

    /// Makes the thread send the renewals that are due, and starts it if necessary.
    fn handle_stall(self: &Arc<Self>, stall: Duration) {
        let mut stalls = self.stalls.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Ok(()) | Err(TrySendError::Full(_))) = stalls.as_ref().map(|it| it.try_send(stall)) {
            return;
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        _ = sender.try_send(stall);
        *stalls = Some(sender);
        let standby = Arc::clone(self);
        if let Err(error) = thread::spawn("ticketing-standby", move || standby.run(&receiver)) {
            self.client.warnings.thread.queue(&error);
        }
    }

    fn run(&self, stalls: &Receiver<Duration>) {
        let mut session: Option<Session> = None;
        loop {
            let tick = session.as_ref().filter(|it| !it.renewals.is_empty()).map(|it| it.tick);
            if let Ok(stall) = stalls.recv_timeout(tick.unwrap_or(LINGER)) {
                for due in self.client.look(|broker| broker.due_renewals(clock::now(), stall * PATIENCE)) {
                    session.get_or_insert_with(|| self.connect()).renew(due);
                }
            } else if tick.is_none() {
                return;
            }
            if let Some(session) = &mut session {
                session.turn(&self.client);
            }
        }
    }

    fn connect(&self) -> Session {
        let secret = self.client.look(|broker| broker.secret().clone());
        let config = BrokerConfig { secret, ..self.config.clone() };
        let shared = start_extended(config).expect("the client has the same configuration");
        if let Some(loader) = self.client.secret_loader() {
            shared.set_secret_loader(loader.clone());
        }
        shared.register_driver(Waker::noop().clone());
        let connector = Unlogged(TcpConnector(Arc::clone(&self.resolver), PhantomData));
        let driver = Driver::<Polled, _>::new(Arc::clone(&shared), self.addresses.clone(), connector);
        Session {
            renewals: BTreeMap::new(),
            tick: SHORTEST_TICK,
            handle: Handle::new(shared),
            driver: Box::pin(driver.run()),
        }
    }
}

/// The standby's own client.
struct Session {
    renewals: BTreeMap<Token, (DueRenewal, CallId)>,
    tick: Duration,
    handle: Handle,
    /// Runs until `handle` is dropped.
    driver: BoxedTask,
}

impl Session {
    /// Starts a renewal, unless the ticket has an unanswered one.
    fn renew(&mut self, due: DueRenewal) {
        self.renewals.entry(due.token).or_insert_with(|| {
            self.tick = SHORTEST_TICK;
            let call = self
                .handle
                .call(|broker, now| broker.renew_by_id(now, &due.key, due.token, due.request, due.lease));
            (due, call)
        });
    }

    /// Reads and writes what the sockets allow, and passes the results to `client`.
    fn turn(&mut self, client: &Shared) {
        self.abandon_ended(client);
        self.tick = LONGEST_TICK.min(self.tick * 5 / 4);
        let cx = &mut Context::from_waker(Waker::noop());
        // The driver yields once between its reads and its writes.
        for _ in 0..2 {
            _ = self.driver.as_mut().poll(cx);
        }
        self.renewals.retain(|_, (due, call)| {
            let Some(result) = self.handle.call(|broker, _| broker.claim_renew(*call)) else { return true };
            client.call(|broker, now| broker.handle_due_renewal(now, due, result));
            self.tick = SHORTEST_TICK;
            false
        });
    }

    /// Stops repeating the renewals of tickets that have ended, or that the driver has renewed (`XR-5`).
    fn abandon_ended(&mut self, client: &Shared) {
        let now = clock::now();
        let ended: Vec<_> = client
            .look(|broker| self.renewals.extract_if(.., |_, (due, _)| !broker.is_due(now, due)).collect());
        for (_, (_, call)) in ended {
            self.handle.call(|broker, now| broker.abandon(now, Event::RenewEnded(call)));
        }
    }
}

struct Unlogged(TcpConnector<Polled>);

impl Connector for Unlogged {
    type Transport = <TcpConnector<Polled> as Connector>::Transport;

    const LOGS_FAILURES: bool = false;

    fn connect(&self, address: &str, turns: &Turns) -> Connecting<Self::Transport> {
        self.0.connect(address, turns)
    }
}
