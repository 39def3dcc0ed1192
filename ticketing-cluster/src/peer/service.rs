//! Accepts peer connections and handles their requests.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, SinkExt, StreamExt as _};
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest, VoteRequest,
};
use ticketing_host::server::Limiter;
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::task::{coop::unconstrained, yield_now};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use super::clones::Source;
use super::confirmed::Confirmed;
use super::handshake::{Authenticated, Frames, HandshakeError};
use super::link::Outside;
use super::message::{Answer, Appended, NotTransferred, Numbered, Request, decode, encode};
use super::succession::{Callers, last_entry, succeed};
use super::tunnel::Purpose;
use crate::engine::{EngineVote, Types, entry_of};
use crate::log::Log;
use crate::network::{Listener, Stream};
use crate::order::{MembersError, Order, Report, Survey};
use crate::record::{Ballot, Member, Place};
use crate::state::{Machine, View};

/// The timeout for an incoming handshake, including TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of unauthenticated connections. Another one replaces the oldest.
const MAX_STRANGERS: usize = 32;
/// The maximum number of requests in progress on one connection.
const MAX_REQUESTS: usize = 256;
/// How many heartbeats on one connection may be acknowledged ahead of Raft. A node whose disk hangs falls
/// silent after this many, which is four election timeouts.
const MAX_EARLY_ACKS: usize = 32;
/// The interval of [`Answer::Busy`].
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer may take to reconnect with another secret before it counts as disconnected.
const RECONNECT_GRACE: Duration = Duration::from_secs(1);
/// The pause after a failed accept, which usually means a temporary lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The last leader that contacted this node, and the time of the contact.
#[derive(Debug, Default)]
pub(crate) struct Heard(std::sync::Mutex<Option<(u64, Instant)>>);

impl Heard {
    /// Returns that leader, unless the contact is older than `span`.
    pub(crate) fn within(&self, span: Duration) -> Option<u64> {
        let (leader, at) = (*self.0.lock().expect("nothing panics that has it"))?;
        (at.elapsed() <= span).then_some(leader)
    }

    fn now(&self, leader: u64) {
        *self.0.lock().expect("nothing panics that has it") = Some((leader, Instant::now()));
    }
}

/// The server side of the peer protocol.
pub(crate) struct Service {
    pub(crate) outside: Arc<Outside>,
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) state: View,
    pub(crate) log: Log,
    pub(crate) candidate: Arc<Candidate>,
    pub(crate) heard: Arc<Heard>,
    /// The entries that this node has acknowledged since it started.
    pub(crate) confirmed: Confirmed,
    /// Whether the last append failed because this node lacks the entry before it.
    pub(crate) has_conflict: AtomicBool,
    pub(crate) desk: Arc<dyn Desk>,
    /// Notified when this node turns out to have lost its state or acknowledged entries.
    pub(crate) relapsed: Arc<Notify>,
    /// Rate-limits the log messages about rejected connections.
    pub(crate) told: Limiter,
}

/// The settings with which this node bootstraps or joins a cluster.
pub(crate) struct Candidate {
    /// This node's membership record.
    pub(crate) member: Member,
    /// The initial members in the cluster file, as id, peer address and client address.
    pub(crate) founders: Vec<(u64, String, String)>,
    pub(crate) started: Instant,
    /// When migrating from a standalone server, how long after `started` that server's leases may remain
    /// valid.
    pub(crate) earlier_leases: Option<Duration>,
    /// How long after `started` the node waits for an existing cluster to contact it.
    pub(crate) founding_delay: Duration,
}

/// Handles status queries and orders from peers.
pub(crate) trait Desk: Send + Sync {
    /// Returns this node's status.
    fn report(&self) -> Report;

    /// Collects the status of all members.
    fn survey(&self) -> BoxFuture<'_, Survey>;

    /// Executes an order, if this node is the leader.
    fn carry_out(&self, order: Order) -> BoxFuture<'_, Result<(), MembersError>>;
}

impl Candidate {
    /// Fails with the reason if this node cannot bootstrap a cluster yet.
    pub(crate) fn check_founding(&self) -> Result<(), String> {
        if self.member.first_token == 0 {
            return Err(
                "the node cannot choose a first fencing token because its clock is wrong; set the clock \
                 and restart it"
                    .to_owned(),
            );
        }
        let left = self.earlier_leases.map(|leases| leases.saturating_sub(self.started.elapsed()));
        match left {
            Some(left) if !left.is_zero() => Err(format!(
                "leases granted by the previous standalone server may remain valid for another {} s",
                10 * (left.as_secs() / 10 + 1)
            )),
            _ if self.started.elapsed() < self.founding_delay => {
                Err("the node has just started and is waiting in case an existing cluster contacts it"
                    .to_owned())
            }
            _ => Ok(()),
        }
    }

