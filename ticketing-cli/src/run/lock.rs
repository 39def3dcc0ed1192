//! The lock, as `run` uses it: one client, one acquire, one release.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ticketing_program::Escaped;
use ticketing_proto::client::Unreached;
use ticketing_proto::tls::ClientTls;
use ticketing_tokio::{
    AcquireError, AcquireOptions, Instant, ReleaseError, Released, Secret, Ticket, Token, now,
};
use tokio::time::sleep;

use super::rules::{Plan, seconds};
use super::unusable::{Unusable, is_nobody_to_be_trusted};
use crate::exit::{self, Failure};

/// How long past the end of the wait an answer is waited for, so that an ordinary timeout is a certain one (`CA-12`).
const RESPONSE_GRACE: Duration = Duration::from_millis(4500);

/// How often it is looked at why connections fail.
const LOOK: Duration = Duration::from_millis(50);

/// What is wrong when servers answer and none of them grants.
const UNSERVED: &str = "no server is granting locks: a restarted server may be waiting for leases to expire, the cluster \
 may have no leader, or the leader may be missing from --server; check with `ticketing ping`";

/// A client of the servers.
#[derive(Debug)]
pub(crate) struct Client {
    inner: ticketing_tokio::Client,
    is_plain: bool,
    has_secret: bool,
}

/// The lock, held.
#[derive(Debug)]
pub(crate) struct Held(Ticket);

/// The lock was not acquired.
#[derive(Debug)]
pub(crate) enum Missed {
    /// That is certain, and nothing is wrong.
    Certain(AcquireError),
    /// It came so late that too little of the lease was left: so much, where so much is needed.
    TooLate { left: Duration, needed: Duration },
    /// Something is wrong, or it is not certain.
    Otherwise(Failure),
}

impl Missed {
    /// Whether it is certain that nothing is held.
    pub(crate) fn is_certain(&self) -> bool {
        !matches!(self, Self::Otherwise(failure) if failure.code == exit::UNKNOWN)
    }
}

/// How the release ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Released,
    /// The server knew of no such hold although the lease was not over: it has forgotten it, or somebody broke it.
    Lost,
    /// The lease was over before.
    Late,
    /// It is over: most likely by a try of the release that was not answered.
    Over,
    /// No answer came in time. So much of the lease is left, for which it may stay held.
    Unconfirmed {
        left: Duration,
    },
}

impl Client {
    /// Begins to connect.
    pub(crate) fn new(
        addresses: Vec<String>,
        secret: Secret,
        tls: Option<ClientTls>,
    ) -> Result<Self, Failure> {
        let (is_plain, has_secret) = (tls.is_none(), !secret.is_empty());
        let builder = ticketing_tokio::ClientBuilder::new().addresses(addresses).secret(secret);
        let builder = match tls {
            Some(tls) => builder.tls(tls),
            None => builder,
        };
        let inner = builder.build().map_err(Failure::usage)?;
        Ok(Self { inner, is_plain, has_secret })
    }

    /// Asks for the lock. `warn` is told, once each, what is wrong with servers that hardly mend by themselves.
    pub(crate) async fn acquire(&self, key: &str, plan: Plan, warn: &impl Fn(&str)) -> Result<Held, Missed> {
        // An attempt without a wait has 5 s for its transport, and so for its answer too (`CA-6`).
        let grace = if plan.wait.is_zero() { Duration::ZERO } else { RESPONSE_GRACE };
        let options =
            AcquireOptions::new(plan.budget).wait(plan.wait).lease(plan.lease).response_grace(grace);
        tokio::select! {
            biased;
            outcome = self.inner.acquire(key, options) => outcome.map(Held).map_err(|error| self.missed(error)),
            why = self.none_to_trust(warn) => Err(Missed::Otherwise(Failure::new(exit::AUTH, why))),
        }
    }

    /// Ends when no connection could be used from the start on because no server's certificate is accepted: trying
    /// again would not help. Says meanwhile, once each, what is wrong with servers that hardly mend by themselves.
    async fn none_to_trust(&self, warn: &impl Fn(&str)) -> String {
        let mut said = Vec::new();
        loop {
            let failures = self.inner.failures();
            let unusable = Unusable::among(&failures, self.has_secret);
            if self.inner.stats().sessions == 0 && is_nobody_to_be_trusted(&failures) {
                let reasons: Vec<String> = unusable.iter().map(ToString::to_string).collect();
                return format!("{}; nothing was sent", reasons.join("; "));
            }
            for server in unusable {
                if !said.contains(&server) {
                    warn(&format!("{server}; retrying"));
                    said.push(server);
                }
            }
            sleep(LOOK).await;
        }
    }

