//! The case scheduler. Isolated cases run first, one at a time. Quick cases then run on a thread pool,
//! concurrently with the slow ones. Cases that stop the server run last.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use crate::case::{Case, CaseInfo, Failure, Outcome, Pace, Stop, Verdict};
use crate::detached;
use crate::feature::Feature;
use crate::gaps::Gaps;
use crate::lag::LagMonitor;
use crate::report::{CaseReport, Report};
use crate::select::Selection;
use crate::transcript::{Line, Transcript};

/// The maximum number of retries of a case that was late or disturbed.
const MAX_RETRIES: u64 = 4;

/// How many late attempts are tolerated when the test machine shows no delay that explains them.
const MAX_UNEXPLAINED_DELAYS: u64 = 1;

/// The interval between the starts of two slow cases.
const STAGGER: Duration = Duration::from_millis(10);

/// The extra time allowed for a long case.
const LONG_CASE_EXTRA: Duration = Duration::from_secs(60);

/// The body of a case. The second argument is the attempt number, starting at 0, which lets a retry avoid the
/// locks that earlier attempts left on the server.
type Body = dyn Fn(&Transcript, u64) -> Verdict + Send + Sync;

/// A case that is ready to run.
struct Job {
    info: CaseInfo,
    /// Called once per attempt, with an empty transcript.
    body: Box<Body>,
}

/// Scheduling parameters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// The number of quick cases that run concurrently.
    pub(crate) quick_concurrency: usize,
    /// The time after which an attempt is abandoned.
    pub(crate) limit: Duration,
    /// The extra time allowed for a case that runs last.
    pub(crate) last_case_extra: Duration,
    /// The allowed lateness of a timed event.
    pub(crate) tolerance: Duration,
}

impl Schedule {
    fn limit_of(&self, pace: Pace) -> Duration {
        match pace {
            Pace::Long => self.limit + LONG_CASE_EXTRA,
            Pace::Last => self.limit + self.last_case_extra,
            Pace::Quick | Pace::Slow | Pace::Alone => self.limit,
        }
    }
}

/// The options that server and client runs share.
#[derive(Debug, Default)]
pub(crate) struct RunConfig {
    pub(crate) subject: String,
    pub(crate) selection: Selection,
    pub(crate) gaps: Gaps,
    pub(crate) required: Vec<Feature>,
    pub(crate) is_strict: bool,
    /// A condition under which even a correct implementation fails cases. Once it is known, the next case that
    /// fails the run ends it, and the report has this setup error in place of its cases.
    pub(crate) obstacle: Arc<OnceLock<String>>,
}

impl RunConfig {
    /// Calls `set_up` and, if it succeeds, runs each selected case through `body`. Finally calls
    /// `check_feature` for each required feature, with the results. Its error says what is missing.
    pub(crate) fn run<C: 'static>(
        self,
        seed: u64,
        cases: impl Iterator<Item = Case<C>>,
        schedule: Schedule,
        set_up: impl FnOnce() -> Result<(), String>,
        body: impl Fn(Case<C>, &Transcript, u64) -> Verdict + Send + Sync + 'static,
        check_feature: impl Fn(Feature, &[CaseReport]) -> Result<(), String>,
    ) -> Report {
        let Self { subject, selection, gaps, required, is_strict, obstacle } = self;
        let mut report =
            Report { subject, setup_error: None, cases: Vec::new(), stale_gaps: Vec::new(), seed };
        let selected = selection.apply(cases, Case::info).map_err(|error| error.to_string());
        let cases = match selected.and_then(|cases| set_up().map(|()| cases)) {
            Ok(cases) => cases,
            Err(reason) => return Report { setup_error: Some(reason), ..report },
        };
        let body = Arc::new(body);
        let jobs = cases.into_iter().map(|case| {
            let body = Arc::clone(&body);
            Job {
                info: CaseInfo { is_strict, ..case.info() },
                body: Box::new(move |transcript, attempt| body(case, transcript, attempt)),
            }
        });
        let is_last = |case: &CaseReport| obstacle.get().is_some() && fails_despite(&gaps, case);
        let Some(cases) = run_until(jobs.collect(), schedule, is_last) else {
            return Report { setup_error: obstacle.get().cloned(), ..report };
        };
        report.cases = cases;
        report.stale_gaps = gaps.apply(&mut report.cases);
        for feature in required {
            if let Err(reason) = check_feature(feature, &report.cases) {
                report.cases.push(feature.missing(reason));
            }
        }
        report
    }
}