    fn check_joining(&self) -> Result<(), String> {
        match self.earlier_leases {
            Some(_) => {
                Err("the state directory belongs to a standalone server, which only a new cluster can take \
                 over; use an empty directory"
                    .to_owned())
            }
            None => Ok(()),
        }
    }
}

impl Service {
    /// Accepts connections until the future is dropped.
    pub(crate) async fn serve(self, mut listener: Box<dyn Listener>) {
        let service = Arc::new(self);
        let callers = Arc::new(Callers::default());
        let mut strangers = VecDeque::<oneshot::Sender<()>>::new();
        let mut connections = tokio::task::JoinSet::new();
        for serial in 0.. {
            while connections.try_join_next().is_some() {}
            let (stream, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            strangers.retain(|stranger| !stranger.is_closed());
            if strangers.len() == MAX_STRANGERS {
                strangers.pop_front();
                // Let its task close the descriptor.
                yield_now().await;
            }
            let (slot, evicted) = oneshot::channel();
            strangers.push_back(slot);
            let (service, callers) = (Arc::clone(&service), Arc::clone(&callers));
            connections.spawn(async move {
                let greeted = tokio::select! {
                    biased;
                    greeted = timeout(HANDSHAKE_TIMEOUT, service.greet(stream)) => greeted,
                    _ = evicted => return service.tell_refused(&from, &"too many unauthenticated connections"),
                };
                match greeted {
                    Ok(Ok(connection)) => {
                        service.serve_peer(connection, &Source { serial, address: from }, &callers).await;
                    }
                    Ok(Err(HandshakeError::WithoutState(_))) => service.relapsed.notify_one(),
                    Ok(Err(HandshakeError::Broken(error)))
                        if error.kind() == io::ErrorKind::UnexpectedEof => {}
                    Ok(Err(error)) => service.tell_refused(&from, &error),
                    Err(_) => service.tell_refused(&from, &"handshake timed out"),
                }
            });
        }
    }

    fn tell_refused(&self, from: &str, error: &dyn fmt::Display) {
        if let Some(suppressed) = self.told.admit(std::time::Instant::now()) {
            tracing::warn!(%from, %error, suppressed, "rejected a peer connection");
        }
    }

    async fn greet(&self, mut stream: Stream) -> Result<Authenticated, HandshakeError> {
        if let Some(tls) = &self.outside.tls {
            stream = tls.accept(stream).await?;
        }
        self.outside.acquaintance.receive(stream).await
    }

    /// Serves a connection until it closes or its secret is revoked.
    async fn serve_peer(&self, connection: Authenticated, source: &Source, callers: &Callers) {
        let Authenticated { frames, peer, protocol, secret } = connection;
        callers.come(peer.id);
        let probed = || self.outside.clones.probed(peer.id, source);
        let ended = secret.revoked.run_until_cancelled(self.answer(frames, protocol, callers, probed)).await;
        if ended.is_none() {
            sleep(RECONNECT_GRACE).await;
        }
        // A tunnel is no evidence that its sender is still the leader.
        callers.go(peer.id);
        let tunnel = secret.revoked.run_until_cancelled(async {
            if let Some(Ok(Some((frames, number, purpose)))) = ended {
                drop(self.outside.tunnels.serve(frames, number, purpose).await);
            }
        });
        tokio::join!(tunnel, succeed(&self.raft, &self.outside, callers, peer.id));
    }

    /// Starts requests in the order of their arrival, and responds to each as it completes.
    ///
    /// Calls `probed` for each report request but the first. Returns the connection and the request number if
    /// the peer requests a tunnel.
    async fn answer(
        &self,
        mut frames: Frames,
        protocol: u16,
        callers: &Callers,
        probed: impl Fn(),
    ) -> io::Result<Option<(Frames, u64, Purpose)>> {
        let snapshot = &Mutex::new(Vec::new());
        let mut work = FuturesUnordered::new();
        let mut busy = interval_at(Instant::now() + BUSY_INTERVAL, BUSY_INTERVAL);
        busy.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut early_acks, mut buffered, mut has_reported) = (0, 0, false);
        loop {
            tokio::select! {
                biased;
                mut completed = work.next(), if !work.is_empty() => {
                    // One fsync completes many appends. Their responses share a write.
                    while let Some(response) = completed {
                        match response {
                            Some(response) => frames.feed(response).await?,
                            None => early_acks -= 1,
                        }
                        completed = work.next().now_or_never().flatten();
                    }
                    SinkExt::<Bytes>::flush(&mut frames).await?;
                }
                _ = busy.tick(), if protocol > 1 => {
                    let before = std::mem::replace(&mut buffered, frames.read_buffer().len());
                    if buffered != before || !work.is_empty() {
                        frames.send(encode(&Numbered { number: 0, body: Answer::Busy })).await?;
                    }
                }
                request = frames.next(), if work.len() < MAX_REQUESTS => {
                    let Some(request) = request else { return Ok(None) };
                    let Numbered { number, body } = decode(&request?).map_err(io::Error::other)?;
                    if let Some(purpose) = Purpose::of(&body) && work.is_empty() {
                        return Ok(Some((frames, number, purpose)));
                    }
                    if matches!(body, Request::Report) && std::mem::replace(&mut has_reported, true) {
                        probed();
                    }
                    let respond = move |body: Answer| encode(&Numbered { number, body: body.downgrade(protocol) });
                    let mut is_acked = false;
                    if let Request::Append { ballot, previous, records, .. } = &body && self.accepts(*ballot) {
                        self.heard.now(ballot.node);
                        is_acked = records.is_empty() && self.may_ack_early(*ballot, *previous, early_acks);
                    }
                    if is_acked {
                        early_acks += 1;
                        frames.send(respond(Answer::Append(Appended::All))).await?;
                    }
                    // A forced yield would let a later append or snapshot part overtake this one.
                    let handled = unconstrained(self.handle(body, snapshot, callers));
                    work.push(handled.map(move |answer| (!is_acked).then(|| respond(answer))));
                }
            }
        }
    }

