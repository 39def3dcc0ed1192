//! Implements openraft's network interface.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::Mutex;

use super::connection::Connection;
use super::link::{Link, PeerConnector};
use super::message::{Request, Response};
use super::replication::{Outcome, heartbeat, pipeline, send_snapshot, unexpected, unreachable};
use crate::raft_types::{RaftVote, TypeConfig};
use crate::record::{Member, Place};

/// Creates openraft's client for each peer.
pub(crate) struct Remotes {
    connector: Arc<PeerConnector>,
}

/// The client for one peer. openraft enforces the timeouts of heartbeats, votes and transfers.
pub(crate) struct Remote {
    link: Arc<Link>,
    is_for_heartbeats: bool,
    /// The connection for entries. The mutex is never locked; it only makes the type `Sync`.
    replication: Mutex<Option<Connection>>,
}

impl Remotes {
    pub(crate) const fn new(connector: Arc<PeerConnector>) -> Self {
        Self { connector }
    }
}

impl RaftNetworkFactory<TypeConfig> for Remotes {
    type Network = Remote;

    async fn new_client(&mut self, id: u64, member: &Member) -> Remote {
        Remote {
            link: self.connector.link(id, member),
            is_for_heartbeats: false,
            replication: Mutex::default(),
        }
    }

    async fn new_heartbeat_client(&mut self, id: u64, member: &Member) -> Remote {
        Remote { is_for_heartbeats: true, ..self.new_client(id, member).await }
    }
}

impl Remote {
    async fn request_vote(
        &self,
        VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let ballot = vote.into();
        let last = last_log_id.map(Place::from);
        let request =
            Request::Vote { ballot, last, is_transfer: leadership_transfer_from.is_some(), is_pre_vote };
        match self.link.call(request).await.map_err(unreachable)? {
            Response::Vote { ballot, last, is_granted } => {
                Ok(VoteResponse::new(RaftVote::from(ballot), last.map(Into::into), is_granted))
            }
            other => Err(unexpected(other)),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Remote {
    type SnapshotData = Bytes;

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Outcome>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let link = &*self.link;
        Box::pin(ready(Ok(if self.is_for_heartbeats {
            requests.then(|request| heartbeat(link, request)).boxed()
        } else {
            pipeline(link, self.replication.get_mut(), requests)
        })))
    }

    async fn append_entries(&mut self, request: AppendEntriesRequest<TypeConfig>, _: RPCOption) -> Outcome {
        heartbeat(&self.link, request).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let term = request.vote.leader_id.term;
        let mine = request.last_log_id.map(Place::from);
        self.link.set_likely_match(term, mine);
        let response = self.request_vote(request, false).await?;
        // A shorter log that ends in the same term is a prefix of this node's log.
        let theirs = response.last_log_id.map(Place::from);
        if theirs.zip(mine).is_some_and(|(theirs, mine)| theirs.term == mine.term && theirs < mine) {
            self.link.set_likely_match(term, theirs);
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // Two nodes whose pre-votes cross would both campaign and split the vote, so the higher id withdraws.
        let ceded = || self.link.route.connector.pre_votes_ceded.load(Ordering::Relaxed);
        let before = ceded();
        let response = self.request_vote(request, true).await?;
        if response.vote_granted && ceded() != before {
            return Err(unreachable("a node with a lower id is campaigning"));
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<TypeConfig, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            ballot = send_snapshot(&self.link, vote.into(), snapshot.snapshot) => {
                Ok(SnapshotResponse::new(ballot?.into()))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let last = request.last_log_id().copied().map(Place::from);
        let request =
            Request::Transfer { ballot: (*request.from_leader()).into(), to: *request.to_node_id(), last };
        match self.link.call(request).await.map_err(unreachable)? {
            Response::Transfer(why_not) => Ok(why_not.map_or(Ok(()), |why_not| Err(why_not.into()))),
            other => Err(unexpected(other)),
        }
    }
}
