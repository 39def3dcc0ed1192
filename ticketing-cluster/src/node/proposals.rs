//! Submits batches to Raft in order, and reports their outcomes.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::Raft;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::{ClientWriteResponse, ClientWriteResult};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;

use crate::raft_types::TypeConfig;
use crate::record::Change;
use crate::state::StateMachine;

/// The maximum size of an entry in bytes. An entry of this size fits into one peer message.
pub const MAX_ENTRY: usize = 4 << 20;

/// A leader epoch: one uninterrupted period in which a node serves as leader. Later epochs compare greater,
/// across all nodes. A Raft term may contain several.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Leadership(pub(crate) u64);

/// The outcome of a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Proposal {
    /// The entry is committed and applied, as are all earlier entries of its epoch.
    Committed,
    /// The entry will never take effect on any node (`CL-10`).
    NotProposed {
        /// The current leader's client address, if known.
        leader: Option<String>,
    },
    /// The outcome is indeterminate: the entry may take effect now, later or never (`CL-10`).
    Unknown,
}

/// Numbers proposals in call order, so that none takes effect unless all earlier ones do.
pub(super) struct Proposals {
    /// The current epoch, or `None` if this node is not the leader.
    current: Mutex<Option<Epoch>>,
    raft: Raft<TypeConfig, StateMachine>,
    /// Writes that Raft could not take immediately, and their number.
    queue: mpsc::UnboundedSender<Submission>,
    queued: Arc<AtomicU64>,
    pub(super) limit: Duration,
    /// Notified when an epoch ends because a proposal did not commit.
    pub(super) aborted: Notify,
    /// The number of proposals in flight.
    in_flight: AtomicU64,
    /// Set whenever a batch commits in time.
    pub(super) has_committed_batch: AtomicBool,
    /// Set after each page of a new cluster's checkpoints, which precede its first epoch.
    pub(super) has_committed_seeds: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
struct Epoch {
    leadership: Leadership,
    term: u64,
    /// The number of the next batch.
    next: u64,
}

type Submission = BoxFuture<'static, ()>;

/// Why a write was not applied in time.
enum WriteError {
    /// This node is not the leader in the write's term, and did not append the entry.
    NotLeader { leader: Option<String> },
    /// The entry was truncated, Raft has stopped, or the wait timed out. Another node may still have the entry.
    Indeterminate,
}

impl Proposals {
    pub(super) fn new(raft: Raft<TypeConfig, StateMachine>, limit: Duration) -> Arc<Self> {
        let (queue, submitted) = mpsc::unbounded_channel();
        let queued = Arc::default();
        tokio::spawn(drain(submitted, Arc::clone(&queued)));
        Arc::new(Self {
            current: Mutex::new(None),
            raft,
            queue,
            queued,
            limit,
            aborted: Notify::new(),
            in_flight: AtomicU64::new(0),
            has_committed_batch: AtomicBool::new(false),
            has_committed_seeds: AtomicBool::new(false),
        })
    }

    /// Starts a leader epoch by committing an entry that invalidates all earlier proposals still in flight.
    /// Returns `None` if this node is not the leader in `term`, or the entry does not commit in time.
    pub(super) async fn lead(&self, term: u64, lead: Change) -> Option<Leadership> {
        let leadership = Leadership(self.commit(term, lead).await?);
        *self.current() = Some(Epoch { leadership, term, next: 0 });
        Some(leadership)
    }

    /// Appends a change in `term`. Returns its index if it is applied in time.
    pub(super) async fn commit(&self, term: u64, change: Change) -> Option<u64> {
        let written = self.wait_for_write(self.submit(change, term)).await.ok()?;
        Some(written.log_id.index)
    }

