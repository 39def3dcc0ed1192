//! What a node answers to others.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{SinkExt as _, StreamExt as _};
use openraft::Raft;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest, VoteRequest,
};
use ticketing_host::server::Limiter;
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::handshake::{Frames, HandshakeError, Identity};
use super::link::Outside;
use super::message::{Answer, Appended, NotTransferred, Numbered, Request, decode, encode};
use super::succession::{Callers, last_entry, succeed};
use crate::engine::{EngineVote, Types, entry_of};
use crate::network::{Listener, Stream};
use crate::order::{MembersError, Order, Report, Survey};
use crate::record::{Ballot, Member};
use crate::state::{Machine, View};

/// For a handshake, TLS included.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many connections at once may be without a handshake: what strangers can have of a node.
const MAX_STRANGERS: usize = 1024;
/// How many requests of one connection are worked on at once.
const MAX_REQUESTS: usize = 64;
/// The system has no descriptor or memory left for another connection: it may have soon.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// When a leader was heard last.
#[derive(Debug, Default)]
pub(crate) struct Heard(std::sync::Mutex<Option<Instant>>);

impl Heard {
    /// Whether that is no longer ago than this.
    pub(crate) fn within(&self, span: Duration) -> bool {
        self.0.lock().expect("nothing panics that has it").is_some_and(|at| at.elapsed() <= span)
    }

    fn now(&self) {
        *self.0.lock().expect("nothing panics that has it") = Some(Instant::now());
    }
}

/// What a node answers with.
pub(crate) struct Service {
    pub(crate) outside: Arc<Outside>,
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) state: View,
    pub(crate) candidate: Arc<Candidate>,
    pub(crate) heard: Arc<Heard>,
    pub(crate) desk: Arc<dyn Desk>,
    /// Told when this node turns out to lack what it had confirmed.
    pub(crate) relapsed: Arc<Notify>,
    /// For what strangers cause.
    pub(crate) told: Limiter,
}

/// A node that may become a member.
pub(crate) struct Candidate {
    /// As which member.
    pub(crate) member: Member,
    /// The nodes with which it would found a cluster: ids, addresses for peers, addresses for clients.
    pub(crate) founders: Vec<(u64, String, String)>,
    pub(crate) started: Instant,
    /// It takes over the tokens of a server alone, whose locks may be in use for so long from then on.
    pub(crate) earlier_leases: Option<Duration>,
    /// For so long a cluster that knows this node may not have looked for it yet.
    pub(crate) founding_delay: Duration,
}

/// Answers what is about the cluster's members.
pub(crate) trait Desk: Send + Sync {
    /// How this node is.
    fn report(&self) -> Report;

    /// How all nodes are.
    fn survey(&self) -> BoxFuture<'_, Survey>;

    /// Carries something out, if this node leads.
    fn carry_out(&self, order: Order) -> BoxFuture<'_, Result<(), MembersError>>;
}

