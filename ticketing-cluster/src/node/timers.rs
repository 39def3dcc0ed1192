//! The heartbeat and election timers.
//!
//! openraft uses its heartbeat interval as the timeout of a heartbeat, and its minimum election timeout as
//! the timeout of a vote. Values short enough for a prompt failover leave no time for a long round trip or an
//! fsync. The node therefore configures openraft with long timeouts, and triggers heartbeats and elections
//! itself. Safety depends on none of them.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, Raft, ServerState};
use tokio::time::{Instant, timeout};

use super::changes::ServerChanges;
use crate::log::Log;
use crate::peer::PeerConnector;
use crate::raft_types::TypeConfig;
use crate::state::{StateMachine, StateView};

/// An fsync that takes this long is reported in the status.
const SLOW_SYNC: Duration = Duration::from_millis(250);

/// The intervals and limits that follow from `election-timeout`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing(Duration);

impl Timing {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self(election_timeout.clamp(Duration::from_millis(50), Duration::from_mins(10)))
    }

    /// How long after a heartbeat the leader accepts writes and followers reject other candidates.
    pub(super) fn lease(self) -> Duration {
        self.0 * 9 / 10
    }

    /// How long a stalled leader stays silent: enough for the followers to time out and elect another.
    pub(super) fn resignation(self) -> Duration {
        self.0 * 3
    }

    /// Like [`resignation`](Self::resignation), but also enough for followers that campaign late because they have
    /// resigned recently.
    pub(super) fn long_resignation(self) -> Duration {
        self.0 * 6
    }

    /// The time between two rounds in which a follower probes the other voters.
    pub(super) fn round_interval(self) -> Duration {
        self.0 / 2
    }

    /// How long the reply to such a probe may take on a link with this `round_trip`. A later reply was
    /// retransmitted or queued, or the link is too slow for this election timeout.
    pub(super) fn prompt_reply(self, round_trip: Duration) -> Duration {
        (round_trip + self.0 / 6).min(self.max_round_trip())
    }

    /// How long a follower holds back the entries of a slow leader, so that a candidate can request its vote.
    pub(super) fn hold_for_candidate(self) -> Duration {
        self.0 / 2
    }

    /// The fsync time from which a follower cannot store its vote before the other nodes start another election.
    /// The rest of the election timeout is for the messages.
    pub(super) fn slow_vote(self) -> Duration {
        self.0 * 4 / 5
    }

    /// One heartbeat is in flight at a time, so the lease must cover two round trips and a heartbeat
    /// interval.
    fn max_round_trip(self) -> Duration {
        self.0 / 3
    }

    fn heartbeat(self) -> Duration {
        self.0 / 8
    }

    /// Returns whether a leader sends heartbeats when a quorum last acknowledged one `age` ago.
    ///
    /// Without a quorum, it pauses and resumes for two leases each. Its heartbeats would otherwise keep the
    /// followers that it still reaches from voting for another node.
    fn sends_heartbeats(self, age: Duration) -> bool {
        let Some(overdue) = age.checked_sub(self.lease()) else { return true };
        let phase = overdue.as_nanos() / (2 * self.lease()).as_nanos();
        phase % 2 == 1
    }

    pub(super) fn link_warning(self, peer: u64, round_trip: Duration) -> Option<String> {
        let limit = self.max_round_trip();
        (round_trip > limit).then(|| {
            format!(
                "slow peer link: the round trip to node {peer} takes {} ms, but election-timeout = {} allows {} ms; check \
                 both nodes' links for packet loss, or set election-timeout to at least {} on all nodes",
                round_trip.as_millis(),
                self.0.as_secs_f64(),
                limit.as_millis(),
                (3 * round_trip).as_secs() + 1,
            )
        })
    }

    /// Under load, a commit takes a round trip and up to two fsyncs, and times out after two election timeouts.
    pub(super) fn disk_warning(self, sync: Duration, round_trip: Duration) -> Option<String> {
        (sync >= SLOW_SYNC).then(|| {
            let setting = self.0.as_secs_f64();
            let needed = (sync + round_trip) * 5 / 4;
            let effect = if needed > self.0 {
                format!(
                    "which is too long for election-timeout = {setting}; use a faster disk, or set election-timeout to at \
                     least {} on all nodes",
                    needed.as_secs() + 1
                )
            } else {
                format!("which delays acquires but is within election-timeout = {setting}; use a faster disk")
            };
            format!("slow disk: Raft log fsync takes {} ms, {effect}", sync.as_millis())
        })
    }
}