/// Returns whether a case fails the run, and is not a known gap.
fn fails_despite(gaps: &Gaps, case: &CaseReport) -> bool {
    let mut cases = [case.clone()];
    _ = gaps.apply(&mut cases);
    cases[0].fails_run()
}

/// Runs all jobs and returns their reports in the same order. After a report that `is_last`, it starts no further
/// job and returns `None`.
fn run_until(
    jobs: Vec<Job>,
    schedule: Schedule,
    is_last: impl Fn(&CaseReport) -> bool + Sync,
) -> Option<Vec<CaseReport>> {
    let has_ended = AtomicBool::new(false);
    let monitor = LagMonitor::start();
    let mut jobs: Vec<_> = jobs.into_iter().enumerate().collect();
    let mut of = |pace| jobs.extract_if(.., |(_, job)| job.info.pace == pace).collect::<Vec<_>>();
    let [alone, quick, slow, long, last] =
        [Pace::Alone, Pace::Quick, Pace::Slow, Pace::Long, Pace::Last].map(&mut of);
    let quick = Mutex::new(quick.into_iter());
    let reports = Mutex::new(Vec::new());
    let run_one = |(index, job): (usize, Job)| {
        if has_ended.load(Ordering::Relaxed) {
            return;
        }
        let report = run_job(job, schedule, &monitor);
        has_ended.fetch_or(is_last(&report), Ordering::Relaxed);
        reports.lock().unwrap_or_else(PoisonError::into_inner).push((index, report));
    };
    alone.into_iter().for_each(run_one);
    thread::scope(|scope| {
        for job in long.into_iter().chain(slow) {
            scope.spawn(|| run_one(job));
            // Starting all cases together would overflow a short listen backlog.
            thread::sleep(STAGGER);
        }
        for _ in 0..schedule.quick_concurrency {
            scope.spawn(|| {
                loop {
                    let next = quick.lock().unwrap_or_else(PoisonError::into_inner).next();
                    let Some(job) = next else { break };
                    run_one(job);
                }
            });
        }
    });
    last.into_iter().for_each(run_one);
    if has_ended.into_inner() {
        return None;
    }
    let mut reports = reports.into_inner().unwrap_or_else(PoisonError::into_inner);
    reports.sort_by_key(|&(index, _)| index);
    Some(reports.into_iter().map(|(_, report)| report).collect())
}

/// Runs a case. Only a late or disturbed attempt is retried, so no later attempt can erase a failure.
fn run_job(job: Job, schedule: Schedule, monitor: &LagMonitor) -> CaseReport {
    let job = Arc::new(job);
    let mut attempt = 0;
    let mut unexplained = 0;
    let mut retries = Vec::new();
    loop {
        let start = Instant::now();
        let (verdict, transcript) = run_once(&job, attempt, schedule.limit_of(job.info.pace));
        let is_unexplained =
            matches!(verdict, Err(Stop::Late(_))) && monitor.lateness_since(start) < schedule.tolerance / 4;
        unexplained += u64::from(is_unexplained);
        let is_too_late = is_unexplained && (transcript.is_final() || unexplained > MAX_UNEXPLAINED_DELAYS);
        let may_retry = attempt < MAX_RETRIES && !transcript.is_final();
        let outcome = match verdict {
            Ok(()) => Outcome::Passed,
            Err(Stop::Failed(failure)) => Outcome::Failed(failure),
            Err(Stop::NotRun(reason)) => Outcome::NotRun(reason),
            Err(Stop::Late(failure)) if is_too_late => Outcome::Failed(failure),
            Err(Stop::Late(failure) | Stop::Disturbed(failure)) if may_retry => {
                retries.push(Line::retry(&failure));
                attempt += 1;
                continue;
            }
            Err(Stop::Late(failure) | Stop::Disturbed(failure)) => Outcome::Inconclusive(failure),
        };
        return CaseReport {
            transcript: [retries, transcript.lines()].concat(),
            duration: start.elapsed(),
            ..CaseReport::new(job.info, outcome)
        };
    }
}

