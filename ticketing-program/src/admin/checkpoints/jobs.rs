//! Derives the states of jobs (`JB-10`, `JB-11`).

use std::ops::ControlFlow;
use std::thread;
use std::time::UNIX_EPOCH;

use ticketing_host::server::ServerAdmin;
use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::lock::{CheckpointError, LockAdmin};

use super::call;
use crate::admin::error::Result;
use crate::admin::scan::{BATCH, PAUSE};

/// The state of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::admin) enum State {
    Overdue,
    Running,
    Interrupted,
    Failed,
    Ok,
}

impl State {
    pub(in crate::admin) const ALL: [Self; 5] =
        [Self::Overdue, Self::Running, Self::Interrupted, Self::Failed, Self::Ok];

    pub(in crate::admin) const fn as_str(self) -> &'static str {
        match self {
            Self::Overdue => "overdue",
            Self::Running => "running",
            Self::Interrupted => "interrupted",
            Self::Failed => "failed",
            Self::Ok => "ok",
        }
    }
}

/// A checkpoint with its state.
pub(in crate::admin) struct Job {
    pub(in crate::admin) key: Key,
    pub(in crate::admin) checkpoint: Checkpoint,
    pub(in crate::admin) state: State,
    /// What is wrong with the job. Unlike the state, this does not change when another run begins.
    pub(in crate::admin) problem: Option<State>,
}

impl Job {
    /// `holder` is the token that holds the key, and `unix_time` is the server's wall clock.
    fn new(key: Key, checkpoint: Checkpoint, holder: Option<Token>, unix_time: u64) -> Self {
        let is_recording_hold_live = holder.is_some() && holder == checkpoint.token;
        // The read before the first run stores a due time, and only a result stores anything else.
        let has_only_begun = checkpoint.number == 0 && checkpoint.due > 0 && checkpoint.failure.is_none();
        let problem = if (1..unix_time).contains(&checkpoint.due) {
            Some(State::Overdue)
        } else if (checkpoint.is_started && !is_recording_hold_live) || (has_only_begun && holder.is_none()) {
            Some(State::Interrupted)
        } else {
            checkpoint.failure.is_some().then_some(State::Failed)
        };
        let is_running = holder.is_some() && problem != Some(State::Overdue);
        let state = if is_running { State::Running } else { problem.unwrap_or(State::Ok) };
        Self { key, checkpoint, state, problem }
    }
}

/// Visits the jobs that follow `after` in key order, and blocks. `read` returns the [`BATCH`] of checkpoints after a
/// key. The server's mutex is held for one batch at a time.
pub(in crate::admin) fn visit_jobs(
    server: &dyn ServerAdmin,
    mut after: Option<Key>,
    mut read: impl FnMut(
        &mut dyn LockAdmin,
        Option<KeyRef<'_>>,
    ) -> std::result::Result<Vec<(Key, Checkpoint)>, CheckpointError>,
    mut visit: impl FnMut(Job) -> ControlFlow<()>,
) -> Result<()> {
    let unix_time = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    loop {
        let batch: Vec<_> = call(server, |now, locks| {
            let checkpoints = read(locks, after.as_ref().map(Key::as_key_ref))?;
            let job = |(key, checkpoint): (Key, Checkpoint)| {
                let holder = locks.inspect(now, key.as_key_ref(), 0).map(|(hold, _)| hold.token);
                Job::new(key, checkpoint, holder, unix_time)
            };
            Ok(checkpoints.into_iter().map(job).collect())
        })?;
        after = batch.get(BATCH - 1).map(|last| last.key.clone());
        if batch.into_iter().try_for_each(&mut visit).is_break() || after.is_none() {
            return Ok(());
        }
        thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Failed, Interrupted, Overdue, Running};
    use super::*;

    const NOW: u64 = 1000;
    const FREE: u64 = 0;
    const RECORDER: u64 = 7;
    const OTHER: u64 = 8;

    #[test]
    fn the_first_state_that_applies_wins_and_a_new_hold_hides_no_problem() {
        for (due, is_started, has_failed, holder, state, problem) in [
            (0, false, false, FREE, State::Ok, None),
            (NOW, false, false, FREE, State::Ok, None),
            (NOW - 1, false, false, FREE, Overdue, Some(Overdue)),
            (NOW - 1, true, true, RECORDER, Overdue, Some(Overdue)),
            (0, false, false, OTHER, Running, None),
            (0, true, false, RECORDER, Running, None),
            (0, true, true, RECORDER, Running, Some(Failed)),
            (0, true, false, OTHER, Running, Some(Interrupted)),
            (0, true, true, FREE, Interrupted, Some(Interrupted)),
            (0, false, true, OTHER, Running, Some(Failed)),
            (0, false, true, FREE, Failed, Some(Failed)),
        ] {
            let mut checkpoint = Checkpoint::default();
            checkpoint.number = 1;
            checkpoint.token = Token::new(RECORDER);
            checkpoint.due = due;
            checkpoint.is_started = is_started;
            checkpoint.failure = has_failed.then(Box::default);
            let key = KeyRef::new(b"job").expect("a key").to_key();
            let job = Job::new(key, checkpoint, Token::new(holder), NOW);
            assert_eq!((job.state, job.problem), (state, problem), "{:?}, {holder}", job.checkpoint);
        }
    }
}