    /// Returns whether Raft is running and has seen no vote that supersedes `ballot`.
    fn accepts(&self, ballot: Ballot) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.is_ok() && EngineVote::from(ballot) >= metrics.vote
    }

    /// openraft responds to a heartbeat only when all earlier entries are durable, which costs the leader its
    /// lease on a slow disk. Responding sooner is safe if it only repeats an earlier acknowledgement: nothing
    /// new can commit.
    fn may_ack_early(&self, ballot: Ballot, previous: Option<Place>, early_acks: usize) -> bool {
        early_acks < MAX_EARLY_ACKS && self.confirmed.covers(ballot, previous)
    }

    /// Handles one request. `snapshot` collects the snapshot parts received on this connection.
    async fn handle(&self, request: Request, snapshot: &Mutex<Vec<u8>>, callers: &Callers) -> Answer {
        let answer = match request {
            Request::Append { ballot, previous, records, committed } => {
                let last = records.last().map(|record| record.place).or(previous);
                let entries = records.into_iter().map(entry_of).collect::<Result<_, _>>();
                let Ok(entries) = entries else { return refuse("the entries contain an invalid membership") };
                let request = AppendEntriesRequest {
                    vote: ballot.into(),
                    prev_log_id: previous.map(Into::into),
                    entries,
                    leader_commit: committed.map(Into::into),
                };
                let answer = self.raft.append_entries(request).await;
                self.has_conflict
                    .store(matches!(answer, Ok(AppendEntriesResponse::Conflict)), Ordering::Relaxed);
                if matches!(answer, Ok(AppendEntriesResponse::Success)) {
                    self.confirmed.advance(ballot, last);
                }
                answer.map(|answer| Answer::Append(answer.into()))
            }
            Request::Vote { ballot, last, is_transfer, is_trial } => {
                let mut request = VoteRequest::new(ballot.into(), last.map(Into::into));
                request.leadership_transfer = is_transfer;
                let answer =
                    if is_trial { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
                let is_granted = answer.as_ref().is_ok_and(|answer| answer.vote_granted);
                if is_trial && is_granted && ballot.node < self.outside.acquaintance.me.id {
                    self.outside.pre_votes_ceded.fetch_add(1, Ordering::Relaxed);
                }
                answer.map(|answer| Answer::Vote {
                    ballot: answer.vote.into(),
                    last: answer.last_log_id.map(Into::into),
                    is_granted: answer.vote_granted,
                })
            }
            Request::Miss { leader, last } => {
                // A node that has just started has not been contacted by the leader yet, so it cannot have
                // lost it.
                let is_missed = self.heard.within(Duration::MAX).is_some() && !callers.has(leader);
                return Answer::Missed(is_missed && last >= last_entry(&self.raft));
            }
            Request::Transfer { ballot, to, last } => {
                let request = TransferLeaderRequest::new(ballot.into(), to, last.map(Into::into));
                let answer = self.raft.handle_transfer_leader(request).await;
                answer.map(|answer| Answer::Transfer(answer.err().map(Into::into))).map_err(Into::into)
            }
            Request::Snapshot { ballot, at, part, is_last } => {
                let mut received = snapshot.lock().await;
                if at == 0 {
                    received.clear();
                }
                if at != received.len() as u64 {
                    return refuse("a part of the snapshot is missing");
                }
                received.extend_from_slice(&part);
                if !is_last {
                    return Answer::Snapshot(None);
                }
                let whole = std::mem::take(&mut *received);
                return self.install(ballot, whole.into()).await;
            }
            Request::Found { nodes } => {
                let checked = match nodes == self.candidate.founders {
                    true => self.candidate.check_founding(),
                    false => {
                        Err("its cluster file lists different nodes; use the same file on all nodes"
                            .to_owned())
                    }
                };
                return self.join(checked).await;
            }
            Request::Join => return self.join(self.candidate.check_joining()).await,
            Request::Report => return Answer::Report(self.desk.report()),
            Request::Survey => return Answer::Survey(self.desk.survey().await),
            Request::Order(order) => return Answer::Order(self.desk.carry_out(order).await),
            Request::Clock => return Answer::Clock(self.candidate.started.elapsed()),
            Request::Ages => return Answer::Ages(self.state.ages().trusted().report()),
            Request::Tunnel | Request::Trunk => return refuse("a tunnel needs an idle connection"),
            // The conflict came from a clone that answers at the same address. A real one recurs with each
            // heartbeat.
            Request::Relapsed if !self.has_conflict.load(Ordering::Relaxed) => {
                return refuse("this process has not reported a conflict");
            }
            Request::Relapsed => {
                // After a restart, the next leader would not know, and this node could vote.
                if let Err(error) = self.log.mark_lost(self.state.environment()).await {
                    tracing::error!(%error, "failed to mark the Raft log as damaged; do not restart this node");
                }
                self.relapsed.notify_one();
                return refuse("the node is shutting down");
            }
        };
        answer.unwrap_or_else(refuse)
    }

    async fn install(&self, ballot: Ballot, snapshot: Bytes) -> Answer {
        let snapshot = match self.state.received_snapshot(snapshot).await {
            Ok(snapshot) => snapshot,
            Err(error) => return refuse(error),
        };
        match self.raft.install_full_snapshot(EngineVote::from(ballot), snapshot).await {
            // openraft skips a snapshot whose entries are already in the log, even if they are not durable
            // yet.
            Ok(answer) => {
                self.log.flush().await.map_or_else(refuse, |()| Answer::Snapshot(Some(answer.vote.into())))
            }
            Err(error) => refuse(error),
        }
    }

    /// Responds to a request to bootstrap or join, which only a node without a cluster accepts.
    async fn join(&self, checked: Result<(), String>) -> Answer {
        match self.raft.is_initialized().await {
            Ok(false) => checked.map_or_else(refuse, |()| Answer::Willing(self.candidate.member.clone())),
            Ok(true) => Answer::Member,
            Err(error) => refuse(error),
        }
    }
}

impl From<TransferLeaderError<Types>> for NotTransferred {
    fn from(error: TransferLeaderError<Types>) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                Self::Outvoted { expected: expected.into(), found: actual.into() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::Behind { expected: expected.map(Into::into), found: actual.map(Into::into) }
            }
        }
    }
}

impl From<NotTransferred> for TransferLeaderError<Types> {
    fn from(error: NotTransferred) -> Self {
        match error {
            NotTransferred::Outvoted { expected, found } => {
                Self::VoteChanged { expected: expected.into(), actual: found.into() }
            }
            NotTransferred::Behind { expected, found } => {
                Self::LogNotFlushed { expected: expected.map(Into::into), actual: found.map(Into::into) }
            }
        }
    }
}

impl From<AppendEntriesResponse<Types>> for Appended {
    fn from(answer: AppendEntriesResponse<Types>) -> Self {
        match answer {
            AppendEntriesResponse::Success => Self::All,
            AppendEntriesResponse::PartialSuccess(last) => Self::Until(last.map(Into::into)),
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::Outvoted(vote.into()),
        }
    }
}

fn refuse(why: impl fmt::Display) -> Answer {
    Answer::Refused(why.to_string())
}