/// Runs one attempt on its own thread, so that a case that hangs can be abandoned.
fn run_once(job: &Arc<Job>, attempt: u64, limit: Duration) -> (Verdict, Transcript) {
    let transcript = Transcript::new();
    let (sender, receiver) = mpsc::channel();
    let job = Arc::clone(job);
    let recorder = transcript.clone();
    detached::spawn(move || {
        let result = catch_unwind(AssertUnwindSafe(|| (job.body)(&recorder, attempt)));
        let verdict = result.unwrap_or_else(|panic| {
            Err(Stop::failed(format!("the case panicked: {}", panic_text(&*panic)), "no panic"))
        });
        // The receiver is gone if the attempt timed out.
        _ = sender.send(verdict);
    });
    let verdict = receiver.recv_timeout(limit).unwrap_or_else(|_| {
        Err(Stop::Failed(Failure {
            got: format!("the case timed out after {} s", limit.as_secs()),
            right: vec!["the case completes".to_owned()],
        }))
    });
    (verdict, transcript)
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::AtomicU64;

    use super::*;
    use crate::case::Case;

    const SCHEDULE: Schedule = Schedule {
        quick_concurrency: 2,
        limit: Duration::from_secs(60),
        last_case_extra: Duration::from_secs(60),
        tolerance: Duration::from_secs(1),
    };

    fn run(jobs: Vec<Job>, schedule: Schedule) -> Vec<CaseReport> {
        run_until(jobs, schedule, |_| false).unwrap()
    }

    fn job(id: &'static str, body: impl Fn(&Transcript, u64) -> Verdict + Send + Sync + 'static) -> Job {
        Job { info: Case::<()>::new(id, &["FR-1"], "", |()| Ok(())).info(), body: Box::new(body) }
    }

    #[test]
    fn outcomes_are_reported_in_case_order() {
        let jobs = vec![
            job("a/passes", |transcript, _| {
                transcript.event("C1", "seen");
                Ok(())
            }),
            job("a/fails", |_, _| Err(Stop::failed("this", "that"))),
            job("a/not-run", |_, _| Err(Stop::not_run("no limits"))),
            job("a/panics", |_, _| panic!("oh {}", "no")),
        ];
        let reports = run(jobs, SCHEDULE);
        let ids: Vec<_> = reports.iter().map(|report| report.info.id).collect();
        assert_eq!(ids, ["a/passes", "a/fails", "a/not-run", "a/panics"]);
        assert_eq!(reports[0].outcome, Outcome::Passed);
        assert_eq!(reports[0].transcript[0].meaning, "seen");
        assert_matches!(&reports[1].outcome, Outcome::Failed(failure) if failure.got == "this");
        assert_eq!(reports[2].outcome, Outcome::NotRun("no limits".to_owned()));
        assert_matches!(&reports[3].outcome, Outcome::Failed(f) if f.got == "the case panicked: oh no");
    }

    /// U03
    #[test]
    fn hanging_case_times_out_and_fails() {
        let jobs = vec![job("a/hangs", |_, _| {
            loop {
                thread::park();
            }
        })];
        let reports = run(jobs, Schedule { limit: Duration::from_millis(50), ..SCHEDULE });
        assert_matches!(&reports[0].outcome, Outcome::Failed(f) if f.got.contains("timed out"));
    }

    #[test]
    fn only_the_last_cases_get_their_extra_time() {
        let sleeper = |pace, duration| {
            let mut job = job("a/sleeps", move |_, _| {
                thread::sleep(duration);
                Ok(())
            });
            job.info.pace = pace;
            job
        };
        let schedule = Schedule { limit: Duration::from_millis(10), ..SCHEDULE };
        let jobs =
            vec![sleeper(Pace::Quick, Duration::from_secs(30)), sleeper(Pace::Last, schedule.limit * 10)];
        let reports = run(jobs, schedule);
        assert_matches!(reports[0].outcome, Outcome::Failed(_));
        assert_eq!(reports[1].outcome, Outcome::Passed);
    }

    /// U06
    #[test]
    fn late_reply_on_overloaded_machine_is_inconclusive() {
        let late = || vec![job("a/late", |_, _| Err(Stop::late("after 9 s", "after 5 s")))];
        // With zero tolerance, the machine always counts as overloaded.
        let reports = run(late(), Schedule { tolerance: Duration::ZERO, ..SCHEDULE });
        assert_matches!(reports[0].outcome, Outcome::Inconclusive(_));
        // With a huge tolerance, the machine never counts as overloaded.
        let reports = run(late(), Schedule { tolerance: Duration::from_secs(100_000), ..SCHEDULE });
        assert_matches!(reports[0].outcome, Outcome::Failed(_));
    }

    /// U06
    #[test]
    fn disturbed_case_is_retried_then_inconclusive() {
        let attempt = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&attempt);
        let disturbed = move |_: &Transcript, attempt| {
            assert_eq!(counted.fetch_add(1, Ordering::Relaxed), attempt);
            Err(Stop::disturbed("3 s", "1 s"))
        };
        let reports = run(vec![job("a/disturbed", disturbed)], SCHEDULE);
        assert_matches!(reports[0].outcome, Outcome::Inconclusive(_));
        assert_eq!(attempt.load(Ordering::Relaxed), 1 + MAX_RETRIES);
    }

    #[test]
    fn final_attempt_fails_only_if_its_lateness_is_unexplained() {
        let outcome = |stop: Stop, tolerance| {
            let stops_once = move |transcript: &Transcript, attempt| {
                transcript.mark_final();
                if attempt == 0 { Err(stop.clone()) } else { Ok(()) }
            };
            run(vec![job("a/final", stops_once)], Schedule { tolerance, ..SCHEDULE }).remove(0).outcome
        };
        let [overloaded, idle] = [Duration::ZERO, Duration::from_secs(100_000)];
        assert_matches!(outcome(Stop::disturbed("3 s", "1 s"), idle), Outcome::Inconclusive(_));
        assert_matches!(outcome(Stop::late("9 s", "5 s"), overloaded), Outcome::Inconclusive(_));
        assert_matches!(outcome(Stop::late("9 s", "5 s"), idle), Outcome::Failed(_));
    }

    #[test]
    fn pass_after_a_late_attempt_shows_the_retry() {
        let late_once = |_: &Transcript, attempt| match attempt {
            0 => Err(Stop::late("after 9 s", "after 5 s")),
            _ => Ok(()),
        };
        let reports = run(vec![job("a/late-once", late_once)], SCHEDULE);
        assert_eq!(reports[0].outcome, Outcome::Passed);
        assert_eq!(reports[0].retries().collect::<Vec<_>>(), ["after 9 s; expected: after 5 s"]);
    }

    #[test]
    fn failure_on_overloaded_machine_is_not_retried() {
        let fails_once = |_: &Transcript, attempt| match attempt {
            0 => Err(Stop::failed("two holders", "one holder")),
            _ => Ok(()),
        };
        let overloaded = Schedule { tolerance: Duration::ZERO, ..SCHEDULE };
        let reports = run(vec![job("a/fails-once", fails_once)], overloaded);
        assert_matches!(reports[0].outcome, Outcome::Failed(_));
        assert_eq!(reports[0].retries().count(), 0);
    }

    /// Runs one passing case and one failing SHOULD case against a subject that has only the extension.
    fn run_with(config: RunConfig) -> Report {
        let cases = [
            Case::<()>::new("a/passes", &["FR-1"], "", |()| Ok(())),
            Case::new("a/tuning", &["FR-1"], "", |()| Err(Stop::failed("this", "that"))).should(),
        ];
        let check_feature = |feature, _: &[CaseReport]| match feature {
            Feature::Extension => Ok(()),
            _ => Err("not offered".to_owned()),
        };
        config.run(1, cases.into_iter(), SCHEDULE, || Ok(()), |case, _, _| case.run(&mut ()), check_feature)
    }

    #[test]
    fn should_failure_fails_only_a_strict_run() {
        assert_eq!(run_with(RunConfig::default()).exit_code(), 0);
        assert_eq!(run_with(RunConfig { is_strict: true, ..RunConfig::default() }).exit_code(), 1);
    }

    #[test]
    fn obstacle_replaces_only_the_results_of_a_failed_run() {
        let obstructed = |is_strict, gaps| {
            let obstacle = Arc::new(OnceLock::from("full".to_owned()));
            run_with(RunConfig {
                is_strict,
                gaps: Gaps::parse(gaps).unwrap(),
                obstacle,
                ..RunConfig::default()
            })
        };
        assert_eq!(obstructed(false, "").exit_code(), 0);
        assert_eq!(obstructed(true, "a/tuning = later").exit_code(), 0);
        let report = obstructed(true, "");
        assert_eq!(report.setup_error.as_deref(), Some("full"));
        assert_eq!(report.cases, []);
    }

    #[test]
    fn missing_required_feature_fails_the_run() {
        let requiring = |feature| run_with(RunConfig { required: vec![feature], ..RunConfig::default() });
        assert_eq!(requiring(Feature::Extension).exit_code(), 0);
        let report = requiring(Feature::Jobs);
        assert_eq!(report.exit_code(), 1);
        assert_eq!(report.failed_ids(), ["a/tuning", "require/jobs"]);
    }
}
