//! Tables of observations, and the checks at which the rule acts. The timeouts are the defaults.

use std::time::Duration;

use self::Step::*;
use super::rule::{Action, CHECK_INTERVAL, Cause, Leader, Limits, Observation, Rule};
use crate::node::timers::Timing;

/// Part of a node's history. Times are in seconds, and each step ends with a check unless it takes no time.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The node is between epochs, and nothing commits.
    Nothing(f64),
    /// The node is between epochs, and entries commit too late to serve.
    LateCommits(f64),
    /// Each check finds a new epoch, in which a batch has committed.
    Short(f64),
    /// One epoch, in which a batch commits at each check. It is of age 0 at its first check.
    Epoch(f64),
    /// One epoch, in which nothing commits.
    IdleEpoch(f64),
    /// The node commits pages of a new cluster's checkpoints.
    Seeds(f64),
    Copying(f64),
    /// The heartbeats reach no quorum.
    NoQuorum(f64),
    /// The node is not the leader, so its next term is a later one.
    Following(f64),
    /// This process is paused, so time passes without a check.
    Paused(f64),
    /// Another leader issues a token.
    Token,
    /// Sets whether the other nodes are a quorum, as they are at first.
    Successors(bool),
}

/// A node that plays steps to the rule, and records the actions with their times.
struct Player {
    rule: Rule,
    seen: Observation,
    leader: Leader,
    last_epoch: u64,
    actions: Vec<(f64, Action)>,
}

impl Player {
    fn new() -> Self {
        let limits = Limits::new(Duration::from_secs(2), Timing::new(Duration::from_secs(1)));
        let seen = Observation { now: Duration::ZERO, last_token: 0, leader: None };
        let leader = Leader {
            term: 1,
            epoch: None,
            applied: None,
            has_committed_batch: false,
            has_committed_seeds: false,
            is_copying: false,
            reaches_quorum: true,
            others_are_quorum: true,
        };
        Self { rule: Rule::new(limits), seen, leader, last_epoch: 0, actions: Vec::new() }
    }

    fn play(&mut self, step: Step) {
        match step {
            Paused(seconds) => self.seen.now += Duration::from_secs_f64(seconds),
            Token => self.seen.last_token += 1,
            Successors(are_quorum) => self.leader.others_are_quorum = are_quorum,
            Nothing(seconds) | LateCommits(seconds) | Short(seconds) | Epoch(seconds)
            | IdleEpoch(seconds) | Seeds(seconds) | Copying(seconds) | NoQuorum(seconds)
            | Following(seconds) => {
                self.last_epoch += 1;
                let end = self.seen.now + Duration::from_secs_f64(seconds);
                while self.seen.now < end {
                    self.check(step);
                }
            }
        }
    }

    fn check(&mut self, step: Step) {
        let is_leader = !matches!(step, Following(_));
        let has_batch = matches!(step, Short(_) | Epoch(_));
        if !is_leader {
            self.leader.term += 1;
            self.leader.applied = None;
        }
        if has_batch || matches!(step, LateCommits(_) | Seeds(_)) {
            self.leader.applied = Some(self.leader.applied.unwrap_or(0) + 1);
        }
        if matches!(step, Short(_)) {
            self.last_epoch += 1;
        }
        let is_in_epoch = has_batch || matches!(step, IdleEpoch(_));
        self.leader.epoch = is_in_epoch.then_some(self.last_epoch);
        self.leader.has_committed_batch = has_batch;
        self.leader.has_committed_seeds = matches!(step, Seeds(_));
        self.leader.is_copying = matches!(step, Copying(_));
        self.leader.reaches_quorum = !matches!(step, NoQuorum(_));
        self.seen.now += CHECK_INTERVAL;
        self.seen.leader = is_leader.then_some(self.leader);
        if let Some(action) = self.rule.check(&self.seen) {
            self.actions.push((self.seen.now.as_secs_f64(), action));
        }
    }
}

fn actions(steps: &[Step]) -> Vec<(f64, Action)> {
    let mut player = Player::new();
    for &step in steps {
        player.play(step);
    }
    player.actions
}

/// Returns the times of the checks that return `wanted`.
fn times_of(wanted: Action, steps: &[Step]) -> Vec<f64> {
    actions(steps).into_iter().filter(|&(_, action)| action == wanted).map(|(at, _)| at).collect()
}

/// Returns the time and the cause of each resignation.
fn resignations(steps: &[Step]) -> Vec<(f64, Cause)> {
    let resignation = |(at, action)| match action {
        Action::Resign { cause, .. } => Some((at, cause)),
        _ => None,
    };
    actions(steps).into_iter().filter_map(resignation).collect()
}

/// Checks that the node resigns at exactly the given times in each row, always for `cause`.
#[track_caller]
fn assert_resignations(cause: Cause, table: &[(&[Step], &[f64])]) {
    for &(steps, times) in table {
        let expected: Vec<_> = times.iter().map(|&at| (at, cause)).collect();
        assert_eq!(resignations(steps), expected, "{steps:?}");
    }
}

