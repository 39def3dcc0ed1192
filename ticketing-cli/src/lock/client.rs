//! Wraps the client library for the subcommands, and maps its errors to messages and exit codes.

use std::cell::Cell;
use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use ticketing_program::Escaped;
use ticketing_program::input::reread_secret;
use ticketing_proto::checkpoint::Report;
use ticketing_proto::client::Unreached;
use ticketing_proto::tls::ClientTls;
use ticketing_tokio::{
    AcquireError, Blocker, CallError, Instant, KeyState, Loss, ReleaseError, Released, RequestId, Ticket,
    Token, WrongService, now,
};
use tokio::time::sleep;

use super::blocker;
use super::outage::OutageTimer;
use super::plan::{Plan, kill_ahead, seconds};
use super::request::Request;
use super::unusable::{Unusable, are_all_certificates_rejected};
use crate::destination::Destination;
use crate::exit::{self, Failure};
use crate::{tls, wrong_port};

/// How long to retry a release while nodes respond but none is the leader.
const ELECTION_LIMIT: Duration = Duration::from_secs(30);

/// The interval for polling connection failures.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The error message for servers that respond but grant no locks.
const NOT_SERVING: &str = "no server is granting locks: a restarted server may be waiting for leases to expire, the cluster \
 may have no leader, or the leader may be missing from --server; check with `ticketing ping`";

/// The error message for a leader at its connection limit.
const FULL: &str = "the leader has reached --max-connections or is short of memory, and lets new \
 clients only renew and release";

/// A lock client, with the context that its error messages need.
pub(crate) struct Client {
    inner: ticketing_tokio::Client,
    addresses: Vec<String>,
    tls: Option<ClientTls>,
    has_secret: bool,
    secret_advice: String,
    was_extended: Cell<bool>,
    /// Cleared when the server turns out not to support queries, each of which then costs a reconnect.
    has_queries: Cell<bool>,
}

/// A held lock.
#[derive(Debug)]
pub(crate) struct Held {
    ticket: Ticket,
    client: ticketing_tokio::Client,
    pub(crate) since: Instant,
    /// The plan of the request's fallback, if that acquired the lock.
    pub(crate) fallback: Option<Plan>,
}

/// The lock was not acquired.
#[derive(Debug)]
pub(crate) enum NotAcquired {
    /// The wait timed out or the server was busy. The lock is definitely not held.
    Definite(AcquireError),
    /// The grant arrived with only `left` of the lease remaining, but the work requires `needed`.
    TooLate { left: Duration, needed: Duration },
    /// Any other error, including an indeterminate outcome.
    Other(Failure),
}

impl NotAcquired {
    /// Returns whether the lock is definitely not held.
    pub(crate) fn is_definite(&self) -> bool {
        !matches!(self, Self::Other(failure) if failure.code == exit::UNKNOWN)
    }
}

/// The outcome of a release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Released,
    /// The server had no such hold although the lease was still valid: it lost the lock, or an operator broke
    /// it.
    Lost,
    /// The lease expired before the release.
    Late,
    /// The hold has ended, probably through an earlier attempt whose reply was lost.
    Over,
    /// No reply arrived in time. The lock may stay held for `left`.
    Unconfirmed {
        left: Duration,
    },
}

impl Client {
    /// Starts connecting. The secret is read again from its file if a server refuses it.
    pub(crate) fn new(destination: &Destination, base_protocol: bool) -> Result<Self, Failure> {
        let Destination { addresses, secret, secret_path, tls, expects_secret } = destination.clone();
        let tls = tls::client(&tls)?;
        let has_secret = !secret.is_empty();
        let secret_advice = exit::secret_advice(&secret);
        // If `run` hangs, as on a full pipe, its monitor kills the work, and the lease must then expire.
        let builder = ticketing_tokio::ClientBuilder::new()
            .without_standby()
            .addresses(addresses)
            .secret(secret)
            .expect_secret(expects_secret)
            .base_protocol(base_protocol);
        let builder = match tls.clone() {
            Some(tls) => builder.tls(tls),
            None => builder,
        };
        let builder = match secret_path {
            Some(path) => builder.reload_secret(move || reread_secret(&path)),
            None => builder,
        };
        let inner = builder.build().map_err(Failure::usage)?;
        Ok(Self {
            inner,
            addresses: destination.addresses.clone(),
            tls,
            has_secret,
            secret_advice,
            was_extended: Cell::new(false),
            has_queries: Cell::new(true),
        })
    }

