use alloc::vec::Vec;

use super::frame::{Fields, Frame, Malformed, encode, push_prefixed, set_len};
use super::reason::Reason;
use crate::checkpoint::{MAX_NUMBER, Report, RunResult};
use crate::id::{Position, RequestId, Token};
use crate::key::{KeyRef, Keys};
use crate::label::Label;
use crate::limits::Lease;
use crate::scan;
use crate::sharing::{Limit, Version};
use crate::wire::FromClient;

/// The length of an acquire's stamp, request ID, attempt, wait and lease.
const HEAD_LEN: usize = 25;

/// A request from a client (`XF-1`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Request<'a> {
    /// `A`: acquires a lock, or resumes an earlier acquire.
    Acquire(Acquire<'a>),
    /// `R`: releases a hold.
    Release {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The fencing token. 0 never matches a hold.
        token: u64,
        /// Any key of the hold.
        key: KeyRef<'a>,
    },
    /// `K`: extends a hold (`XR-1`).
    Renew {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The request ID of the acquire.
        request: RequestId,
        /// The fencing token. 0 never matches a hold.
        token: u64,
        /// The minimum remaining lease after the renewal.
        lease: Lease,
        /// Any key of the hold.
        key: KeyRef<'a>,
    },
    /// `C`: removes the waiter or releases the hold, and finishes the request ID (`XA-3`).
    Cancel {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The request ID of the acquire.
        request: RequestId,
    },
    /// `W`: gives up one copy of an acquire without affecting the others (`XA-5`).
    Withdraw {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The request ID of the acquire.
        request: RequestId,
        /// The frame ID of that copy on this connection.
        acquire: u64,
        /// The token that the copy was granted, if any.
        token: Option<Token>,
    },
    /// `P`: checks that the connection is alive (`XF-4`).
    Ping {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
    },
    /// `G`: an acquire with a limit (`SH-12`).
    AcquireLimited {
        /// The fields that it shares with `A`.
        acquire: Acquire<'a>,
        /// The limit. It is 1 for a key set.
        limit: Limit,
    },
    /// `O`: asks for the holders of a key, optionally after they have changed (`WA-1`, `WA-2`).
    Query {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The maximum time to wait for a change, in seconds.
        wait: u16,
        /// The key.
        key: KeyRef<'a>,
        /// The version that the client knows. Without one, the query does not wait.
        version: Option<Version>,
    },
    /// `X`: removes a waiting query (`WA-6`).
    Stop {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The frame ID of the query on this connection.
        query: u64,
    },
    /// `V`: raises a key's checkpoint, and reads it (`CP-2`).
    Advance {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The request ID of the acquire.
        request: RequestId,
        /// The fencing token. 0 never matches a hold.
        token: u64,
        /// The number to record, up to [`MAX_NUMBER`]. 0 only reads.
        number: u64,
        /// The time to store with the number, in seconds since the Unix epoch, up to [`MAX_NUMBER`].
        time: u64,
        /// The key of the hold.
        key: KeyRef<'a>,
    },
    /// `J`: an advance with a job's result and due time (`JB-15`).
    Report {
        /// The nonzero frame ID, echoed in the reply.
        id: u64,
        /// The request ID of the acquire.
        request: RequestId,
        /// The fencing token. 0 never matches a hold.
        token: u64,
        /// The key of the hold.
        key: KeyRef<'a>,
        /// The report, whose number and times are at most [`MAX_NUMBER`].
        report: Report,
    },
}

/// One copy of a resumable acquire (`XA-2`). The fields are those of the frame, whose format is fixed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acquire<'a> {
    /// The nonzero frame ID, echoed in the replies.
    pub id: u64,
    /// The highest stamp received on this connection, initially 0 (`XA-4`).
    pub stamp: u32,
    /// The ID that all copies share.
    pub request: RequestId,
    /// 0 for the first copy, and higher for each later one.
    pub attempt: u16,
    /// The maximum time in the queue, in seconds.
    pub wait: u16,
    /// The requested lease.
    pub lease: Lease,
    /// The holder label.
    pub label: Label,
    /// The keys to acquire.
    pub keys: Keys<'a>,
    /// The position that an earlier copy was given (`XA-7`).
    pub position: Option<Position>,
}