#[test]
fn a_stuck_leader_resigns_after_6_s_without_a_commit_or_12_s_without_a_batch() {
    assert_resignations(
        Cause::Stuck,
        &[
            (&[Epoch(60.0)], &[]),
            (&[Short(60.0)], &[]),
            (&[Nothing(5.75)], &[]),
            (&[Nothing(6.0)], &[6.0]),
            (&[IdleEpoch(6.0)], &[6.0]),
            (&[Nothing(4.0), LateCommits(0.25), Nothing(6.0)], &[10.25]),
            (&[LateCommits(12.0)], &[12.0]),
            (&[LateCommits(11.0), Short(0.25), LateCommits(12.0)], &[23.25]),
            (&[Nothing(5.0), Epoch(3.0), Nothing(6.0)], &[14.0]),
            (&[Nothing(5.0), Seeds(20.0), Nothing(6.0)], &[31.0]),
            (&[Nothing(5.0), Following(1.0), Nothing(6.0)], &[12.0]),
            (&[Nothing(1.0), Paused(60.0), Nothing(5.0)], &[66.0]),
            (&[Successors(false), Nothing(6.0)], &[6.0]),
            (&[Nothing(6.0), Following(1.0), Nothing(6.0)], &[6.0, 13.0]),
        ],
    );
}

#[test]
fn a_lost_quorum_pauses_the_counts_and_clears_them_after_3_s() {
    assert_resignations(
        Cause::Stuck,
        &[
            (&[NoQuorum(60.0)], &[]),
            (&[Nothing(5.0), NoQuorum(2.75), Nothing(1.0)], &[8.75]),
            (&[Nothing(5.0), NoQuorum(2.0), Nothing(0.25), NoQuorum(2.0), Nothing(1.0)], &[10.0]),
            (&[Nothing(5.0), NoQuorum(3.0), Nothing(6.0)], &[14.0]),
        ],
    );
}

#[test]
fn the_silence_is_half_as_long_if_the_quorum_needs_the_leader() {
    for (are_quorum, seconds) in [(true, 6), (false, 3)] {
        let silence = Duration::from_secs(seconds);
        let resign =
            Action::Resign { term: 1, silence, cause: Cause::Stuck, stalled: Duration::from_secs(6) };
        // The count resumes with the check at the end of the silence.
        let expected = [6.0, 11.75 + silence.as_secs_f64()];
        assert_eq!(times_of(resign, &[Successors(are_quorum), Nothing(20.0)]), expected);
    }
}

#[test]
fn a_resignation_reports_the_time_since_a_batch_committed() {
    let stalled = Duration::from_secs(8);
    let resign = Action::Resign { term: 1, silence: Duration::from_secs(6), cause: Cause::Stuck, stalled };
    assert_eq!(times_of(resign, &[Short(20.0), LateCommits(2.0), Nothing(6.0)]), [28.0]);
}

#[test]
fn a_node_campaigns_on_time_again_after_a_lasting_epoch() {
    let table: [(&[Step], &[f64]); 4] = [
        (&[Nothing(6.0), Following(60.0)], &[]),
        (&[Nothing(6.0), Following(10.0), Epoch(2.25)], &[]),
        (&[Nothing(6.0), Following(10.0), Epoch(2.5)], &[18.5]),
        // Entries that commit during the silence do not end it.
        (&[Nothing(6.0), Epoch(6.0)], &[12.0]),
    ];
    for (steps, expected) in table {
        assert_eq!(times_of(Action::CampaignOnTime, steps), expected, "{steps:?}");
    }
}

#[test]
fn a_node_that_is_slow_to_copy_resigns_again_only_after_another_leader_has_issued_a_token() {
    let returns = [Copying(6.0), Following(10.0), Copying(60.0)];
    let follows_a_fast_node = [Copying(6.0), Token, Following(10.0), Copying(6.0)];
    assert_resignations(Cause::SlowCopy, &[(&returns, &[6.0]), (&follows_a_fast_node, &[6.0, 22.0])]);
    assert_eq!(times_of(Action::FinishCopy, &returns), [16.25]);
    assert_eq!(times_of(Action::FinishCopy, &follows_a_fast_node), []);
}

#[test]
fn an_abandoned_copy_excuses_only_a_later_copy() {
    let stuck_later = resignations(&[Copying(6.0), Following(10.0), Nothing(6.0)]);
    assert_eq!(stuck_later, [(6.0, Cause::SlowCopy), (22.0, Cause::Stuck)]);
    let stuck_earlier = resignations(&[Nothing(6.0), Following(10.0), Copying(6.0)]);
    assert_eq!(stuck_earlier, [(6.0, Cause::Stuck), (22.0, Cause::SlowCopy)]);
}