    /// Acquires the lock. Calls `warn` about outages and persistent connection errors while it waits.
    pub(crate) async fn acquire(&self, request: &Request, warn: &impl Fn(&str)) -> Result<Held, NotAcquired> {
        let redirects = || self.inner.stats().redirects;
        let mut timer = OutageTimer::new(now(), redirects());
        let held = tokio::select! {
            biased;
            outcome = self.acquire_or_fall_back(request) => {
                outcome.map_err(|error| self.describe_failure(error, request, &timer))
            }
            never = self.report_outages(&mut timer, redirects, warn), if request.may_wait() => match never {},
            why = self.all_certificates_rejected(warn) => Err(NotAcquired::Other(Failure::new(exit::AUTH, why))),
        }?;
        // A server without the extension does not say that it is standalone, but a cluster node names its leader before
        // it grants a lock (`XN-6`).
        if self.addresses.len() > 1 && !self.inner.has_leader_hint() {
            held.release(pending::<()>()).await;
            return Err(NotAcquired::Other(self.wrong_service(WrongService::Standalone)));
        }
        Ok(held)
    }

    async fn acquire_or_fall_back(&self, request: &Request) -> Result<Held, AcquireError> {
        let begun = now();
        let held = |ticket, fallback| Held { ticket, client: self.inner.clone(), since: now(), fallback };
        match (self.inner.acquire_with(&request.keys, &request.options).await, &request.fallback) {
            // The server has taken no lock (`XN-3`).
            (Err(AcquireError::Unsupported), Some(fallback)) => {
                let options = fallback.options_after(now().saturating_since(begun));
                Ok(held(self.inner.acquire_with(&request.keys, &options).await?, Some(fallback.plan)))
            }
            (outcome, _) => Ok(held(outcome?, None)),
        }
    }

    /// Returns what keeps `request` waiting, if the server can tell.
    pub(crate) async fn blocker(&self, request: &Request) -> Option<Blocker> {
        if !self.inner.is_extended() || !self.has_queries.get() {
            return None;
        }
        let queries: Vec<_> = request.keys.iter().map(|key| (key, self.inner.holders(key))).collect();
        let mut states = Vec::new();
        for (key, query) in queries {
            let state = query.await;
            self.has_queries.set(!matches!(state, Err(CallError::Unsupported)));
            states.push((key.as_str(), state.ok()?));
        }
        blocker::among(&states)
    }

    /// Returns the current holders of `key`.
    pub(crate) async fn holders(&self, key: &str) -> Result<KeyState, Failure> {
        tokio::select! {
            biased;
            state = self.inner.holders(key) => state.map_err(|error| self.failed_query(error)),
            why = self.all_certificates_rejected(&|_| ()) => Err(Failure::new(exit::AUTH, why)),
        }
    }

    /// Passes each new state of `key` to `show`, until that returns `false`. Calls `warn` about outages, a stale view
    /// and its recovery.
    pub(crate) async fn watch(
        &self,
        key: &str,
        exits_on_stale: bool,
        show: impl Fn(KeyState) -> Result<bool, Failure>,
        warn: &impl Fn(&str),
    ) -> Result<(), Failure> {
        let watching = async {
            let mut watch = self.inner.watch(key).report_stale();
            let mut shown = None;
            let mut is_stale = false;
            while let Some(state) = watch.next().await {
                if state == Err(CallError::Stale) {
                    let cause = self.failed_query(CallError::Unconfirmed).message;
                    let message = format!("the view is stale, unconfirmed for 9 s: {cause}");
                    if exits_on_stale {
                        return Err(Failure::new(exit::NO_SERVER, message));
                    }
                    warn(&format!("{message}; retrying"));
                    is_stale = true;
                    continue;
                }
                let state = state.map_err(|error| self.failed_query(error))?;
                if std::mem::take(&mut is_stale) {
                    warn("the view is current again");
                }
                if shown.replace(state.version) != Some(state.version) && !show(state)? {
                    break;
                }
            }
            Ok(())
        };
        let mut timer = OutageTimer::new(now(), 0);
        tokio::select! {
            biased;
            watched = watching => watched,
            // Redirects do not count, because the watch reports them as a stale view.
            never = self.report_outages(&mut timer, || 0, warn) => match never {},
            why = self.all_certificates_rejected(warn) => Err(Failure::new(exit::AUTH, why)),
        }
    }

