//! The type configuration for openraft, and conversions between its types and the [stored
//! ones](crate::record).

use openraft::entry::RaftEntry as _;
use openraft::impls::leader_id_std;
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{EntryPayload, Membership, Vote};

use crate::record::{Ballot, Change, Content, Member, Members, Place, Record};

openraft::declare_raft_types!(
    /// The types that openraft is instantiated with.
    pub(crate) TypeConfig:
        D = Change,
        R = bool,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::runtime::Runtime,
);

// Spelled out because conversions to public types must not mention the private `TypeConfig`.
type Term = openraft::vote::leader_id_std::CommittedLeaderId<u64>;
pub(crate) type RaftEntry = openraft::Entry<Term, EntryPayload<Change, Membership<u64, Member>>>;
pub(crate) type RaftLogId = openraft::LogId<Term>;
pub(crate) type RaftVote = Vote<leader_id_std::LeaderId<u64, u64>>;
pub(crate) type RaftMembership = StoredMembershipOf<TypeConfig>;

impl From<RaftLogId> for Place {
    fn from(id: RaftLogId) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}

impl From<Place> for RaftLogId {
    fn from(place: Place) -> Self {
        Self { leader_id: place.term.into(), index: place.index }
    }
}

impl From<RaftVote> for Ballot {
    fn from(vote: RaftVote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.voted_for, is_won: vote.committed }
    }
}

impl From<Ballot> for RaftVote {
    fn from(ballot: Ballot) -> Self {
        let vote = if ballot.is_won { Self::new_committed } else { Self::new };
        vote(ballot.term, ballot.node)
    }
}

impl From<RaftEntry> for Record {
    fn from(entry: RaftEntry) -> Self {
        let content = match entry.payload {
            EntryPayload::Blank => Content::Blank,
            EntryPayload::Normal(change) => Content::Change(change),
            EntryPayload::Membership(membership) => Content::Members(to_members(&membership)),
        };
        Self { place: entry.log_id.into(), content }
    }
}

/// Converts a stored entry to an openraft entry.
pub(crate) fn to_raft_entry(Record { place, content }: Record) -> Result<RaftEntry, InvalidMembers> {
    let payload = match content {
        Content::Blank => EntryPayload::Blank,
        Content::Change(change) => EntryPayload::Normal(change),
        Content::Members(members) => EntryPayload::Membership(to_raft_membership(members)?),
    };
    Ok(RaftEntry::new(place.into(), payload))
}

/// A membership with an empty voter set, or with a voter that has no address. No node writes one.
#[derive(Clone, Debug, thiserror::Error)]
#[error("invalid cluster membership: {0}")]
pub(crate) struct InvalidMembers(String);

/// Converts an openraft membership to the stored type.
pub(crate) fn to_members(membership: &Membership<u64, Member>) -> Members {
    let nodes = membership.nodes().map(|(&id, member)| (id, member.clone())).collect();
    Members { voters: membership.get_joint_config().clone(), nodes }
}

/// Converts a stored membership to the openraft type.
pub(crate) fn to_raft_membership(members: Members) -> Result<Membership<u64, Member>, InvalidMembers> {
    Membership::new(members.voters, members.nodes).map_err(|error| InvalidMembers(error.to_string()))
}