    /// Returns the number of proposals in flight.
    pub(super) fn in_flight(&self) -> u64 {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Ends the current epoch. Later proposals in it are rejected.
    pub(super) fn end(&self) {
        *self.current() = None;
    }

    /// Proposes a batch. The order is fixed by this call, not by the first poll of the future.
    pub(super) fn propose(
        self: Arc<Self>,
        leadership: Leadership,
        commands: Vec<u8>,
    ) -> impl Future<Output = Proposal> + Send + 'static {
        let outcome = {
            let mut current = self.current();
            match &mut *current {
                Some(current) if current.leadership == leadership && commands.len() <= MAX_ENTRY => {
                    let change = Change::Batch {
                        leadership: leadership.0,
                        number: current.next,
                        commands: commands.into(),
                    };
                    current.next += 1;
                    Some(self.submit(change, current.term))
                }
                _ => None,
            }
        };
        // The guard also counts down if the future is cancelled.
        let guard = outcome.is_some().then(|| {
            self.in_flight.fetch_add(1, Ordering::Relaxed);
            DropGuard::new(Arc::clone(&self), |proposals| {
                proposals.in_flight.fetch_sub(1, Ordering::Relaxed);
            })
        });
        async move {
            let Some(outcome) = outcome else { return Proposal::NotProposed { leader: None } };
            let outcome = self.wait_for_write(outcome).await;
            drop(guard);
            let proposal = match outcome {
                Ok(written) if written.data => {
                    self.has_committed_batch.store(true, Ordering::Relaxed);
                    return Proposal::Committed;
                }
                Ok(_) => Proposal::NotProposed { leader: None },
                Err(WriteError::NotLeader { leader }) => Proposal::NotProposed { leader },
                Err(WriteError::Indeterminate) => Proposal::Unknown,
            };
            self.abort_epoch(leadership);
            proposal
        }
    }

    /// Ends the epoch after a failed proposal. The server has already executed that proposal and built on it,
    /// so its state is no longer valid.
    pub(super) fn abort_epoch(&self, leadership: Leadership) {
        let mut current = self.current();
        if current.is_some_and(|current| current.leadership == leadership) {
            *current = None;
            self.aborted.notify_one();
        }
    }

    fn submit(&self, change: Change, term: u64) -> oneshot::Receiver<ClientWriteResult<TypeConfig>> {
        let (outcome, receiver) = ProgressResponder::complete_only();
        let raft = self.raft.clone();
        let mut write: Submission = Box::pin(async move {
            // Raft appends the entry in that term or not at all.
            if let Err(error) = raft.write(change).with_leader(term).responder(outcome).await {
                tracing::debug!(%error, "Raft has stopped accepting proposals");
            }
        });
        // Bypass the queue's task, unless that would overtake an earlier write or the caller is outside a
        // runtime.
        if self.queued.load(Ordering::Acquire) > 0
            || (Handle::try_current().ok()).and_then(|_| (&mut write).now_or_never()).is_none()
        {
            self.queued.fetch_add(1, Ordering::AcqRel);
            // If the queue is closed, dropping the write fails its outcome.
            drop(self.queue.send(write));
        }
        receiver
    }

    /// Waits up to `limit` for a submitted write to be applied.
    async fn wait_for_write(
        &self,
        outcome: oneshot::Receiver<ClientWriteResult<TypeConfig>>,
    ) -> Result<ClientWriteResponse<TypeConfig>, WriteError> {
        let received = timeout(self.limit, outcome).await.map_err(|_elapsed| WriteError::Indeterminate)?;
        let result = received.map_err(|_dropped_by_raft| WriteError::Indeterminate)?;
        result.map_err(|error| match error {
            ClientWriteError::ForwardToLeader(to) => {
                WriteError::NotLeader { leader: to.leader_node.map(|leader| leader.client_address) }
            }
            _ => WriteError::Indeterminate,
        })
    }

    fn current(&self) -> MutexGuard<'_, Option<Epoch>> {
        self.current.lock().expect("not poisoned")
    }
}

/// Submits queued writes to Raft in order.
async fn drain(mut submitted: mpsc::UnboundedReceiver<Submission>, queued: Arc<AtomicU64>) {
    while let Some(write) = submitted.recv().await {
        write.await;
        queued.fetch_sub(1, Ordering::AcqRel);
    }
}