/// A well-formed frame with an invalid field (`XF-2`). It needs a reply, and the connection stays open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Refused {
    /// The frame ID.
    pub id: u64,
    /// The first invalid field.
    pub reason: Reason,
}

/// The reason why a frame is not a request. A malformed frame takes precedence, so a parser reads every field
/// before it validates any.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Invalid {
    Malformed(Malformed),
    Refused(Refused),
}

impl From<Malformed> for Invalid {
    fn from(malformed: Malformed) -> Self {
        Self::Malformed(malformed)
    }
}

impl<'a> Request<'a> {
    /// Parses a frame. An invalid field yields `Ok(Err(_))`.
    ///
    /// # Errors
    /// Returns [`Malformed`] for ID 0, or if the length does not match the fields.
    pub fn parse(frame: Frame<'a, FromClient>) -> Result<Result<Self, Refused>, Malformed> {
        match Self::parse_any(frame) {
            Ok(request) => Ok(Ok(request)),
            Err(Invalid::Refused(refused)) => Ok(Err(refused)),
            Err(Invalid::Malformed(malformed)) => Err(malformed),
        }
    }

    /// Like [`parse`](Self::parse), with one level of errors.
    #[inline]
    pub(crate) fn parse_any(frame: Frame<'a, FromClient>) -> Result<Self, Invalid> {
        let mut fields = frame.fields();
        let id = fields.id()?;
        let request = match frame.op() {
            b'A' => return Acquire::parse(frame).map(Self::Acquire),
            b'G' => {
                let limit = Limit::new(fields.u16()?);
                let acquire = Acquire::from_fields(id, fields)?;
                let limit = limit.filter(|limit| limit.is_exclusive() || acquire.keys.as_slice().len() == 1);
                return Ok(Self::AcquireLimited {
                    acquire,
                    limit: limit.ok_or(refused(id, Reason::BadLimit))?,
                });
            }
            b'R' => return parse_release(frame).map(|(id, token, key)| Self::Release { id, token, key }),
            b'K' => {
                let request = request_id(&mut fields)?;
                let token = fields.u64()?;
                let lease = lease(&mut fields)?;
                let key = key(&mut fields)?;
                request.and_then(|request| Ok(Self::Renew { id, request, token, lease: lease?, key: key? }))
            }
            b'C' => request_id(&mut fields)?.map(|request| Self::Cancel { id, request }),
            b'W' => {
                let request = request_id(&mut fields)?;
                let acquire = fields.u64()?;
                let token = Token::new(fields.u64()?);
                request.map(|request| Self::Withdraw { id, request, acquire, token })
            }
            b'P' => Ok(Self::Ping { id }),
            b'O' => {
                let wait = fields.u16()?;
                let key = key(&mut fields)?;
                let version =
                    if fields.is_empty() { None } else { Some(Version::from_bytes(fields.array()?)) };
                key.map(|key| Self::Query { id, wait, key, version })
            }
            b'X' => Ok(Self::Stop { id, query: fields.u64()? }),
            b'V' => {
                let request = request_id(&mut fields)?;
                let token = fields.u64()?;
                let checkpoint = number(&mut fields)?;
                let time = number(&mut fields)?;
                let key = key(&mut fields)?;
                request.and_then(|request| {
                    Ok(Self::Advance { id, request, token, number: checkpoint?, time: time?, key: key? })
                })
            }
            b'J' => parse_report(id, &mut fields)?,
            op => return Err(Malformed::UnknownOp { op }.into()),
        };
        fields.finish()?;
        request.map_err(|reason| refused(id, reason))
    }

    /// Returns the frame ID.
    #[must_use]
    pub const fn id(&self) -> u64 {
        match *self {
            Self::Acquire(Acquire { id, .. })
            | Self::AcquireLimited { acquire: Acquire { id, .. }, .. }
            | Self::Query { id, .. }
            | Self::Stop { id, .. }
            | Self::Advance { id, .. }
            | Self::Report { id, .. }
            | Self::Release { id, .. }
            | Self::Renew { id, .. }
            | Self::Cancel { id, .. }
            | Self::Withdraw { id, .. }
            | Self::Ping { id } => id,
        }
    }

