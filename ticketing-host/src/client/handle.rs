//! The async client and its builder.

use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ticketing_proto::checkpoint::{Checkpoint, Report};
use ticketing_proto::client::internal::CLOSE_TIMEOUT;
use ticketing_proto::client::{AcquireOptions, Broker, Cancelled, ConfigError, Failure, LockOptions, Stats};
use ticketing_proto::id::{Owner, RequestId, Token};
use ticketing_proto::key::{InvalidKey, KeyRef};
use ticketing_proto::label::Label;
use ticketing_proto::sharing::{KeyState, Version};
use ticketing_proto::time::Instant;
use ticketing_proto::tls::ClientTls;
use ticketing_proto::wire::auth::Secret;

use super::call::Call;
use super::connect::{Resolver, TcpConnector, blocking_resolver};
use super::driver::Driver;
use super::key_watch::KeyWatch;
use super::label;
use super::settings::Settings;
use super::shared::{Handle, Shared};
use super::ticket::{Acquiring, Releasing};
use super::watch::{ClientClosed, ended, ready};
use crate::clock;
use crate::names::look_up;
use crate::runtime::Runtime;

/// An async Ticketing client. Clones are cheap and share the same connections.
///
/// A background task owns the connections, on the runtime where the client was built. The client, its futures
/// and its tickets can be used from any thread or executor.
///
/// # Shutdown
///
/// Await [`close`](Self::close) before the process exits. Otherwise pending releases may be lost, leaving
/// those locks held until their leases expire. This matters most on async-std and smol, which do not drop
/// tasks at exit.
///
/// Dropping every clone, ticket and future also closes the client. Pending releases then have 5 s to complete
/// (`CC-6`). If the runtime shuts down first, pending acquires fail with `Closed` or `Indeterminate`. Pending
/// releases are sent if that is possible without blocking, and fail with `Unconfirmed`. The lock of a renewing
/// ticket is still renewed until it is released.
///
/// Clients and tickets do not survive `fork`. Create one client per process.
#[derive(Clone)]
pub struct Client {
    pub(super) handle: Arc<Handle>,
    default_label: Label,
}