impl Candidate {
    /// Whether it can found a cluster now.
    pub(crate) fn check_founding(&self) -> Result<(), String> {
        if self.member.first_token == 0 {
            return Err(
                "it does not know where tokens begin, as its clock is wrong; set that, and start it again"
                    .to_owned(),
            );
        }
        let left = self.earlier_leases.map(|leases| leases.saturating_sub(self.started.elapsed()));
        match left {
            Some(left) if !left.is_zero() => Err(format!(
                "locks of the server whose state directory it takes over may be in use for {} s more",
                10 * (left.as_secs() / 10 + 1)
            )),
            _ if self.started.elapsed() < self.founding_delay => {
                Err("it has just started, and a cluster that is there already may look for it".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn check_joining(&self) -> Result<(), String> {
        match self.earlier_leases {
            Some(_) => {
                Err("its state directory is that of a server alone, whose tokens only a new cluster can \
                            take over"
                    .to_owned())
            }
            None => Ok(()),
        }
    }
}

impl Service {
    /// Takes connections until it is dropped.
    pub(crate) async fn serve(self, mut listener: Box<dyn Listener>) {
        let service = Arc::new(self);
        let callers = Arc::new(Callers::default());
        let strangers = Arc::new(Semaphore::new(MAX_STRANGERS));
        let mut connections = tokio::task::JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            let place = Arc::clone(&strangers).acquire_owned().await.expect("nobody closes it");
            let (stream, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "can't accept a peer's connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let (service, callers) = (Arc::clone(&service), Arc::clone(&callers));
            connections.spawn(async move {
                let greeted = timeout(HANDSHAKE_TIMEOUT, service.greet(stream)).await;
                drop(place);
                match greeted {
                    Ok(Ok((frames, peer))) => {
                        callers.come(peer.id);
                        drop(service.answer(frames, &callers).await);
                        callers.go(peer.id);
                        succeed(&service.raft, &service.outside, &callers, peer.id).await;
                    }
                    Ok(Err(HandshakeError::WithoutState(_))) => service.relapsed.notify_one(),
                    Ok(Err(HandshakeError::Broken(error)))
                        if error.kind() == io::ErrorKind::UnexpectedEof => {}
                    Ok(Err(error)) => service.tell_refused(&from, &error),
                    Err(_) => service.tell_refused(&from, &"it did not say who it is"),
                }
            });
        }
    }

    fn tell_refused(&self, from: &str, error: &dyn fmt::Display) {
        if let Some(suppressed) = self.told.admit(std::time::Instant::now()) {
            tracing::warn!(%from, %error, suppressed, "refused a connection to the port for peers");
        }
    }

    async fn greet(&self, mut stream: Stream) -> Result<(Frames, Identity), HandshakeError> {
        if let Some(tls) = &self.outside.tls {
            stream = tls.accept(stream).await?;
        }
        self.outside.acquaintance.receive(stream).await
    }

    /// Answers requests as they are done, several at once: a heartbeat does not wait for a disk.
    async fn answer(&self, frames: Frames, callers: &Callers) -> io::Result<()> {
        let (mut sink, mut stream) = frames.split();
        let snapshot = Mutex::new(Vec::new());
        let mut work = FuturesUnordered::new();
        loop {
            tokio::select! {
                request = stream.next(), if work.len() < MAX_REQUESTS => {
                    let Some(request) = request else { return Ok(()) };
                    let Numbered { number, body } = decode(&request?).map_err(io::Error::other)?;
                    let snapshot = &snapshot;
                    work.push(async move { Numbered { number, body: self.handle(body, snapshot, callers).await } });
                }
                Some(answer) = work.next() => sink.send(encode(&answer)).await?,
            }
        }
    }

    /// `snapshot`: what has come of one on this connection.
    async fn handle(&self, request: Request, snapshot: &Mutex<Vec<u8>>, callers: &Callers) -> Answer {
        let answer = match request {
            Request::Append { ballot, previous, records, committed } => {
                let entries = records.into_iter().map(entry_of).collect::<Result<_, _>>();
                let Ok(entries) = entries else { return refuse("the entries can't be read") };
                let request = AppendEntriesRequest {
                    vote: ballot.into(),
                    prev_log_id: previous.map(Into::into),
                    entries,
                    leader_commit: committed.map(Into::into),
                };
                let answer = self.raft.append_entries(request).await;
                if !matches!(answer, Err(_) | Ok(AppendEntriesResponse::HigherVote(_))) {
                    self.heard.now();
                }
                answer.map(|answer| Answer::Append(answer.into()))
            }
            Request::Vote { ballot, last, is_transfer, is_trial } => {
                let mut request = VoteRequest::new(ballot.into(), last.map(Into::into));
                request.leadership_transfer = is_transfer;
                let answer =
                    if is_trial { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
                answer.map(|answer| Answer::Vote {
                    ballot: answer.vote.into(),
                    last: answer.last_log_id.map(Into::into),
                    is_granted: answer.vote_granted,
                })
            }
            Request::Miss { leader, last } => {
                // Who has just started has not been found by its leader yet, and misses nobody.
                let is_missed = self.heard.within(Duration::MAX) && !callers.has(leader);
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
                    false => Err("its cluster file has other nodes".to_owned()),
                };
                return self.join(checked).await;
            }
            Request::Join => return self.join(self.candidate.check_joining()).await,
            Request::Report => return Answer::Report(self.desk.report()),
            Request::Survey => return Answer::Survey(self.desk.survey().await),
            Request::Order(order) => return Answer::Order(self.desk.carry_out(order).await),
            Request::Relapsed => {
                self.relapsed.notify_one();
                return refuse("it ends");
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
            Ok(answer) => Answer::Snapshot(Some(answer.vote.into())),
            Err(error) => refuse(error),
        }
    }

    /// Whether this node is ready for a cluster: it has had none yet.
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
