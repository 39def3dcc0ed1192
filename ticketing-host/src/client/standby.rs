//! Renews a client's holds from a temporary thread: while the runtime is late, and after the close.
//!
//! The standby has its own broker and connections, so the driver never waits for its TLS handshakes or lookups. It
//! sends only renewals, and the releases that follow a close. While the runtime is blocked, the client's own connections
//! stay silent, so its waiters leave their queues (`XF-5`). The thread never keeps the process alive.
//!
//! The standby never logs, because the blocked thread may hold the lock of the log's output. A refused renewal becomes
//! an event of the client's broker, which the driver logs when it runs again.

use std::future::ready;
use std::io;
use std::marker::PhantomData;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use ticketing_proto::client::{BrokerConfig, internal};

use super::addresses::Addresses;
use super::connect::{Resolver, TcpConnector, blocking_resolver};
use super::driver::Driver;
use super::expiry::Expiry;
use super::leases::Backup;
use super::shared::{Handle, Shared};
use super::start::start_extended;
use super::task::Owner;
use super::transport::{Connecting, Connector};
use crate::names::{Turns, look_up};
use crate::runtime::{BoxedTask, Polled, Spawner};
use crate::thread;

/// The time between two turns while a request is unanswered, or no connection is ready. It grows by a quarter in each
/// turn without a result.
const SHORTEST_TICK: Duration = Duration::from_millis(5);
const LONGEST_TICK: Duration = Duration::from_millis(100);
/// The time between two turns otherwise.
const IDLE_TICK: Duration = Duration::from_millis(500);

/// What the thread needs to reach the client's servers.
pub struct Standby {
    /// Weak, because the client owns its standby.
    client: Weak<Shared>,
    config: BrokerConfig,
    /// Shared with the driver, so that the addresses of its last lookups are known.
    addresses: Addresses,
    resolver: Resolver,
    /// Tells the thread, if there is one, that a request is due.
    calls: Mutex<Option<SyncSender<()>>>,
}

impl Standby {
    /// Prepares the standby of `client`, whose driver uses the same `config` and `addresses`. Starts no thread.
    pub(super) fn new(
        client: &Arc<Shared>,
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
        Self { client: Arc::downgrade(client), config, addresses, resolver, calls: Mutex::default() }
    }

    /// Returns the task that polls `driver`. The standby renews if the runtime is late to run that task.
    ///
    /// `give_way` is the runtime's [yield](crate::runtime::Runtime::give_way). A probe is answered only after it,
    /// because a busy runtime can run its tasks far more often than it polls their sockets.
    ///
    /// # Panics
    /// Panics if the client no longer exists.
    pub fn back(
        self,
        driver: BoxedTask,
        spawner: Option<Spawner>,
        give_way: fn(&mut Context<'_>),
    ) -> impl Future<Output = ()> + Send + Unpin {
        let client = self.client.upgrade().expect("the driver has the client");
        let answer = Waker::from(Arc::new(ProbeAnswer(Arc::clone(&client.expiry))));
        let task =
            Owner::first(driver, spawner, Box::new(move || give_way(&mut Context::from_waker(&answer))));
        let backup = Backup { probe: task.probe(), standby: Arc::new(self).into() };
        client.expiry.update(|leases, _| leases.set_backup(backup));
        task
    }

    fn calls(&self) -> MutexGuard<'_, Option<SyncSender<()>>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs until the client has no use for a standby.
    fn run(&self, client: &Shared, calls: &Receiver<()>) {
        let mut session = self.connect(client);
        let mut is_called = true;
        loop {
            session.turn(client, is_called);
            let is_idle = session.requests.is_idle();
            if is_idle && !client.expiry.update(|leases, now| leases.holds.wants_standby(now)) {
                // The mutex keeps a call from arriving between this check and the exit.
                let mut sender = self.calls();
                is_called = calls.try_recv().is_ok();
                if !is_called {
                    *sender = None;
                    return;
                }
            } else {
                let tick = if is_idle && session.handle.is_ready() { IDLE_TICK } else { session.tick };
                is_called = calls.recv_timeout(tick).is_ok();
            }
        }
    }

    fn connect(&self, client: &Shared) -> Session {
        let secret = client.look(|broker| broker.secret().clone());
        let config = BrokerConfig { secret, ..self.config.clone() };
        let shared = start_extended(config).expect("the client has the same configuration");
        if let Some(loader) = client.secret_loader() {
            shared.set_secret_loader(loader.clone());
        }
        shared.register_driver(Waker::noop().clone());
        let connector = Unlogged(TcpConnector(Arc::clone(&self.resolver), PhantomData));
        let driver = Driver::<Polled, _>::new(Arc::clone(&shared), self.addresses.clone(), connector);
        Session {
            requests: internal::Standby::default(),
            tick: SHORTEST_TICK,
            handle: Handle::new(shared),
            driver: Box::pin(driver.run()),
        }
    }
}

impl Wake for Standby {
    /// Makes the thread send the requests that are due, and starts it if necessary.
    fn wake(self: Arc<Self>) {
        // The holds of a forked child are its parent's, whose work still needs them.
        let Some(client) = self.client.upgrade().filter(|client| !client.is_forked()) else { return };
        let mut calls = self.calls();
        if let Some(Ok(()) | Err(TrySendError::Full(()))) = calls.as_ref().map(|it| it.try_send(())) {
            return;
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        *calls = Some(sender);
        let standby = Arc::clone(&self);
        let shared = Arc::clone(&client);
        if let Err(error) = thread::spawn("ticketing-standby", move || standby.run(&shared, &receiver)) {
            client.warnings.thread.queue(&error);
        }
    }
}

/// Reports that the runtime has answered a probe.
struct ProbeAnswer(Arc<Expiry>);

impl Wake for ProbeAnswer {
    fn wake(self: Arc<Self>) {
        self.0.update(|leases, now| leases.holds.handle_probe_answer(now));
    }
}

/// The standby's own client.
struct Session {
    requests: internal::Standby,
    tick: Duration,
    handle: Handle,
    /// Runs until `handle` is dropped.
    driver: BoxedTask,
}

impl Session {
    /// Begins the requests that are due if the standby `is_called`, reads and writes what the sockets allow, and passes
    /// the results to `client`.
    fn turn(&mut self, client: &Shared, is_called: bool) {
        let Self { requests, handle, .. } = self;
        // No handshake runs under the client's mutex, because only the driver starts one.
        let mut is_busy = handle.call(|own, _| {
            client.with_holds(|broker, holds, now| {
                let is_busy = requests.collect(now, own, broker, holds);
                is_busy | (is_called && requests.begin(now, own, broker, holds))
            })
        });
        let cx = &mut Context::from_waker(Waker::noop());
        // The driver yields once between its reads and its writes.
        for _ in 0..2 {
            _ = self.driver.as_mut().poll(cx);
        }
        is_busy |= handle
            .call(|own, _| client.with_holds(|broker, holds, now| requests.collect(now, own, broker, holds)));
        self.tick = if is_busy { SHORTEST_TICK } else { LONGEST_TICK.min(self.tick * 5 / 4) };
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