impl Client {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { handle: Arc::new(Handle::new(shared)), default_label: label::of_this_process() }
    }

    /// Acquires the lock on `key`.
    ///
    /// The request and its wait time start with this call, not with the first poll (`CA-1`). Dropping the
    /// future cancels the acquire, and a late grant is released immediately (`CA-11`).
    ///
    /// # Errors
    /// The [`AcquireError`](ticketing_proto::client::AcquireError) reports whether the lock is certainly not
    /// held and whether any server was reached.
    pub fn acquire(&self, key: &str, options: AcquireOptions) -> Acquiring {
        Acquiring::begin(&self.handle, None, |broker, now| broker.acquire(now, key, options))
    }

    /// Like [`acquire`](Self::acquire), but fails immediately if the client is at its in-flight limit
    /// (`CC-5`).
    ///
    /// This method still waits for a held lock. To try a lock once, leave [`AcquireOptions::wait`] at zero.
    ///
    /// # Errors
    /// Fails with `ClientCapacity` at the limit, and otherwise like `acquire`.
    pub fn acquire_unless_full(&self, key: &str, options: AcquireOptions) -> Acquiring {
        Acquiring::begin(&self.handle, None, |broker, now| broker.acquire_unless_full(now, key, options))
    }

    /// Releases a lock by key and fencing token, for example on behalf of a process that has exited.
    ///
    /// The release starts with this call and completes like [`Ticket::release`](super::Ticket::release). If
    /// this client has a ticket for the lock, that ticket is lost immediately.
    ///
    /// # Errors
    /// Returns [`InvalidKey`] if `key` is not a valid key.
    pub fn release(&self, key: &str, token: Token) -> Result<Releasing, InvalidKey> {
        Ok(Releasing::begin(&self.handle, &KeyRef::for_client(key)?.to_key(), token))
    }

    /// Acquires up to 16 keys, all or none, with options such as a label or automatic renewal.
    ///
    /// Automatic renewal continues while the runtime is blocked, so limit work that can hang with
    /// [`max_hold`](LockOptions::max_hold).
    ///
    /// # Errors
    /// Fails like [`acquire`](Self::acquire). If the call needs the extended protocol and the server does not
    /// offer it, fails with `Unsupported` before taking a lock (`XN-3`).
    pub fn acquire_with(&self, keys: &[impl AsRef<str>], options: &LockOptions) -> Acquiring {
        let mut keys: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
        keys.sort_unstable();
        keys.dedup();
        let set = (keys.len() > 1).then(|| keys.iter().copied().map(Box::from).collect());
        let options = options.with_default_label(&self.default_label);
        Acquiring::begin(&self.handle, set, |broker, now| broker.acquire_with(now, &keys, &options))
    }

    /// Starts renewing a lock without its ticket (`XR-1`). The call returns the new expiry.
    ///
    /// # Errors
    /// Returns [`InvalidKey`] if `key` is not a valid key.
    pub fn renew(
        &self,
        key: &str,
        token: Token,
        request_id: RequestId,
        lease: Duration,
    ) -> Result<Call<Instant>, InvalidKey> {
        let key = KeyRef::for_client(key)?.to_key();
        Ok(Call::begin(&self.handle, Broker::claim_renew, |broker, now| {
            broker.renew_by_id(now, &key, token, request_id, lease)
        }))
    }

    /// Starts reporting a job's result without its ticket (`JB-15`).
    ///
    /// # Errors
    /// Returns [`InvalidKey`] if `key` is not a valid key.
    #[doc(hidden)]
    pub fn report(
        &self,
        key: &str,
        token: Token,
        request_id: RequestId,
        report: Report,
    ) -> Result<Call<Checkpoint>, InvalidKey> {
        let key = KeyRef::for_client(key)?.to_key();
        Ok(Call::begin(&self.handle, Broker::claim_advance, |broker, now| {
            broker.report_by_id(now, &key, token, request_id, report)
        }))
    }

    /// Starts cancelling a request, which removes its waiter or releases its hold (`XA-3`).
    pub fn cancel(&self, request_id: RequestId) -> Call<Cancelled> {
        Call::begin(&self.handle, Broker::claim_cancel, |broker, now| broker.cancel_by_id(now, request_id))
    }

    /// Starts measuring the round-trip time to a server. Requires the extended protocol.
    pub fn ping(&self) -> Call<Duration> {
        Call::begin(&self.handle, Broker::claim_ping, Broker::ping)
    }

    /// Returns the holders of `key` and its number of waiters (`WA-1`). The result is at least as recent as this
    /// call.
    ///
    /// # Errors
    /// Fails with `Unsupported` if the server lacks the sharing feature (`SH-10`), and with `Unconfirmed` after 5 s
    /// without a leader.
    pub fn holders(&self, key: &str) -> Call<KeyState> {
        self.query(key, None, Duration::ZERO)
    }

    /// Like [`holders`](Self::holders), but waits up to `wait` for a version other than `known` (`WA-2`). The
    /// result has the `known` version if the wait ends first.
    pub fn query(&self, key: &str, known: Option<Version>, wait: Duration) -> Call<KeyState> {
        Call::begin(&self.handle, Broker::claim_query, |broker, now| broker.query(now, key, known, wait))
    }

    /// Watches the holders of `key`: yields their current state, and then each time they have changed (`WA-2`).
    pub fn watch(&self, key: &str) -> KeyWatch {
        KeyWatch::new(Arc::clone(&self.handle), key)
    }

    /// Returns whether a ready connection uses the extended protocol.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.handle.look(Broker::is_extended)
    }

    /// See [`Broker::has_leader_hint`].
    #[doc(hidden)]
    #[must_use]
    pub fn has_leader_hint(&self) -> bool {
        self.handle.look(Broker::has_leader_hint)
    }

    /// Returns the leader that the client was redirected to, if it is not a configured address.
    #[must_use]
    pub fn unknown_leader(&self) -> Option<Arc<str>> {
        self.handle.look(Broker::unknown_leader)
    }

    /// Waits until a connection is ready for requests.
    ///
    /// Calling this is optional: acquires wait for a connection within their own deadlines. There is no
    /// timeout. Use [`last_failure`](Self::last_failure) and [`connect_error`](Self::connect_error) to
    /// diagnose a long wait. The server does not acknowledge successful authentication (`AU-3`), so it may
    /// still reject the secret afterwards.
    ///
    /// # Errors
    /// Returns [`ClientClosed`] if the client was closed or its driver has stopped.
    pub async fn wait_ready(&self) -> Result<(), ClientClosed> {
        ready(Arc::clone(&self.handle)).await
    }

    /// Returns whether any connection is ready for requests.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.handle.is_ready()
    }

    /// Returns the latest failure among the connections that have not recovered.
    #[must_use]
    pub fn last_failure(&self) -> Option<Failure> {
        self.handle.look(Broker::last_failure)
    }

    /// Returns each connection's address and the failure that closed its last session.
    ///
    /// The failure is `None` if the connection is usable or still on its first attempt.
    #[must_use]
    pub fn failures(&self) -> Vec<(Box<str>, Option<Failure>)> {
        self.handle
            .look(|broker| broker.failures().map(|(address, failure)| (address.into(), failure)).collect())
    }

    /// Returns the address and error of the last failed connection attempt, or `None` once an attempt
    /// succeeds.
    #[must_use]
    pub fn connect_error(&self) -> Option<Arc<str>> {
        self.handle.connect_error()
    }

    /// Returns the client's counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.handle.look(Broker::stats)
    }

    /// Closes the client and all its clones (`CC-6`).
    ///
    /// The work of [`with_lock`](Self::with_lock) is stopped, and every [guard](super::LockGuard) shows a loss. Other
    /// tickets keep their remaining validity, after which a renewing one shows `Loss::Closed`. **Every renewing lock is
    /// still renewed until it is released,** so release or drop even a lost ticket.
    ///
    /// New acquires are rejected, and pending ones fail with `Closed` or `Indeterminate`. For up to 5 s, the
    /// client waits for outstanding tickets and keeps sending releases. The future then completes, and logs the keys
    /// that are still held. Dropping it does not cancel the shutdown.
    ///
    /// A ticket or guard that is dropped after that sends its release in the background, except on the base protocol.
    /// Call `close` again after the drop to wait for it.
    pub fn close(&self) -> impl Future<Output = ()> + Send + use<> {
        self.handle.close();
        let end = clock::now() + CLOSE_TIMEOUT;
        let handle = Arc::clone(&self.handle);
        async move {
            ended(Arc::clone(&handle)).await;
            handle.finish_late_releases(end).await;
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("is_ready", &self.is_ready()).finish_non_exhaustive()
    }
}