    fn failed_query(&self, error: CallError) -> Failure {
        match error {
            CallError::WrongService(error) => self.wrong_service(error),
            CallError::Unsupported => unsupported_sharing("`ticketing who`"),
            CallError::Busy => {
                Failure::new(exit::NOT_ACQUIRED, "the server has too many watchers; retry later")
            }
            CallError::Forbidden => Failure::new(exit::AUTH, "the secret does not cover the key"),
            CallError::Auth if !self.has_secret => Failure::new(exit::AUTH, exit::NO_SECRET),
            CallError::Auth => Failure::new(exit::AUTH, format_args!("{error}{}", self.secret_advice)),
            CallError::Unconfirmed => match self.inner.unknown_leader() {
                Some(leader) => unlisted(&leader),
                None => Failure::new(exit::NO_SERVER, self.outage()),
            },
            _ => Failure::internal(error),
        }
    }

    fn wrong_service(&self, error: WrongService) -> Failure {
        match error {
            WrongService::Standalone => {
                Failure::usage(format_args!("{}: {error}", Escaped(&self.addresses.join(","))))
            }
            _ => Failure::usage(error),
        }
    }

    /// Explains why no server is answering requests.
    fn outage(&self) -> String {
        let is_unserved = self.inner.last_failure() == Some(ticketing_tokio::Failure::Redirected);
        if self.is_leader_full() {
            FULL.to_owned()
        } else if is_unserved || self.is_ready() {
            NOT_SERVING.to_owned()
        } else {
            self.unreached(self.inner.connect_error())
        }
    }

    /// Like [`outage`](Self::outage), but names the cause of redirects even while other connections are down.
    fn outage_of_waiter(&self, timer: &OutageTimer) -> String {
        if self.is_leader_full() || !timer.is_redirected(now()) {
            return self.outage();
        }
        match self.inner.unknown_leader() {
            Some(leader) => unlisted(&leader).message,
            None => NOT_SERVING.to_owned(),
        }
    }

    fn is_leader_full(&self) -> bool {
        self.inner.last_failure() == Some(ticketing_tokio::Failure::TooManyConnections)
    }

    /// Warns while no server is available, so that the user does not mistake an outage for a held lock.
    async fn report_outages(
        &self,
        timer: &mut OutageTimer,
        redirects: impl Fn() -> u64,
        warn: &impl Fn(&str),
    ) -> ! {
        loop {
            sleep(POLL_INTERVAL).await;
            let is_reached = self.is_ready() && !self.is_leader_full();
            // `all_certificates_rejected` reports the servers that respond but cannot be used.
            let is_reported = !Unusable::among(&self.inner.failures(), self.has_secret).is_empty();
            if timer.poll(now(), !is_reached && !is_reported, redirects()) {
                warn(&format!("{}; retrying", self.outage_of_waiter(timer)));
            }
        }
    }

