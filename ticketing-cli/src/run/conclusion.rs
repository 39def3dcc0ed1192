//! The steps after the command has exited: the minimum hold, the release, and the messages and exit code.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use nix::sys::signal::Signal;
use ticketing_tokio::now;

use super::context::{End, Run};
use super::hold::{HoldEnd, MinimumHold};
use super::lifecycle::{Cause, State};
use super::monitor::Monitor;
use super::once::JobRun;
use super::processes::list;
use super::work::{self, Leftovers};
use crate::exit;
use crate::lock::client::{Held, Outcome};
use crate::lock::plan::seconds;
use crate::lock::report::{JobResult, ReportFields};
use crate::lock::signals::Signals;

/// The consequence of a minimum hold that ended early.
const RERUN: &str = "another host may run the job again";

impl Run<'_> {
    /// Completes the minimum hold, releases the lock and determines the exit code.
    pub(super) async fn conclude(
        &self,
        held: Held,
        job: Option<JobRun<'_>>,
        end: &work::End,
        monitor: &Monitor,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> End {
        fields.status = Some(end.status);
        fields.lease_over = Some(end.lease_over);
        if !end.lease_over && end.seen_at >= held.valid_until() && !held.is_lost() {
            self.detail("the command exited on its own, but this was noticed after the lease expired");
        }
        let is_recorded = self.record_job(&held, job, end, signals, fields).await;
        let mut stop_message = end.lease_over.then(|| self.stop_message(&held, end));
        if end.others == Leftovers::Dying {
            self.warn("some of the command's processes had not exited when the lease expired");
        }
        let has_failed_hold = if matches!(end.others, Leftovers::StillRunning | Leftovers::Dying) {
            held.keep();
            false
        } else if is_recorded {
            // The record proves that the lock outlasted the command, so the release cannot reveal an overlap.
            fields.lost = Some(false);
            self.release_quietly(held, signals).await;
            false
        } else {
            // The minimum hold can be long, so do not postpone the news until after it.
            if MinimumHold::new(&held, self.plan).is_pending() {
                stop_message.take().inspect(|message| self.warn(message));
            }
            self.hold_and_release(held, end, monitor, signals, fields).await
        };
        self.report_leftovers(end);
        stop_message.inspect(|message| self.warn(message));
        let exit_code = if end.lease_over {
            exit::LEASE_OVER
        } else if let Some(interrupt) = end.interrupted {
            return End::Interrupted(interrupt);
        } else if end.is_incomplete {
            exit::LEFTOVERS
        } else if fields.result == Some(JobResult::Unrecorded) {
            exit::UNRECORDED
        } else if (has_failed_hold || fields.lost == Some(true)) && end.status.success() {
            exit::LOST
        } else if fields.result == Some(JobResult::Failed) && end.status.success() {
            // An at-most-once command was asked to stop, so its work may be incomplete.
            exit::UNRECORDED
        } else {
            code(end.status)
        };
        if end.failed_after_ctrl_c { End::CodeAfterCtrlC(exit_code) } else { End::Code(exit_code) }
    }

    /// Names the leftover processes that were stopped. The end of the lease has its own message, and another remedy.
    fn report_leftovers(&self, end: &work::End) {
        let stopped = format!("the command left processes running, which were stopped{}", list(&end.stopped));
        match end.state {
            _ if end.lease_over => {}
            State::Incomplete(Cause::Request) if end.stopped.is_empty() => self.warn(
                "a request to exit may have reached the command's background work too, so that work may be incomplete",
            ),
            State::Incomplete(Cause::Request) => {
                self.warn(&format!("{stopped} after a request to exit, so its work may be incomplete"));
            }
            State::Incomplete(_) => self.warn(&format!(
                "{stopped}, so its work may be incomplete; make it wait for its work, or add --stop-leftovers if \
                 they are only helpers; start a daemon with setsid, and redirect the daemon's output \
                 (>/dev/null 2>&1), which otherwise keeps a logger such as tee alive"
            )),
            _ if end.stopped.is_empty() => {}
            _ if self.args.stop_leftovers => self.detail(&stopped),
            _ if end.others == Leftovers::None => self.warn(&format!(
                "{stopped}; it must wait for its work, and helpers that other jobs share must start outside \
                 `ticketing run`"
            )),
            _ => {}
        }
    }

    /// Returns whether the lock was lost, or expired, while it was kept for `--hold-at-least`.
    async fn hold_and_release(
        &self,
        held: Held,
        end: &work::End,
        monitor: &Monitor,
        signals: &mut Signals,
        fields: &mut ReportFields,
    ) -> bool {
        let hold = MinimumHold::new(&held, self.plan);
        let work_ended = now();
        let hold_end = self.hold(&held, &hold, end, monitor, signals).await;
        let was_protected = hold.was_held_at(work_ended);
        let is_early = hold_end != Some(HoldEnd::Elapsed) && !hold.remaining().is_zero();
        fields.lost = was_protected.then_some(false);
        // The server may count an expired lease as longer, and a release would cut that short.
        match hold_end {
            Some(HoldEnd::LeftToExpire) => {
                held.keep();
                fields.min_hold_kept = Some(true);
                return false;
            }
            Some(HoldEnd::Expired(shortfall)) => {
                held.keep();
                fields.min_hold_kept = Some(false);
                let early = seconds(shortfall);
                self.warn(&format!(
                    "the lease was not renewed in time and expired {early} before --hold-at-least had passed; \
                     {RERUN}"
                ));
                return true;
            }
            Some(HoldEnd::Interrupted) if is_early => self.detail("a signal ended --hold-at-least early"),
            _ => {}
        }
        let outcome = self.release(held, signals).await;
        let has_failed = hold_end.is_some() && outcome == Outcome::Lost;
        if has_failed {
            fields.lost = Some(!was_protected);
            let when = if was_protected { "after the command exited," } else { "while the command ran or" };
            self.warn(&format!("the lock was lost {when} during --hold-at-least; {RERUN}"));
        } else {
            fields.lost = self.report_release(outcome, end.lease_over).or(fields.lost);
        }
        fields.min_hold_kept = match outcome {
            _ if is_early || has_failed => Some(false),
            // The loss may have come before or after the minimum time.
            Outcome::Lost => None,
            _ => Some(true),
        };
        has_failed
    }

    /// Waits out the minimum hold. Returns `None` if it had passed, or the lock was lost, while the command
    /// ran.
    async fn hold(
        &self,
        held: &Held,
        hold: &MinimumHold<'_>,
        end: &work::End,
        monitor: &Monitor,
        signals: &mut Signals,
    ) -> Option<HoldEnd> {
        if held.is_lost() || !hold.is_pending() {
            return None;
        }
        // SIGHUP counts only if the command died of it, because many programs reload on it.
        let hung_up = end.status.signal() == Some(Signal::SIGHUP as i32);
        if end.interrupted.is_some() || signals.has_exit_request || hung_up {
            return Some(HoldEnd::Interrupted);
        }
        if now() < held.valid_until() {
            let left = seconds(hold.remaining());
            self.detail(&format!("the command exited; holding the lock for another {left}"));
        }
        Some(hold.finish(monitor, signals).await)
    }

    pub(super) async fn release(&self, held: Held, signals: &mut Signals) -> Outcome {
        let outcome = held.release(signals.next_terminating()).await;
        signals.note_pending().await;
        outcome
    }

    /// Releases a lock whose loss would not matter.
    pub(super) async fn release_quietly(&self, held: Held, signals: &mut Signals) {
        match self.release(held, signals).await {
            Outcome::Lost => self.detail("the lock was lost before the release"),
            outcome => self.detail(&outcome.to_string()),
        }
    }

    /// Prints the outcome of the release. Returns whether the lock had been lost, if that is known.
    pub(super) fn report_release(&self, outcome: Outcome, lease_over: bool) -> Option<bool> {
        match outcome {
            Outcome::Lost | Outcome::Unconfirmed { .. } if !lease_over => self.warn(&outcome.to_string()),
            _ => self.detail(&outcome.to_string()),
        }
        match outcome {
            Outcome::Released => Some(false),
            Outcome::Lost => Some(true),
            Outcome::Late | Outcome::Over | Outcome::Unconfirmed { .. } => None,
        }
    }

    /// Explains why the command had to stop, and what became of it.
    fn stop_message(&self, held: &Held, end: &work::End) -> String {
        let (cause, advice) = if held.is_lost() {
            ("the lock was lost", "; another client may have held it")
        } else if held.is_at_max_hold(self.plan) {
            ("--max-hold was reached", "")
        } else if let Some(cause) = held.renewal_refusal() {
            (cause, "")
        } else if self.plan.renews {
            ("the lease could not be renewed in time", "")
        } else if held.fallback.is_some() || self.args.lock.base_protocol {
            ("the lease expired", "; the base protocol cannot renew it")
        } else {
            ("the lease expired", "; use --renew for longer jobs")
        };
        let became = match end.others {
            Leftovers::StillRunning => {
                "the command's processes owned by another user are still running without the lock"
            }
            _ if end.is_incomplete => "the command's background work was stopped",
            _ if end.out_of_reach => "the command kept running until it exited on its own",
            _ => "the command was stopped",
        };
        format!("{cause} and {became} ({}){advice}", end.status)
    }
}

/// Converts an exit status to an exit code as shells do.
fn code(status: ExitStatus) -> u8 {
    match (status.code(), status.signal()) {
        (Some(code), _) => u8::try_from(code).unwrap_or(u8::MAX),
        (None, Some(signal)) => exit::by_signal(signal),
        (None, None) => exit::INTERNAL,
    }
}