/// Builds a [`Client`] whose background task runs on the runtime `R`.
#[must_use = "call `build` to create the client"]
pub struct ClientBuilder<R> {
    settings: Settings,
    resolver: Option<Resolver>,
    has_standby: bool,
    runtime: PhantomData<fn() -> R>,
}

impl<R: Runtime> ClientBuilder<R> {
    /// Creates a builder with default settings. Add at least one address before building.
    pub fn new() -> Self {
        Self { settings: Settings::default(), resolver: None, has_standby: true, runtime: PhantomData }
    }

    /// Creates a builder from the environment variables of the `ticketing` CLI. Reads the files that they name.
    ///
    /// | Variable | Meaning |
    /// | --- | --- |
    /// | `TICKETING_SERVERS` | Addresses, separated by commas or whitespace. The default port is 5225. |
    /// | `TICKETING_SECRET` | The [secret](Self::secret) |
    /// | `TICKETING_SECRET_FILE` | Alternatively, a [file](Self::secret_file) that contains the secret |
    /// | `TICKETING_TLS` | `true` for TLS with the system's CAs. `false` overrides the next two. |
    /// | `TICKETING_TLS_CA` | A PEM file of the only CAs to trust. Implies TLS. |
    /// | `TICKETING_TLS_NAME` | The name to verify in the server's certificate. Implies TLS. |
    ///
    /// Without the variable or an [`address`](Self::address), the client uses `127.0.0.1:5225`. At any sign that you
    /// meant another server, [`build`](Self::build) fails instead. If the sign is a secret that the local server does not
    /// ask for, the client's calls fail. Unlike the CLI, the client does not read `client.toml`.
    ///
    /// # Errors
    /// Fails if a variable is empty or invalid, both variables of the secret are set, a file is unusable, or TLS is
    /// requested without the `tls` feature. The message names the variable, and never shows the secret.
    pub fn from_env() -> io::Result<Self> {
        Ok(Self { settings: Settings::from_env()?, ..Self::new() })
    }

    /// Adds a server address as `host:port`, or several separated by commas.
    ///
    /// The first address replaces those [from the environment](Self::from_env). The client logs a warning if that drops
    /// any.
    ///
    /// The client opens two connections to a single address. It treats several addresses as nodes of one
    /// cluster and opens one connection to each (`CC-1`). Include nodes that you plan to add later. If one of
    /// several addresses is a standalone server, calls fail with `WrongService`. A repeated address counts once.
    ///
    /// A single DNS name can stand for all nodes, but failover is slower. On the base protocol, the client
    /// only detects that a connected node has frozen when a request misses its deadline.
    pub fn address(mut self, address: impl Into<Box<str>>) -> Self {
        self.settings.add_addresses(&address.into());
        self
    }