    /// Resolves if every server's certificate is rejected and no connection has ever succeeded, since
    /// retrying would not help. Until then, warns once about each persistent connection error.
    async fn all_certificates_rejected(&self, warn: &impl Fn(&str)) -> String {
        let mut reported = Vec::new();
        let mut seen = Vec::new();
        loop {
            self.was_extended.set(self.has_used_extension());
            let failures = self.inner.failures();
            let unusable = Unusable::among(&failures, self.has_secret);
            if self.inner.stats().sessions == 0 && are_all_certificates_rejected(&failures) {
                let reasons: Vec<String> = unusable.iter().map(ToString::to_string).collect();
                return format!("{}; nothing was sent", reasons.join("; "));
            }
            for server in &unusable {
                // Wait one more poll before reporting a refused secret: rereading its file may fix it.
                if !reported.contains(server) && (!server.refuses_secret() || seen.contains(server)) {
                    warn(&format!("{server}; retrying"));
                    reported.push(server.clone());
                }
            }
            seen = unusable;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Releases the lock of a process that has died, whose lease lasts until `valid_until`.
    pub(crate) async fn release_with_retries(&self, key: &str, token: Token, valid_until: Instant) {
        if self.release(key, token).await.is_err() {
            retry_release(&self.inner, key, token, valid_until).await;
        }
    }

    /// Reports the result of a job whose process has died. This is best effort (`JB-8`).
    pub(crate) async fn report(&self, key: &str, token: Token, request_id: RequestId, report: Report) {
        if let Ok(reporting) = self.inner.report(key, token, request_id, report) {
            drop(reporting.await);
        }
    }

    /// Releases a lock by key and token.
    pub(crate) async fn release(&self, key: &str, token: Token) -> Result<Released, Failure> {
        let releasing = self.inner.release(key, token).map_err(Failure::usage)?;
        releasing.await.map_err(|error| match error {
            ReleaseError::Unconfirmed => self.unconfirmed(error, "released"),
            ReleaseError::WrongService(error) => self.wrong_service(error),
            ReleaseError::Forbidden => Failure::new(exit::AUTH, error),
            _ => Failure::internal(error),
        })
    }

    /// Renews a lock without its ticket. Returns the new expiry, or `None` if the lock is not held.
    pub(crate) async fn renew(
        &self,
        key: &str,
        token: Token,
        request_id: RequestId,
        lease: Duration,
    ) -> Result<Option<Instant>, Failure> {
        match self.inner.renew(key, token, request_id, lease).map_err(Failure::usage)?.await {
            Ok(valid_until) => Ok(Some(valid_until)),
            Err(CallError::NotHeld) => Ok(None),
            Err(CallError::WrongService(error)) => Err(self.wrong_service(error)),
            Err(CallError::Unsupported) => Err(unsupported("renewal")),
            Err(error @ CallError::Busy) => Err(Failure::new(exit::NOT_ACQUIRED, error)),
            Err(error @ CallError::StorageFailed) => Err(Failure::new(exit::STORAGE_FAILED, error)),
            Err(error @ CallError::Forbidden) => Err(Failure::new(exit::AUTH, error)),
            Err(error @ (CallError::Unconfirmed | CallError::Auth)) => {
                Err(self.unconfirmed(error, "renewed"))
            }
            Err(error) => Err(Failure::internal(error)),
        }
    }

    /// Explains why no server confirmed that the lock was released or renewed.
    fn unconfirmed(&self, error: impl fmt::Display, done: &str) -> Failure {
        let unusable = Unusable::among(&self.inner.failures(), self.has_secret);
        if let Some(server) = unusable.iter().find(|server| server.is_refusal()) {
            let advice = &self.secret_advice;
            return Failure::new(exit::AUTH, format_args!("{server}{advice}; nothing was {done}"));
        }
        if let Some(leader) = self.inner.unknown_leader() {
            return Failure { code: exit::UNKNOWN, ..unlisted(&leader) };
        }
        if self.inner.stats().sessions > 0 {
            return Failure::new(exit::UNKNOWN, error);
        }
        let why = self.inner.connect_error();
        Failure::new(exit::NO_SERVER, format_args!("{}; nothing was {done}", self.unreached(why)))
    }

    /// Returns whether a connection has negotiated the extended protocol.
    pub(crate) fn has_used_extension(&self) -> bool {
        self.was_extended.get() || self.inner.is_extended()
    }

    /// Returns whether a connection is ready for requests.
    pub(crate) fn is_ready(&self) -> bool {
        self.inner.is_ready()
    }

    /// Sends the pending releases and closes the connections.
    pub(crate) async fn close(&self) {
        self.inner.close().await;
    }

    /// Explains why no server was reached, using the last connect error if there is one.
    fn unreached(&self, why: Option<Arc<str>>) -> String {
        for (address, failure) in self.inner.failures() {
            if let Some(failure @ ticketing_tokio::Failure::ClosedEarly) = failure {
                return format!("no server could be reached: {}: {failure}", Escaped(&address));
            }
        }
        if self.inner.stats().sessions == 0
            && let Some(mistake) = wrong_port::explain(&self.addresses, self.tls.as_ref())
        {
            return mistake;
        }
        let refusal = self.inner.last_failure().filter(|failure| failure.is_persistent());
        match why {
            Some(why) => format!("no server could be reached: {why}"),
            None if let Some(refusal) = refusal => format!("no usable connection: {refusal}"),
            None if self.tls.is_none() => {
                "no server responded; check the network, DNS, and whether the server requires --tls or has \
                 reached --max-connections"
                    .to_owned()
            }
            None => {
                "no server responded; check the network, DNS and the server's --max-connections".to_owned()
            }
        }
    }

    fn describe_failure(&self, error: AcquireError, request: &Request, timer: &OutageTimer) -> NotAcquired {
        let code = match error {
            AcquireError::Timeout { unreached: Some(Unreached { unknown_leader: Some(leader), .. }) } => {
                return NotAcquired::Other(unlisted(&leader));
            }
            AcquireError::Timeout {
                unreached: Some(Unreached { failure: Some(ticketing_tokio::Failure::TooManyConnections), .. }),
            } => return NotAcquired::Other(Failure::new(exit::NO_SERVER, FULL)),
            AcquireError::Timeout { unreached: Some(unreached) } if unreached.is_unserved() => {
                return NotAcquired::Other(Failure::new(exit::NO_SERVER, NOT_SERVING));
            }
            AcquireError::Timeout { unreached: Some(unreached) } => {
                let why = self.unreached(unreached.connect_error);
                return NotAcquired::Other(Failure::new(exit::NO_SERVER, why));
            }
            AcquireError::Timeout { .. } | AcquireError::Blocked { .. } | AcquireError::Busy => {
                return NotAcquired::Definite(error);
            }
            AcquireError::InsufficientLease { left, needed, .. } => {
                return NotAcquired::TooLate { left, needed };
            }
            AcquireError::InvalidKey(_) | AcquireError::UnsupportedDuration(_) => exit::USAGE,
            AcquireError::Auth if !self.has_secret => {
                return NotAcquired::Other(Failure::new(exit::AUTH, exit::NO_SECRET));
            }
            AcquireError::Auth => {
                return NotAcquired::Other(Failure::new(
                    exit::AUTH,
                    format_args!("{error}{}", self.secret_advice),
                ));
            }
            AcquireError::WrongService(error) => return NotAcquired::Other(self.wrong_service(error)),
            AcquireError::StorageFailed => exit::STORAGE_FAILED,
            AcquireError::Forbidden => exit::AUTH,
            AcquireError::Unsupported => {
                return NotAcquired::Other(match request.sharing_option {
                    Some(option) => unsupported_sharing(option),
                    None => unsupported(request.extended_feature.unwrap_or("the request")),
                });
            }
            AcquireError::Protocol(_) => exit::NO_SERVER,
            AcquireError::Indeterminate => {
                let why = "the outcome is unknown; if the lock was granted, it may stay held until its \
                     lease expires";
                let is_refused = self.inner.last_failure() == Some(ticketing_tokio::Failure::Auth);
                let cause = if is_refused { "the server refused the secret, and " } else { "" };
                let mut message = format!("{cause}{why}");
                if timer.is_in_outage(now()) || self.is_leader_full() {
                    message = format!("{message}; {}", self.outage_of_waiter(timer));
                }
                return NotAcquired::Other(Failure::new(exit::UNKNOWN, message));
            }
            _ => exit::INTERNAL,
        };
        NotAcquired::Other(Failure::new(code, error))
    }
}

/// Runs a client subcommand on a single-threaded runtime.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format_args!("cannot start the async runtime: {error}")))?;
    let result = runtime.block_on(work);
    // Do not wait for a pending DNS lookup.
    runtime.shutdown_background();
    result
}

fn unlisted(leader: &str) -> Failure {
    let leader = Escaped(leader);
    let why = format!("redirected to leader {leader}; add that address to --server or TICKETING_SERVERS");
    Failure::new(exit::NO_SERVER, why)
}

fn unsupported(feature: &str) -> Failure {
    let why = format!(
        "{feature} needs the extended protocol, which the server does not offer; upgrade every node, and \
         check that none is limited to the base protocol"
    );
    Failure::new(exit::UNSUPPORTED, why)
}

fn unsupported_sharing(feature: &str) -> Failure {
    let why = format!(
        "{feature} needs the sharing feature, which the server does not offer; upgrade every node, and \
         check that none is limited to the base protocol"
    );
    Failure::new(exit::UNSUPPORTED, why)
}

/// Repeats an unconfirmed release while the servers may be electing a leader. Returns whether it was
/// confirmed.
async fn retry_release(
    client: &ticketing_tokio::Client,
    key: &str,
    token: Token,
    valid_until: Instant,
) -> bool {
    let deadline = valid_until.min(now() + ELECTION_LIMIT);
    let redirected = Some(ticketing_tokio::Failure::Redirected);
    let responds = || client.is_extended() || client.failures().iter().any(|(_, why)| *why == redirected);
    while now() < deadline && responds() {
        let Ok(releasing) = client.release(key, token) else { break };
        match releasing.await {
            Err(ReleaseError::Unconfirmed) => sleep(POLL_INTERVAL).await,
            result => return result.is_ok(),
        }
    }
    false
}

impl Held {
    pub(crate) const fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    pub(crate) fn token(&self) -> Token {
        self.ticket.token()
    }

