//! Decides when a leader resigns, from one observation per check.
//!
//! A leader is [`Stuck`] while its entries do not commit in time. That time is counted in checks, so that a pause of
//! this process is not blamed on replication.

use std::mem;
use std::time::Duration;

use crate::node::leadership::IDLE_ENTRY_INTERVAL;
use crate::node::timers::Timing;

/// The time between two observations.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The thresholds of the rule.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// A commit proves that the leader is not stuck only once its epoch is older than this. A lost quorum or a
    /// timeout may still end a younger epoch.
    lasting_epoch: Duration,
    /// A leader is stuck after this long without any commit.
    without_commit: Duration,
    /// A leader whose entries commit late is stuck after this long without a batch that committed in time.
    without_batch: Duration,
    /// After this long without a quorum, the leader starts counting again. A partition counts as a stall until its
    /// connections time out, and voters that return after a long one need time to catch up.
    without_quorum: Duration,
    /// A peer that is not connected counts as a possible successor for this long after its last reply.
    pub(super) peer_silence: Duration,
    /// The silence of a resignation if the other nodes are a quorum.
    long_silence: Duration,
    /// The silence if a quorum needs this node, so that the silence probably only prolongs the outage.
    short_silence: Duration,
}

impl Limits {
    pub(super) fn new(proposal_timeout: Duration, timing: Timing) -> Self {
        // An idle leader appends an entry after one `IDLE_ENTRY_INTERVAL`, or up to a quarter of that later.
        let without_commit = proposal_timeout.saturating_add(2 * IDLE_ENTRY_INTERVAL);
        Self {
            lasting_epoch: proposal_timeout,
            without_commit,
            without_batch: without_commit.saturating_mul(2),
            without_quorum: timing.resignation(),
            peer_silence: without_commit,
            long_silence: timing.long_resignation(),
            short_silence: timing.resignation(),
        }
    }
}

/// The node's state at one check.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    /// The time since the rule was created.
    pub(super) now: Duration,
    /// The last value of the token counter, from which renewals take a number too.
    pub(super) last_token: u64,
    /// Present if the node is the leader and the other voters are enough for a quorum.
    pub(super) leader: Option<Leader>,
}

/// The state of a leader that can be replaced.
#[derive(Clone, Copy)]
pub(super) struct Leader {
    pub(super) term: u64,
    /// The current leader epoch, unless the node is between two.
    pub(super) epoch: Option<u64>,
    /// The index of the last applied entry, if that entry is from `term`.
    pub(super) applied: Option<u64>,
    /// Whether a batch has committed in time since the last observation of a leader.
    pub(super) has_committed_batch: bool,
    /// The same for a page of a new cluster's checkpoints.
    pub(super) has_committed_seeds: bool,
    /// Whether the node is copying the holds.
    pub(super) is_copying: bool,
    /// Whether heartbeats reach a quorum, however late the replies are.
    pub(super) reaches_quorum: bool,
    /// Whether the peers that the node reaches can serve without it.
    pub(super) others_are_quorum: bool,
}

/// What the node must do after a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// Stop campaigning late, if the node does.
    CampaignOnTime,
    /// Log that the node stays the leader until it has copied the holds.
    FinishCopy,
    /// Fall silent in `term` for `silence`, because `cause` has lasted for `stalled`.
    Resign { term: u64, silence: Duration, cause: Cause, stalled: Duration },
}

/// The reason for a resignation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    Stuck,
    /// The leader is stuck while it copies the holds.
    SlowCopy,
}

/// What a leader has achieved since its last check.
#[derive(Clone, Copy)]
struct Progress {
    /// Whether an entry of its term has committed, even if too late to serve.
    has_committed: bool,
    epoch_age: Duration,
}

/// The count for a leader whose entries do not commit in time.
#[derive(Default)]
struct Stuck {
    /// The time since a batch last committed in time.
    since_batch: Duration,
    /// The time since an entry last committed.
    since_commit: Duration,
    /// How long the heartbeats have reached no quorum, without interruption. At its limit, both counts are cleared.
    without_quorum: Duration,
    /// Whether [`Action::FinishCopy`] has been returned.
    has_reported_copy: bool,
}