    /// Adds several addresses.
    pub fn addresses(self, addresses: impl IntoIterator<Item = impl Into<Box<str>>>) -> Self {
        addresses.into_iter().fold(self, Self::address)
    }

    /// Forces the base protocol, even if the server offers the extension (`XN-3`).
    ///
    /// Renewal, labels and key sets are then unavailable, and acquires do not resume after a failover.
    pub const fn base_protocol(mut self, base_protocol: bool) -> Self {
        self.settings.base_protocol = base_protocol;
        self
    }

    /// See [`Broker::expect_secret`].
    #[doc(hidden)]
    pub const fn expect_secret(mut self, expects_secret: bool) -> Self {
        self.settings.expects_secret = expects_secret;
        self
    }

    /// Renews only while the runtime runs the client's task, for a holder whose locks must expire if it hangs.
    #[doc(hidden)]
    pub const fn without_standby(mut self) -> Self {
        self.has_standby = false;
        self
    }

    /// Sets the shared secret for authentication. The default is empty (`AU-2`).
    ///
    /// It replaces the secret [from the environment](Self::from_env), whose file is then never read again.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.settings.set_secret(secret);
        self
    }

    /// Reads the secret from a file, now and whenever a server refuses it. The client therefore survives a
    /// rotation of the secret. One trailing newline is ignored.
    ///
    /// # Errors
    /// Fails if the file is unreadable, empty or larger than 4096 bytes.
    pub fn secret_file(mut self, path: impl AsRef<Path>) -> io::Result<Self> {
        self.settings.set_secret_file(path.as_ref())?;
        Ok(self)
    }

    /// Sets a function that returns the current secret. The client calls it whenever a server refuses the
    /// [secret](Self::secret), and reconnects immediately if the result is new.
    ///
    /// The function runs on a separate thread and may block. An error is logged, and the old secret stays.
    pub fn reload_secret(mut self, load: impl Fn() -> io::Result<Secret> + Send + Sync + 'static) -> Self {
        self.settings.set_secret_loader(load);
        self
    }

    /// Enables TLS on all connections (`TR-2`). Creating a [`ClientTls`] requires the `tls` feature.
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.settings.config.tls = Some(tls);
        self
    }

    /// Limits the acquires in flight across all connections (`CC-5`). Further acquires queue until their
    /// deadlines.
    ///
    /// Must be at least 1. Defaults to [`DEFAULT_MAX_IN_FLIGHT`](ticketing_proto::client::DEFAULT_MAX_IN_FLIGHT).
    pub const fn max_in_flight(mut self, max_in_flight: usize) -> Self {
        self.settings.config.max_in_flight = max_in_flight;
        self
    }

    /// Sets the owner ID of the first acquire. Defaults to 1.
    ///
    /// Owner IDs count up, and acquires fail with `OwnersExhausted` after the largest one (`CO-1`). This
    /// setting exists to test that case.
    pub const fn first_owner(mut self, first_owner: Owner) -> Self {
        self.settings.config.first_owner = first_owner;
        self
    }

    /// Replaces the system's DNS resolver.
    ///
    /// The client calls `resolver` with `host:port` for every connection attempt and tries the results in
    /// turn. Each address has 3 s to connect. The whole attempt, including the lookup, is abandoned after 10
    /// s (`CC-4`). While the runtime is blocked, and after a close, renewals use the latest results, without a new call.
    pub fn resolver<L>(mut self, resolver: impl Fn(&str) -> L + Send + Sync + 'static) -> Self
    where
        L: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        self.resolver = Some(Arc::new(move |address| Box::pin(resolver(address))));
        self
    }

    /// Builds the client and starts connecting in the background.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the configuration is invalid.
    ///
    /// # Panics
    /// With tokio, panics outside a runtime or if the runtime's I/O or time driver is disabled.
    pub fn build(self) -> Result<Client, ConfigError> {
        let (shared, addresses, standby) = self.settings.start(self.resolver.is_some())?;
        let resolver = self.resolver.unwrap_or_else(|| blocking_resolver(&addresses.texts(), look_up));
        let connector = TcpConnector::<R>(resolver, PhantomData);
        let driver = Driver::<R, _>::new(Arc::clone(&shared), addresses, connector).run();
        if self.has_standby {
            R::spawn(standby.back(Box::pin(driver), R::spawner(), R::give_way));
        } else {
            R::spawn(driver);
        }
        Ok(Client::new(shared))
    }
}

impl<R: Runtime> Default for ClientBuilder<R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<R> fmt::Debug for ClientBuilder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder").field("settings", &self.settings).finish_non_exhaustive()
    }
}
