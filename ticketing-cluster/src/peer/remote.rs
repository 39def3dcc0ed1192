//! Implements openraft's network interface.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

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
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::link::{Link, PeerConnector};
use super::message::{Request, Response};
use super::replication::{Outcome, heartbeat, pipeline, send_snapshot, unexpected, unreachable};
use crate::raft_types::{RaftVote, TypeConfig};
use crate::record::{Member, Place};

/// Extends openraft's timeout, which is below the leader lease, for a vote. The voter must sync it, and a cluster
/// commits with fsyncs of up to two election timeouts.
const VOTE_TIMEOUT_FACTOR: u32 = 3;

/// Creates openraft's client for each peer.
pub(crate) struct Remotes {
    connector: Arc<PeerConnector>,
    /// Cancelled when Raft stops, and drops this factory.
    stopped: CancellationToken,
}

/// The client for one peer. openraft waits for every call to end, however long a busy peer takes.
pub(crate) struct Remote {
    link: Arc<Link>,
    is_for_heartbeats: bool,
    /// Ends a pipeline, whose task would keep the log open after Raft has stopped.
    stopped: CancellationToken,
    /// The connection for entries. The mutex is never locked; it only makes the type `Sync`.
    replication: Mutex<Option<Connection>>,
}

impl Remotes {
    pub(crate) fn new(connector: Arc<PeerConnector>) -> Self {
        Self { connector, stopped: CancellationToken::new() }
    }
}

impl Drop for Remotes {
    fn drop(&mut self) {
        self.stopped.cancel();
    }
}

impl RaftNetworkFactory<TypeConfig> for Remotes {
    type Network = Remote;

    async fn new_client(&mut self, id: u64, member: &Member) -> Remote {
        Remote {
            link: self.connector.link(id, member),
            is_for_heartbeats: false,
            stopped: self.stopped.clone(),
            replication: Mutex::default(),
        }
    }

    async fn new_heartbeat_client(&mut self, id: u64, member: &Member) -> Remote {
        Remote { is_for_heartbeats: true, ..self.new_client(id, member).await }
    }
}

/// Fails if `call` takes longer than `limit`.
async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, RPCError<TypeConfig>>>,
) -> Result<T, RPCError<TypeConfig>> {
    timeout(limit, call).await.map_err(unreachable)?
}

impl Remote {
    async fn call(&self, request: Request, limit: Duration) -> Result<Response, RPCError<TypeConfig>> {
        within(limit, async { self.link.call(request).await.map_err(unreachable) }).await
    }

    async fn request_vote(
        &self,
        VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let ballot = vote.into();
        let last = last_log_id.map(Place::from);
        let request =
            Request::Vote { ballot, last, is_transfer: leadership_transfer_from.is_some(), is_pre_vote };
        let limit = option.hard_ttl() * if is_pre_vote { 1 } else { VOTE_TIMEOUT_FACTOR };
        match self.call(request, limit).await? {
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
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Outcome>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let link = &*self.link;
        Box::pin(ready(Ok(if self.is_for_heartbeats {
            requests.then(move |request| within(option.hard_ttl(), heartbeat(link, request))).boxed()
        } else {
            pipeline(link, self.replication.get_mut(), requests).take_until(self.stopped.cancelled()).boxed()
        })))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Outcome {
        within(option.hard_ttl(), heartbeat(&self.link, request)).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let term = request.vote.leader_id.term;
        let mine = request.last_log_id.map(Place::from);
        self.link.set_likely_match(term, mine);
        let response = self.request_vote(request, false, option).await?;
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
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // Two nodes whose pre-votes cross would both campaign and split the vote, so the higher id withdraws.
        let ceded = || self.link.route.connector.pre_votes_ceded.load(Ordering::Relaxed);
        let before = ceded();
        let response = self.request_vote(request, true, option).await?;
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
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let last = request.last_log_id().copied().map(Place::from);
        let request =
            Request::Transfer { ballot: (*request.from_leader()).into(), to: *request.to_node_id(), last };
        match self.call(request, option.hard_ttl()).await? {
            Response::Transfer(why_not) => Ok(why_not.map_or(Ok(()), |why_not| Err(why_not.into()))),
            other => Err(unexpected(other)),
        }
    }
}