impl Stuck {
    fn is_over_limit(&self, limits: &Limits) -> bool {
        self.since_commit >= limits.without_commit || self.since_batch >= limits.without_batch
    }
}

/// The values of earlier observations, against which the rule measures [`Progress`].
#[derive(Default)]
struct Previous {
    applied: Option<u64>,
    epoch: Option<u64>,
    epoch_started: Duration,
}

impl Previous {
    fn advance(&mut self, seen: &Observation, leader: &Leader) -> Progress {
        if leader.epoch.is_none() || leader.epoch != self.epoch {
            self.epoch = leader.epoch;
            self.epoch_started = seen.now;
        }
        let has_committed = leader.applied > self.applied;
        self.applied = leader.applied;
        Progress { has_committed, epoch_age: seen.now - self.epoch_started }
    }
}

/// The rule for resigning.
pub(super) struct Rule {
    limits: Limits,
    previous: Previous,
    stuck: Stuck,
    /// The end of the silence, if this node has resigned and is still the leader.
    silent_until: Option<Duration>,
    /// The last token at the time when this node resigned during a copy of the holds.
    copy_abandoned_at: Option<u64>,
}

impl Rule {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            previous: Previous::default(),
            stuck: Stuck::default(),
            silent_until: None,
            copy_abandoned_at: None,
        }
    }

    /// Counts one check, and returns what to do, if anything. Call it every [`CHECK_INTERVAL`].
    pub(super) fn check(&mut self, seen: &Observation) -> Option<Action> {
        if let Some(leader) = &seen.leader {
            return self.check_leader(seen, leader);
        }
        self.clear_counts();
        self.silent_until = None;
        // A later token shows that a leader can serve.
        self.copy_abandoned_at.take_if(|token| *token != seen.last_token);
        None
    }

    fn check_leader(&mut self, seen: &Observation, leader: &Leader) -> Option<Action> {
        let progress = self.previous.advance(seen, leader);
        // Entries that were in flight must not cancel a resignation.
        if self.silent_until.is_some_and(|until| seen.now < until) {
            return None;
        }
        let is_lasting = progress.epoch_age > self.limits.lasting_epoch;
        if (progress.has_committed && is_lasting) || leader.has_committed_seeds {
            self.clear_counts();
            return Some(Action::CampaignOnTime);
        }
        if leader.has_committed_batch {
            self.clear_counts();
        } else if !leader.reaches_quorum {
            self.count_lost_quorum();
        } else {
            self.stuck.without_quorum = Duration::ZERO;
            if progress.has_committed {
                self.stuck.since_commit = Duration::ZERO;
            }
            if leader.is_copying && self.copy_abandoned_at.is_some() {
                let is_reported = mem::replace(&mut self.stuck.has_reported_copy, true);
                return (!is_reported).then_some(Action::FinishCopy);
            }
            self.count_delay(progress);
        }
        self.stuck.is_over_limit(&self.limits).then(|| self.resign(seen, leader))
    }

    /// Counts a check in which the heartbeats reach no quorum, and so prevent no election.
    fn count_lost_quorum(&mut self) {
        self.stuck.without_quorum += CHECK_INTERVAL;
        if self.stuck.without_quorum >= self.limits.without_quorum {
            self.clear_counts();
        }
    }

    /// Counts a check in which the heartbeats reach a quorum, but no batch has committed in time.
    fn count_delay(&mut self, progress: Progress) {
        self.stuck.since_batch += CHECK_INTERVAL;
        if !progress.has_committed {
            self.stuck.since_commit += CHECK_INTERVAL;
        }
    }

    fn resign(&mut self, seen: &Observation, leader: &Leader) -> Action {
        let cause = if leader.is_copying { Cause::SlowCopy } else { Cause::Stuck };
        let stalled = self.stuck.since_batch;
        let silence =
            if leader.others_are_quorum { self.limits.long_silence } else { self.limits.short_silence };
        if cause == Cause::SlowCopy {
            self.copy_abandoned_at = Some(seen.last_token);
        }
        self.silent_until = Some(seen.now + silence);
        self.clear_counts();
        Action::Resign { term: leader.term, silence, cause, stalled }
    }

    fn clear_counts(&mut self) {
        self.stuck = Stuck::default();
    }
}
