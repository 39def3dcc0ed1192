//! Decides when a leader resigns, from one observation per check.
//!
//! The rule counts two kinds of stall. A leader is [`Stuck`] while its entries do not commit in time. A leader with
//! [`ShortEpochs`] does commit, but its epochs end before it can serve its clients. Both are counted in checks, so
//! that a pause of this process is not blamed on replication.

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
    /// A leader may resign after this much time in short epochs.
    in_short_epochs: Duration,
    /// A leader does not serve regularly if it goes this long without a grant or renewal.
    unserved: Duration,
    /// A node that is elected again within this time of resigning assumes that all links are bad. The time allows for
    /// several other leaders' turns to resign.
    prompt_return: Duration,
    /// Such a node tolerates short epochs for this long after its resignation.
    tolerance: Duration,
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
            in_short_epochs: without_commit.saturating_mul(2),
            unserved: without_commit,
            prompt_return: without_commit.saturating_mul(8),
            tolerance: Duration::from_secs(600),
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
    /// The number of expiries that the node has applied.
    pub(super) expiries: u64,
    /// The last value of the token counter, from which renewals take a number too.
    pub(super) last_token: u64,
    /// Whether the node follows another leader.
    pub(super) is_following: bool,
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
    ShortEpochs,
}

/// What a leader has achieved since its last check.
#[derive(Clone, Copy)]
struct Progress {
    /// Whether an entry of its term has committed, even if too late to serve.
    has_committed: bool,
    has_issued_token: bool,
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

/// The count for a leader whose epochs end early.
#[derive(Default)]
struct ShortEpochs {
    duration: Duration,
    /// The part of `duration` since a grant or renewal last committed in time.
    unserved: Duration,
    /// Whether a hold has expired. If none has, `unserved` may only mean that no client was asking.
    has_expiry: bool,
}

impl ShortEpochs {
    fn count_check(&mut self) {
        self.duration += CHECK_INTERVAL;
        self.unserved += CHECK_INTERVAL;
    }

    /// Returns whether no pause between grants and renewals has reached the limit.
    fn serves_regularly(&self, limits: &Limits) -> bool {
        self.unserved < limits.unserved
    }

    fn is_over_limit(&self, limits: &Limits) -> bool {
        self.duration >= limits.in_short_epochs && !self.serves_regularly(limits) && self.has_expiry
    }
}

/// This node's last resignation.
struct Resigned {
    term: u64,
    at: Duration,
    /// Whether the node campaigns late only until another leader is elected. If all links are bad, the successors
    /// resign too. Every follower would then campaign late, which prolongs the outage.
    defers_until_replaced: bool,
}

/// The values of earlier observations, against which the rule measures [`Progress`].
#[derive(Default)]
struct Previous {
    expiries: u64,
    token: u64,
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
        let has_issued_token = seen.last_token > self.token;
        self.applied = leader.applied;
        self.token = seen.last_token;
        Progress { has_committed, has_issued_token, epoch_age: seen.now - self.epoch_started }
    }
}

/// The rule for resigning.
pub(super) struct Rule {
    limits: Limits,
    previous: Previous,
    stuck: Stuck,
    short_epochs: ShortEpochs,
    resigned: Option<Resigned>,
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
            short_epochs: ShortEpochs::default(),
            resigned: None,
            silent_until: None,
            copy_abandoned_at: None,
        }
    }

    /// Counts one check, and returns what to do, if anything. Call it every [`CHECK_INTERVAL`].
    pub(super) fn check(&mut self, seen: &Observation) -> Option<Action> {
        self.short_epochs.has_expiry |= seen.expiries > self.previous.expiries;
        self.previous.expiries = seen.expiries;
        match &seen.leader {
            Some(leader) => self.check_leader(seen, leader),
            None => self.check_other_role(seen),
        }
    }

    fn check_other_role(&mut self, seen: &Observation) -> Option<Action> {
        self.clear_counts();
        self.silent_until = None;
        // A later token shows that a leader can serve.
        self.copy_abandoned_at.take_if(|token| *token != seen.last_token);
        self.resigned.take_if(|last| seen.now - last.at > self.limits.prompt_return);
        let resigned = self.resigned.as_mut()?;
        if resigned.defers_until_replaced && seen.is_following {
            resigned.defers_until_replaced = false;
            return Some(Action::CampaignOnTime);
        }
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
            self.resigned = None;
            return Some(Action::CampaignOnTime);
        }
        if leader.has_committed_batch {
            self.count_batch(progress);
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
        let cause = self.cause_to_resign(seen.now, leader)?;
        Some(self.resign(seen, leader, cause))
    }

    /// Counts a check in which a batch has committed in time.
    fn count_batch(&mut self, progress: Progress) {
        self.stuck = Stuck::default();
        let is_regular = progress.has_issued_token && self.short_epochs.serves_regularly(&self.limits);
        self.short_epochs.count_check();
        if is_regular {
            self.short_epochs.unserved = Duration::ZERO;
        }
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
        self.short_epochs.count_check();
        self.stuck.since_batch += CHECK_INTERVAL;
        if !progress.has_committed {
            self.stuck.since_commit += CHECK_INTERVAL;
        }
    }

    fn cause_to_resign(&self, now: Duration, leader: &Leader) -> Option<Cause> {
        if self.stuck.is_over_limit(&self.limits) {
            return Some(if leader.is_copying { Cause::SlowCopy } else { Cause::Stuck });
        }
        // Short epochs count even while no successor is in sight, because a bad link hides healthy peers at times.
        let serves_badly = self.short_epochs.is_over_limit(&self.limits);
        (serves_badly && self.may_have_better_successor(now, leader)).then_some(Cause::ShortEpochs)
    }

    /// Returns whether another leader may serve better than one with short epochs.
    ///
    /// A successor that needs this node for its quorum would use the same link. If this node has been elected again
    /// soon after it resigned, the other nodes have had their turn.
    fn may_have_better_successor(&self, now: Duration, leader: &Leader) -> bool {
        let has_returned = |last: &Resigned| last.term < leader.term && now - last.at < self.limits.tolerance;
        leader.others_are_quorum && !self.resigned.as_ref().is_some_and(has_returned)
    }

    fn resign(&mut self, seen: &Observation, leader: &Leader, cause: Cause) -> Action {
        let stalled = match cause {
            Cause::Stuck | Cause::SlowCopy => self.stuck.since_batch,
            Cause::ShortEpochs => self.short_epochs.duration,
        };
        let silence =
            if leader.others_are_quorum { self.limits.long_silence } else { self.limits.short_silence };
        if cause == Cause::SlowCopy {
            self.copy_abandoned_at = Some(seen.last_token);
        }
        let defers_until_replaced = cause == Cause::ShortEpochs;
        self.resigned = Some(Resigned { term: leader.term, at: seen.now, defers_until_replaced });
        self.silent_until = Some(seen.now + silence);
        self.clear_counts();
        Action::Resign { term: leader.term, silence, cause, stalled }
    }

    fn clear_counts(&mut self) {
        self.stuck = Stuck::default();
        self.short_epochs = ShortEpochs::default();
    }
}