    /// Appends the frame.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let id = self.id().to_be_bytes();
        match *self {
            Self::Acquire(ref acquire) => acquire.encode(out),
            Self::Release { token, key, .. } => {
                let key = key.as_bytes();
                encode(out, b'R', [&id, &token.to_be_bytes(), &[key.len() as u8], key]);
            }
            Self::Renew { request, token, lease, key, .. } => {
                let token = token.to_be_bytes();
                let key = key.as_bytes();
                encode(out, b'K', [&id, &request.expose(), &token, &[lease.secs(), key.len() as u8], key]);
            }
            Self::Cancel { request, .. } => encode(out, b'C', [&id, &request.expose()]),
            Self::Withdraw { request, acquire, token, .. } => {
                let token = token.map_or(0, Token::value).to_be_bytes();
                encode(out, b'W', [&id, &request.expose(), &acquire.to_be_bytes(), &token]);
            }
            Self::Ping { .. } => encode(out, b'P', [&id]),
            Self::AcquireLimited { ref acquire, limit } => acquire.encode_with_limit(limit, out),
            Self::Query { wait, key, version, .. } => {
                let key = key.as_bytes();
                let version = version.map(Version::to_bytes);
                let version = version.as_slice().as_flattened();
                encode(out, b'O', [&id, &wait.to_be_bytes(), &[key.len() as u8], key, version]);
            }
            Self::Stop { query, .. } => encode(out, b'X', [&id, &query.to_be_bytes()]),
            Self::Advance { request, token, number, time, key, .. } => {
                let numbers = [token, number, time].map(u64::to_be_bytes);
                let key = key.as_bytes();
                encode(out, b'V', [&id, &request.expose(), numbers.as_flattened(), &[key.len() as u8], key]);
            }
            Self::Report { id, request, token, key, ref report } => {
                encode_report(id, request, token, key, report, out);
            }
        }
    }
}

impl<'a> Acquire<'a> {
    /// Parses an `A` frame.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(crate) fn parse(frame: Frame<'a, FromClient>) -> Result<Self, Invalid> {
        let mut fields = frame.fields();
        Self::from_fields(fields.id()?, fields)
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn from_fields(id: u64, mut fields: Fields<'a>) -> Result<Self, Invalid> {
        let mut head = Fields::new(fields.slice(HEAD_LEN)?);
        let stamp = head.u32()?;
        let request = head.array()?;
        let attempt = head.u16()?;
        let wait = head.u16()?;
        let lease = head.u8()?;
        let label = fields.prefixed()?;
        let count = fields.u8()?;
        let mut key_fields = fields;
        for _ in 0..count {
            fields.prefixed()?;
        }
        let position = if fields.is_empty() { None } else { Some(Position::from_bytes(fields.array()?)) };
        fields.finish()?;

        let Some(request) = RequestId::from_bytes(request) else {
            return Err(refused(id, Reason::BadRequestId));
        };
        let Some(lease) = Lease::from_secs(lease) else { return Err(refused(id, Reason::BadLease)) };
        let Ok(label) = Label::from_bytes(label) else { return Err(refused(id, Reason::BadLabel)) };
        let keys = match count {
            1 => Keys::one(valid_key(id, key_fields.prefixed()?)?),
            _ => key_set(id, count, key_fields)?,
        };
        Ok(Self { id, stamp, request, attempt, wait, lease, label, keys, position })
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_as(b'A', [], out);
    }

    /// Appends the frame of [`Request::AcquireLimited`].
    pub fn encode_with_limit(&self, limit: Limit, out: &mut Vec<u8>) {
        self.encode_as(b'G', limit.get().to_be_bytes(), out);
    }

    fn encode_as<const N: usize>(&self, op: u8, limit: [u8; N], out: &mut Vec<u8>) {
        let start = out.len();
        let label = self.label.as_bytes();
        let keys = self.keys.as_slice();
        encode(out, op, [&self.id.to_be_bytes(), &limit]);
        let mut head = [0; HEAD_LEN];
        head[..4].copy_from_slice(&self.stamp.to_be_bytes());
        head[4..20].copy_from_slice(&self.request.expose());
        head[20..22].copy_from_slice(&self.attempt.to_be_bytes());
        head[22..24].copy_from_slice(&self.wait.to_be_bytes());
        head[24] = self.lease.secs();
        out.extend_from_slice(&head);
        out.push(label.len() as u8);
        if !label.is_empty() {
            out.extend_from_slice(label);
        }
        out.push(keys.len() as u8);
        for key in keys {
            push_prefixed(out, key.as_bytes());
        }
        if let Some(position) = self.position {
            out.extend_from_slice(&position.to_bytes());
        }
        set_len(out, start);
    }
}