    pub(crate) const fn slot(&self) -> u16 {
        self.ticket.slot()
    }

    pub(crate) fn request_id(&self) -> Option<RequestId> {
        self.ticket.request_id()
    }

    /// Returns the end of the last confirmed lease.
    pub(crate) fn valid_until(&self) -> Instant {
        self.ticket.expires_at()
    }

    /// Returns whether the server refused a renewal because the lock is no longer held.
    pub(crate) fn is_lost(&self) -> bool {
        self.ticket.loss() == Some(Loss::NotHeld)
    }

    /// Returns whether the lease has reached `--max-hold` and cannot be extended.
    pub(crate) fn is_at_max_hold(&self, plan: Plan) -> bool {
        let hold_time = self.valid_until().saturating_since(self.since) + kill_ahead(plan.lease);
        plan.max_hold.is_some_and(|max_hold| hold_time >= max_hold)
    }

    /// Extends the hold to at least `lease` from now.
    pub(crate) async fn renew_for(&self, lease: Duration) -> Result<Instant, CallError> {
        self.ticket.renew_for(lease).await
    }

    /// Returns why the server has been refusing to renew the lease.
    pub(crate) fn renewal_refusal(&self) -> Option<&'static str> {
        Some(match self.ticket.renewal_error()? {
            CallError::Auth => "the lease could not be renewed because the server refused the secret,",
            CallError::Forbidden => {
                "the lease could not be renewed because the secret no longer covers every key of the lock,"
            }
            CallError::StorageFailed => {
                "the lease could not be renewed because the server cannot write its state,"
            }
            _ => "the server refused to renew the lease",
        })
    }