    /// Gives a lock back that another process was granted.
    pub(crate) async fn give_back(&self, key: &str, token: Token) {
        if let Ok(releasing) = self.inner.release(key, token) {
            // How it ends, nobody is there to hear.
            match releasing.await {
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Gives a lock back that was acquired by its key and token alone.
    pub(crate) async fn release(&self, key: &str, token: Token) -> Result<Released, Failure> {
        let releasing = self.inner.release(key, token).map_err(Failure::usage)?;
        releasing.await.map_err(|error| self.unconfirmed(error))
    }

    /// Why no server has confirmed a release.
    fn unconfirmed(&self, error: ReleaseError) -> Failure {
        let unusable = Unusable::among(&self.inner.failures(), self.has_secret);
        if let Some(server) = unusable.iter().find(|server| server.is_refusal()) {
            return Failure::new(exit::AUTH, format_args!("{server}; nothing was released"));
        }
        if self.inner.stats().sessions > 0 {
            return Failure::new(exit::UNKNOWN, error);
        }
        let why = self.inner.connect_error();
        Failure::new(exit::NO_SERVER, format_args!("{}; nothing was released", self.unreached(why)))
    }

    /// Whether some server can be asked.
    pub(crate) fn is_ready(&self) -> bool {
        self.inner.is_ready()
    }

    /// Takes leave of the servers: what is still to be released goes out.
    pub(crate) async fn close(&self) {
        self.inner.close().await;
    }

    /// Why no server has answered: the last error, or what is silent.
    fn unreached(&self, why: Option<Arc<str>>) -> String {
        match why {
            Some(why) => format!("no server could be reached: {why}"),
            None if self.is_plain => {
                "no server responded; check the network, DNS, and whether the server requires --tls or has \
                 reached --max-connections"
                    .to_owned()
            }
            None => {
                "no server responded; check the network, DNS and the server's --max-connections".to_owned()
            }
        }
    }

    fn missed(&self, error: AcquireError) -> Missed {
        let code = match error {
            AcquireError::Timeout { unreached: Some(Unreached { unknown_leader: Some(leader), .. }) } => {
                let why = format!(
                    "redirected to leader {}; add that address to --server or TICKETING_SERVERS",
                    Escaped(&leader)
                );
                return Missed::Otherwise(Failure::new(exit::NO_SERVER, why));
            }
            AcquireError::Timeout { unreached: Some(unreached) } if unreached.is_unserved() => {
                return Missed::Otherwise(Failure::new(exit::NO_SERVER, UNSERVED));
            }
            AcquireError::Timeout { unreached: Some(unreached) } => {
                let why = self.unreached(unreached.connect_error);
                return Missed::Otherwise(Failure::new(exit::NO_SERVER, why));
            }
            AcquireError::Timeout { .. } | AcquireError::Busy => return Missed::Certain(error),
            AcquireError::InsufficientLease { left, needed, .. } => return Missed::TooLate { left, needed },
            AcquireError::InvalidKey(_) | AcquireError::UnsupportedDuration(_) => exit::USAGE,
            AcquireError::Auth if !self.has_secret => {
                return Missed::Otherwise(Failure::new(exit::AUTH, exit::NO_SECRET));
            }
            AcquireError::Auth => exit::AUTH,
            AcquireError::Protocol(_) => exit::NO_SERVER,
            AcquireError::Indeterminate => {
                let why = "the outcome is unknown; if the lock was granted, it may stay held until its \
                     lease expires";
                return Missed::Otherwise(Failure::new(exit::UNKNOWN, why));
            }
            _ => exit::INTERNAL,
        };
        Missed::Otherwise(Failure::new(code, error))
    }
}

impl Held {
    pub(crate) fn token(&self) -> Token {
        self.0.token()
    }

    pub(crate) fn valid_until(&self) -> Instant {
        self.0.valid_until()
    }

    /// Leaves the lock held: from now on its token is all there is of it.
    pub(crate) fn keep(self) {
        // A ticket that is dropped gives its lock back.
        std::mem::forget(self.0);
    }

    pub(crate) async fn release(self) -> Outcome {
        let valid_until = self.valid_until();
        match self.0.release().await {
            Ok(Released::Released) => Outcome::Released,
            Ok(Released::NotHeld) if now() < valid_until => Outcome::Lost,
            Ok(Released::NotHeld) => Outcome::Late,
            Ok(Released::Over) => Outcome::Over,
            Err(_) => Outcome::Unconfirmed { left: valid_until.saturating_since(now()) },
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
            Self::Unconfirmed { left } => {
                let left = seconds(*left);
                write!(f, "release not confirmed; the lock may stay held until its lease expires in {left}")
            }
        }
    }
}
