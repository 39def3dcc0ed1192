//! Tables of rounds, and the rounds in which node 3 begins to suspect its leader. Node 1 is the first leader.

use std::collections::BTreeSet;

use self::Step::*;
use super::Suspicion;
use crate::peer::Suspect;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A number of rounds in which every node is prompt.
    Prompt(usize),
    /// A number of rounds in which these nodes are late.
    Late(usize, &'static [u64]),
    Leader(u64),
    /// Replaces the sets of voters. At first, nodes 1 to 3 are the only set.
    Voters(&'static [&'static [u64]]),
}

/// Returns the outcome of each round.
fn play(steps: &[Step]) -> Vec<Option<Suspect>> {
    let mut suspicion = Suspicion::default();
    suspicion.set_leader(1);
    let mut voter_sets = vec![BTreeSet::from([1, 2, 3])];
    let mut outcomes = Vec::new();
    for &step in steps {
        let (rounds, late) = match step {
            Prompt(rounds) => (rounds, &[][..]),
            Late(rounds, late) => (rounds, late),
            Leader(id) => {
                suspicion.set_leader(id);
                continue;
            }
            Voters(sets) => {
                voter_sets = sets.iter().map(|voters| voters.iter().copied().collect()).collect();
                continue;
            }
        };
        for _ in 0..rounds {
            let prompt = voter_sets.iter().flatten().copied().filter(|id| !late.contains(id));
            outcomes.push(suspicion.record(prompt.collect(), &voter_sets));
        }
    }
    outcomes
}

/// Checks that a suspicion begins in exactly the given rounds of each row. The first round is number 1.
#[track_caller]
fn assert_suspicions(table: &[(&[Step], &[usize])]) {
    for &(steps, expected) in table {
        let mut previous = None;
        let mut beginnings = Vec::new();
        for (round, outcome) in (1..).zip(play(steps)) {
            let leader = outcome.map(|suspect| suspect.leader);
            if leader.is_some() && leader != previous {
                beginnings.push(round);
            }
            previous = leader;
        }
        assert_eq!(beginnings, expected, "{steps:?}");
    }
}

#[test]
fn a_leader_is_a_suspect_if_it_was_late_in_4_of_the_last_20_rounds() {
    assert_suspicions(&[
        (&[Prompt(100)], &[]),
        (&[Prompt(20), Late(3, &[1]), Prompt(100)], &[]),
        (&[Prompt(20), Late(4, &[1])], &[24]),
        (&[Prompt(20), Late(1, &[1]), Prompt(16), Late(3, &[1])], &[40]),
        (&[Prompt(20), Late(1, &[1]), Prompt(17), Late(3, &[1])], &[]),
    ]);
}

#[test]
fn a_suspicion_reports_the_late_replies_and_ends_when_they_leave_the_window() {
    let outcomes = play(&[Prompt(14), Late(6, &[1]), Prompt(17)]);
    let suspect = |late_replies| Some(Suspect { leader: 1, late_replies, probes: 20 });
    assert_eq!(outcomes[33..], [suspect(6), suspect(5), suspect(4), None]);
}

#[test]
fn a_new_leader_is_observed_for_20_rounds() {
    assert_suspicions(&[
        (&[Late(19, &[1])], &[]),
        (&[Late(20, &[1])], &[20]),
        (&[Prompt(30), Leader(2), Late(20, &[2])], &[50]),
        // The node was restarting before it became the leader.
        (&[Late(30, &[2]), Leader(2), Prompt(100)], &[]),
        // The same node has won another election.
        (&[Late(10, &[1]), Leader(1), Late(10, &[1])], &[20]),
    ]);
}

#[test]
fn a_leader_is_a_suspect_only_if_a_quorum_was_never_late() {
    const FIVE: Step = Voters(&[&[1, 2, 3, 4, 5]]);
    const JOINT: Step = Voters(&[&[1, 2, 3], &[1, 3, 4]]);
    assert_suspicions(&[
        (&[Late(100, &[1, 2])], &[]),
        (&[Late(100, &[2])], &[]),
        (&[Prompt(20), Late(1, &[2]), Late(20, &[1])], &[41]),
        (&[Voters(&[&[1, 3]]), Late(100, &[1])], &[]),
        (&[FIVE, Late(20, &[1, 2])], &[20]),
        (&[FIVE, Late(100, &[1, 2, 4])], &[]),
        (&[FIVE, Late(1, &[4]), Late(19, &[1, 2])], &[]),
        (&[JOINT, Late(20, &[1])], &[20]),
        (&[JOINT, Late(100, &[1, 2])], &[]),
        (&[JOINT, Late(100, &[1, 4])], &[]),
        // A new voter needs a whole window.
        (&[Prompt(20), JOINT, Late(20, &[1])], &[40]),
    ]);
}

#[test]
fn each_suspect_in_a_row_doubles_the_observation_of_the_next_leader() {
    const FIRST: Step = Late(20, &[1]);
    assert_suspicions(&[
        (&[FIRST, Leader(2), Late(40, &[2])], &[20, 60]),
        (&[FIRST, Leader(2), Late(40, &[2]), Leader(1), Late(80, &[1])], &[20, 60, 140]),
        // A leader that was no suspect, such as this node, neither doubles nor resets the time.
        (&[FIRST, Leader(3), Leader(1), Late(40, &[1])], &[20, 60]),
        (&[FIRST, Leader(2), Prompt(19), Leader(1), Late(40, &[1])], &[20, 79]),
    ]);
}

#[test]
fn a_window_without_a_late_reply_resets_the_doubling() {
    const FIRST: Step = Late(20, &[1]);
    assert_suspicions(&[
        (&[FIRST, Leader(2), Prompt(20), Late(4, &[2])], &[20, 44]),
        (&[FIRST, Leader(2), Prompt(19), Late(21, &[2])], &[20, 60]),
        (&[FIRST, Leader(2), Prompt(20), Leader(1), FIRST], &[20, 60]),
        (&[FIRST, Prompt(20), Leader(2), Late(20, &[2])], &[20, 60]),
    ]);
}

#[test]
fn the_observation_doubles_at_most_six_times() {
    let mut steps = Vec::new();
    let mut expected = Vec::new();
    for (turn, rounds) in [20, 40, 80, 160, 320, 640, 1280, 1280].into_iter().enumerate() {
        let late: &[u64] = if turn % 2 == 0 { &[1] } else { &[2] };
        steps.extend([Leader(late[0]), Late(rounds, late)]);
        expected.push(expected.last().unwrap_or(&0) + rounds);
    }
    assert_suspicions(&[(&steps, &expected)]);
}
