//! The messages that peers exchange after the handshake.
//!
//! The encoding is positional, and includes the types that the messages contain. Never change or reorder a released
//! variant: append a new one, raise the [protocol version](super::versions) and convert as [`v1`] does.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::v1;
use crate::order::{MembersError, Order, Report, Survey};
use crate::record::{Ballot, Member, Place, Record};
use crate::state::AgeReport;

/// The greatest length of a message in bytes. One entry fits into it, whatever its length, with what belongs to it.
pub(super) const MAX_MESSAGE: usize = 8 << 20;

/// A request or an answer, with the number by which they belong together.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Numbered<T> {
    pub(super) number: u64,
    pub(super) body: T,
}

/// What a node asks of another one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Append this behind `previous`. Without records it says that its sender leads.
    Append { ballot: Ballot, previous: Option<Place>, records: Vec<Record>, committed: Option<Place> },
    /// Vote for the sender, or, as a trial, say whether you would.
    Vote { ballot: Ballot, last: Option<Place>, is_transfer: bool, is_trial: bool },
    /// Say whether the node `leader` has no connection to you any more, and you would vote for the sender, whose last entry
    /// this is.
    Miss { leader: u64, last: Option<Place> },
    /// Leadership is handed over to the node `to`.
    Transfer { ballot: Ballot, to: u64, last: Option<Place> },
    /// The next part of a snapshot. The first one is at 0, and the last one makes it count.
    Snapshot { ballot: Ballot, at: u64, part: Bytes, is_last: bool },
    /// Found a cluster of these nodes with the sender: ids, addresses for peers, addresses for clients.
    Found { nodes: Vec<(u64, String, String)> },
    /// Join the cluster that the sender leads.
    Join,
    /// Say how you are.
    Report,
    /// Say how all are.
    Survey,
    /// Carry this out, if you lead.
    Order(Order),
    /// You lack what you had confirmed to the sender, who leads.
    Relapsed,
    /// Requests lower bounds on the ages of holds. Since protocol 2.
    Ages,
    /// Turns the connection into a [tunnel](super::tunnel). Since protocol 3.
    Tunnel,
    /// Turns the connection into a [trunk](super::trunk). Since protocol 4.
    Trunk,
    /// Requests a reading of the monotonic clock. Since protocol 4.
    Clock,
}

impl Request {
    /// Returns the protocol version that introduced the request.
    pub(super) const fn protocol(&self) -> u16 {
        match self {
            Self::Trunk | Self::Clock => 4,
            Self::Tunnel => 3,
            Self::Ages => 2,
            _ => 1,
        }
    }
}

/// What it gets for an answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Append(Appended),
    Vote {
        ballot: Ballot,
        last: Option<Place>,
        is_granted: bool,
    },
    /// Whether it is so.
    Missed(bool),
    /// `Some`: why not.
    Transfer(Option<NotTransferred>),
    /// The vote of the node that has taken the part. `None`: more is expected.
    Snapshot(Option<Ballot>),
    /// The node is ready for that, as this member.
    Willing(Member),
    /// The node belongs to a cluster already.
    Member,
    /// What was asked can't be done.
    Refused(String),
    ReportV1(v1::Report),
    SurveyV1(v1::Survey),
    Order(Result<(), MembersError>),
    // Since protocol 2:
    Report(Report),
    Survey(Survey),
    Ages(AgeReport),
    /// A request is still being received or processed. The message's number is ignored.
    Busy,
    // Since protocol 3:
    /// The tunnel is open.
    Tunnel,
    // Since protocol 4:
    /// The time since the node started.
    Clock(Duration),
}

impl Answer {
    /// Converts a response to the form that `protocol` has for it.
    pub(super) fn downgrade(self, protocol: u16) -> Self {
        match self {
            Self::Report(report) if protocol == 1 => Self::ReportV1(report.into()),
            Self::Survey(survey) if protocol == 1 => Self::SurveyV1(survey.into()),
            other => other,
        }
    }

    /// Converts a received response to its current form.
    pub(super) fn upgrade(self) -> Self {
        match self {
            Self::ReportV1(report) => Self::Report(report.into()),
            Self::SurveyV1(survey) => Self::Survey(survey.into()),
            other => other,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Appended {
    All,
    Until(Option<Place>),
    /// `previous` is not there.
    Conflict,
    /// The asked node knows of a later vote.
    Outvoted(Ballot),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NotTransferred {
    Outvoted { expected: Ballot, found: Ballot },
    Behind { expected: Option<Place>, found: Option<Place> },
}

/// The written form.
pub(super) fn encode<T: Serialize>(message: &T) -> Bytes {
    postcard::to_stdvec(message).expect("messages have a written form").into()
}

/// Reads a message. Bytes that are not one are the peer's fault.
pub(super) fn decode<T: DeserializeOwned>(bytes: &BytesMut) -> Result<T, postcard::Error> {
    postcard::from_bytes(bytes)
}