/// Triggers heartbeats and elections until Raft stops.
pub(super) async fn run(
    raft: Raft<TypeConfig, StateMachine>,
    log: Log,
    connector: Arc<PeerConnector>,
    timing: Timing,
    state: StateView,
) {
    let Timing(period) = timing;
    let environment = state.environment();
    let draw_jitter = || period / 20 * u32::from(u8::from_le_bytes(environment.random_bytes())) / 256;
    let started = Instant::now();
    let mut jitter = draw_jitter();
    let mut attempted: Option<Instant> = None;
    let mut reported_term = 0;
    let mut server = ServerChanges::new(&raft);
    let me = *raft.node_id();
    loop {
        // Unlike the metrics, this waits while Raft is persisting a vote.
        let read = raft.with_raft_state(|state| {
            let voters: Vec<u64> = state.membership_state.effective().voter_ids().collect();
            (state.server_state, *state.vote_ref(), state.vote_last_modified(), voters)
        });
        let Ok((role, vote, touched, mut voters)) = read.await else { return };
        let is_alone = voters == [me];
        let pause = if role == ServerState::Leader {
            let acked = raft.data_metrics().borrow_watched().last_quorum_acked;
            let acked = acked.map(|at| *at).max(touched);
            // An acknowledgement counts from when its entry was sent, which on a slow link is long before the commit.
            let has_committed = state.is_current(vote.leader_id.term, timing.lease());
            if is_alone || has_committed || acked.is_none_or(|at| timing.sends_heartbeats(at.elapsed())) {
                drop(raft.trigger().heartbeat().await);
            }
            timing.heartbeat()
        } else {
            // Candidates take turns by id. Random timeouts alone would often split the vote on a slow link.
            voters.retain(|&id| !vote.committed || id != vote.leader_id.voted_for);
            let rank: u32 = voters.iter().map(|&id| u32::from(id < me)).sum();
            let last_rank = u32::try_from(voters.len()).unwrap_or(u32::MAX).max(2) - 1;
            let turn = period * 3 / 20 * rank / last_rank + jitter;

            let uptime = started.elapsed();
            let silence = touched.map_or(uptime, |at| at.elapsed());
            let allowed = if is_alone && role != ServerState::Candidate {
                Duration::ZERO
            } else if vote.committed {
                // This includes a restarted follower, for which openraft renews its last leader's lease.
                period + turn
            } else if silence >= uptime {
                // There has been no leader or candidate since the start, so there is no lease to wait for.
                period / 2 + turn
            } else {
                // An election is in progress, in which the candidate and the voters fsync one after the
                // other.
                period + 2 * log.sync_latency().min(period) + 3 * turn
            };
            // A node that could not replicate as the leader would often win again, because it has the longest
            // log.
            let deference =
                if connector.resignation.is_recent() && !is_alone { 2 * period } else { Duration::ZERO };
            let retry =
                attempted.map_or(Duration::ZERO, |at| (period / 2 + turn).saturating_sub(at.elapsed()));
            let remaining = (allowed + deference).saturating_sub(silence).max(retry);
            if remaining.is_zero() {
                let sync = log.sync_latency();
                if role == ServerState::Candidate
                    && sync > period
                    && reported_term != vote.leader_id.term
                    && let Some(cause) = timing.disk_warning(sync, connector.longest_round_trip())
                {
                    reported_term = vote.leader_id.term;
                    tracing::warn!("the election timed out; {cause}");
                }
                // Raft ignores the trigger on a node that may not campaign.
                drop(raft.trigger().elect(!is_alone).await);
                attempted = Some(Instant::now());
                jitter = draw_jitter();
            }
            remaining
        };
        let has_stopped = timeout(pause, server.changed()).await.is_ok_and(|changed| changed.is_err());
        if has_stopped {
            return;
        }
    }
}