    /// Stops renewing, and leaves the lock held.
    pub(crate) fn keep(self) {
        self.ticket.detach();
    }

    /// Releases the lock. After the first 5 s, `interrupt` stops further attempts.
    pub(crate) async fn release(self, interrupt: impl Future) -> Outcome {
        if self.is_lost() {
            self.keep();
            return Outcome::Lost;
        }
        let key = self.ticket.key().to_owned();
        let token = self.token();
        let valid_until = self.valid_until();
        match self.ticket.release().await {
            Ok(Released::Released) => Outcome::Released,
            Ok(Released::NotHeld) if now() < valid_until => Outcome::Lost,
            Ok(Released::NotHeld) => Outcome::Late,
            Ok(Released::Over) => Outcome::Over,
            Err(_) => {
                let is_confirmed = tokio::select! {
                    is_confirmed = retry_release(&self.client, &key, token, valid_until) => is_confirmed,
                    _ = interrupt => false,
                };
                let left = valid_until.saturating_since(now());
                if is_confirmed { Outcome::Over } else { Outcome::Unconfirmed { left } }
            }
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Released => f.write_str("released"),
            Self::Lost => {
                f.write_str("the lock was lost while the command ran; another client may have held it")
            }
            Self::Late => f.write_str("the lease expired before the release"),
            Self::Over => f.write_str("released, probably by an earlier attempt whose response was lost"),
            Self::Unconfirmed { left } if left.is_zero() => {
                f.write_str("release not confirmed; the lease has expired")
            }
            Self::Unconfirmed { left } => {
                let left = seconds(*left);
                write!(f, "release not confirmed; the lock may stay held until its lease expires in {left}")
            }
        }
    }
}