/// Parses an `R` frame into its ID, token and key.
#[cfg_attr(not(ticketing_small), inline(always))]
pub(crate) fn parse_release(frame: Frame<'_, FromClient>) -> Result<(u64, u64, KeyRef<'_>), Invalid> {
    let mut fields = frame.fields();
    let id = fields.id()?;
    let token = fields.u64()?;
    let key = fields.prefixed()?;
    fields.finish()?;
    Ok((id, token, valid_key(id, key)?))
}

#[cold]
fn parse_report<'a>(id: u64, fields: &mut Fields<'a>) -> Parsed<Request<'a>> {
    let request = request_id(fields)?;
    let token = fields.u64()?;
    let result = fields.u8()?;
    let [number, time, due] = [number(fields)?, number(fields)?, number(fields)?];
    let key = key(fields)?;
    let result = match (result, fields.prefixed()?) {
        (0, []) => Ok(RunResult::Success),
        (1, []) => Ok(RunResult::Start),
        (2, reason) => Label::from_bytes(reason).map(RunResult::Failure).map_err(|_| Reason::BadResult),
        _ => Err(Reason::BadResult),
    };
    Ok(request.and_then(|request| {
        let report = Report::new(result?, number?, time?, due?);
        Ok(Request::Report { id, request, token, key: key?, report })
    }))
}

#[cold]
fn encode_report(
    id: u64,
    request: RequestId,
    token: u64,
    key: KeyRef<'_>,
    report: &Report,
    out: &mut Vec<u8>,
) {
    let (result, reason) = match &report.result {
        RunResult::Success => (0, &[][..]),
        RunResult::Start => (1, &[][..]),
        RunResult::Failure(reason) => (2, reason.as_bytes()),
    };
    let start = out.len();
    let numbers = [report.number, report.time, report.due].map(u64::to_be_bytes);
    let token = token.to_be_bytes();
    encode(out, b'J', [&id.to_be_bytes(), &request.expose(), &token, &[result], numbers.as_flattened()]);
    push_prefixed(out, key.as_bytes());
    push_prefixed(out, reason);
    set_len(out, start);
}

const fn refused(id: u64, reason: Reason) -> Invalid {
    Invalid::Refused(Refused { id, reason })
}

#[cfg_attr(not(ticketing_small), inline(always))]
fn valid_key(id: u64, bytes: &[u8]) -> Result<KeyRef<'_>, Invalid> {
    KeyRef::new_scanned(bytes, scan::first_non_plain(bytes).is_none())
        .map_err(|_| refused(id, Reason::BadKey))
}

#[inline(never)]
fn key_set(id: u64, count: u8, mut fields: Fields<'_>) -> Result<Keys<'_>, Invalid> {
    let keys = (0..count).map(|_| valid_key(id, fields.prefixed()?)).collect::<Result<_, _>>()?;
    Keys::set(keys).map_err(|_| refused(id, Reason::BadKeys))
}

/// A field that was read, and is valid or not.
type Parsed<T> = Result<Result<T, Reason>, Malformed>;

#[inline]
fn request_id(fields: &mut Fields<'_>) -> Parsed<RequestId> {
    Ok(RequestId::from_bytes(fields.array()?).ok_or(Reason::BadRequestId))
}

#[inline]
fn lease(fields: &mut Fields<'_>) -> Parsed<Lease> {
    Ok(Lease::from_secs(fields.u8()?).ok_or(Reason::BadLease))
}

fn number(fields: &mut Fields<'_>) -> Parsed<u64> {
    Ok(Some(fields.u64()?).filter(|&number| number <= MAX_NUMBER).ok_or(Reason::BadNumber))
}

#[inline]
fn key<'a>(fields: &mut Fields<'a>) -> Parsed<KeyRef<'a>> {
    Ok(KeyRef::new(fields.prefixed()?).map_err(|_| Reason::BadKey))
}
