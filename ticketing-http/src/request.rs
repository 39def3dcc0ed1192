//! Parses the body of a lock operation.

use std::time::Duration;

use ticketing_proto::client::LockOptions;
use ticketing_proto::id::{Position, RequestId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::limits::Lease;
use ticketing_proto::server::Credential;
use ticketing_proto::sharing::Version;

use crate::fields::{self, Fields};
use crate::limits::{LEADER_TIMEOUT, RESPONSE_GRACE};
use crate::problem::{Code, Problem};

/// A lock operation of the API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Operation {
    /// `POST /v1/acquire`
    Acquire,
    /// `POST /v1/renew`
    Renew,
    /// `POST /v1/release`
    Release,
    /// `POST /v1/cancel`
    Cancel,
    /// `POST /v1/watch`
    Watch,
}

/// A validated request.
#[derive(Debug)]
pub struct Request(pub(crate) Kind);

#[derive(Debug)]
pub(crate) enum Kind {
    Acquire { keys: Vec<Key>, options: Box<LockOptions>, terms: AcquireTerms },
    Renew { keys: Vec<Key>, token: Token, request_id: RequestId, lease: Lease },
    Release { keys: Vec<Key>, token: Token },
    Cancel(RequestId),
    Watch { key: Key, version: Option<Version>, wait: Duration },
}

/// The fields of an acquire that its response depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcquireTerms {
    pub(crate) request_id: RequestId,
    /// Whether the caller chose the request id, and can therefore repeat the request.
    pub(crate) may_repeat: bool,
    pub(crate) wait: Duration,
    pub(crate) lease: Duration,
    pub(crate) poll: Option<Duration>,
    pub(crate) position: Option<Position>,
}

impl Request {
    /// Parses a JSON body. `random` supplies the request id of an acquire that has none.
    ///
    /// # Errors
    /// Returns the response for an invalid body, or the error of `random`.
    pub fn parse(
        operation: Operation,
        body: &[u8],
        random: impl FnOnce() -> Result<[u8; 16], Problem>,
    ) -> Result<Self, Problem> {
        Ok(Self(match operation {
            Operation::Acquire => parse_acquire(body, random)?,
            Operation::Renew => {
                let given = Fields::parse(body, &["key", "keys", "token", "request_id", "lease"])?;
                Kind::Renew {
                    keys: given.key_set()?,
                    token: given.required("token", fields::token)?,
                    request_id: given.required("request_id", fields::request_id)?,
                    lease: given.optional("lease", fields::lease)?.unwrap_or_default(),
                }
            }
            Operation::Release => {
                let given = Fields::parse(body, &["key", "keys", "token", "request_id"])?;
                // The token identifies the hold. The id is accepted so that one body can serve renewal and release.
                given.optional("request_id", fields::request_id)?;
                Kind::Release { keys: given.key_set()?, token: given.required("token", fields::token)? }
            }
            Operation::Cancel => Kind::Cancel(
                Fields::parse(body, &["request_id"])?.required("request_id", fields::request_id)?,
            ),
            Operation::Watch => {
                let given = Fields::parse(body, &["key", "version", "wait"])?;
                Kind::Watch {
                    key: given.required("key", fields::key)?,
                    version: given.optional("version", fields::version)?,
                    wait: given.optional("wait", fields::wait)?.unwrap_or_default(),
                }
            }
        }))
    }

    /// Checks the keys in the request. The leader checks the other keys of a hold, and those of a cancelled request.
    pub(crate) fn is_allowed_by(&self, credential: &Credential) -> bool {
        match &self.0 {
            Kind::Acquire { keys, .. } | Kind::Renew { keys, .. } | Kind::Release { keys, .. } => {
                keys.iter().all(|key| credential.covers(key.as_key_ref()))
            }
            Kind::Watch { key, .. } => credential.can_watch(key.as_key_ref()),
            Kind::Cancel(_) => !credential.is_read_only(),
        }
    }

    /// Returns whether the request keeps or ends a hold, and therefore must get through under any load.
    pub(crate) const fn is_for_hold(&self) -> bool {
        matches!(self.0, Kind::Renew { .. } | Kind::Release { .. } | Kind::Cancel(_))
    }

    /// Returns whether the request can stay pending for more than a few seconds.
    pub(crate) const fn may_wait(&self) -> bool {
        match &self.0 {
            Kind::Acquire { terms, .. } => !terms.wait.is_zero(),
            Kind::Watch { version, wait, .. } => version.is_some() && !wait.is_zero(),
            _ => false,
        }
    }

    /// Completes an error that ends the request before the leader has answered.
    pub(crate) fn interrupted(&self, problem: Problem) -> Problem {
        match &self.0 {
            Kind::Acquire { terms, .. } => problem.with_request_id(terms.request_id),
            _ => problem,
        }
    }
}

fn parse_acquire(body: &[u8], random: impl FnOnce() -> Result<[u8; 16], Problem>) -> Result<Kind, Problem> {
    let given = Fields::parse(
        body,
        &["key", "keys", "wait", "lease", "label", "request_id", "poll", "position", "limit", "shared"],
    )?;
    let keys = given.key_set()?;
    let chosen_id = given.optional("request_id", fields::request_id)?;
    let terms = AcquireTerms {
        request_id: chosen_id.map_or_else(|| random().map(uuid), Ok)?,
        may_repeat: chosen_id.is_some(),
        wait: given.optional("wait", fields::wait)?.unwrap_or_default(),
        lease: given.optional("lease", fields::lease)?.unwrap_or_default().duration(),
        poll: given.optional("poll", fields::poll)?,
        position: given.optional("position", fields::position)?,
    };
    if terms.poll.is_some() && !terms.may_repeat {
        return Err(Problem::of_field(
            Code::InvalidField,
            "request_id",
            "this field is required with `poll`",
        ));
    }
    let mut options = LockOptions::new(Duration::ZERO)
        .wait(terms.wait)
        .lease(terms.lease)
        .label(given.optional("label", fields::label)?.unwrap_or_default())
        .request_id(terms.request_id)
        .response_grace(RESPONSE_GRACE)
        .leader_timeout(LEADER_TIMEOUT)
        .explain_timeout()
        .long_wait()
        .unless_full();
    if let Some(limit) = given.optional("limit", fields::limit)? {
        options = options.limit(limit);
    }
    if given.optional("shared", fields::flag)? == Some(true) {
        options = options.shared();
    }
    if let Some(position) = terms.position {
        options = options.position(position);
    }
    Ok(Kind::Acquire { keys, options: Box::new(options), terms })
}

/// Turns random bytes into a version 4 UUID.
fn uuid(mut bytes: [u8; 16]) -> RequestId {
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    RequestId::from_bytes(bytes).expect("the version bits are not 0")
}
