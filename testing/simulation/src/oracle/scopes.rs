//! The invariants of scoped calls and jobs, which the core's simulation checks with the same ledger.

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_test_support::scopes::{Mark, Progress, Script, Servers};

use super::Oracle;

impl Oracle {
    fn committed(&self, key: &str) -> Checkpoint {
        self.model().and_then(|model| model.checkpoints.get(key.as_bytes())).cloned().unwrap_or_default()
    }

    /// Records the start of a scoped call and returns its number.
    pub(crate) fn begin_scope(&mut self, key: &str, script: &Script) -> usize {
        let committed = self.committed(key);
        self.ledger.begin(key, script, &committed)
    }

    pub(crate) fn scope_progressed(&mut self, call: usize, key: &str, progress: &Progress) {
        match self.check_scope(call, key, progress) {
            Ok(marks) => marks.into_iter().for_each(|mark| self.count(mark)),
            Err(what) => self.fail(format_args!("{what}")),
        }
    }

    /// No client is paused and no hold is forgotten, so nothing excuses a late signal.
    fn check_scope(&mut self, call: usize, key: &str, progress: &Progress) -> Result<Vec<Mark>, String> {
        if let Progress::Started { token, .. } = progress {
            self.ledger.check_next_holder(key, token.value(), |_, _| Some(true))?;
        }
        let servers = Servers { durable: self.committed(key), has_forgotten: false };
        self.ledger.see(call, progress, &servers)
    }

    fn count(&mut self, mark: Mark) {
        match mark {
            Mark::Ran => self.tally.numbers_run += 1,
            Mark::AlreadyDone => self.tally.numbers_skipped += 1,
            Mark::ConfirmedFailure => self.tally.failures_recorded += 1,
            Mark::Succeeded => self.tally.scopes_succeeded += 1,
            Mark::Grace => self.tally.graces += 1,
            _ => {}
        }
    }
}
