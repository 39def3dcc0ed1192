//! `HC-1`, `HC-2` and `HC-4`: checkpoints, running a job once, and its results.

use serde_json::json;

use super::super::harness::{Call, HTTP_LEASE, Harness};
use super::super::http::{Response, Route};
use super::super::protocol::JobOptions;
use super::super::timeline::HttpRequest;
use crate::case::{Case, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/once/steps",
        &["HC-1"],
        "A job reads the checkpoint, and runs and advances it only if it is below the job's number.",
        steps,
    ),
    Case::new(
        "http/once/lost-advance",
        &["HC-2"],
        "A lost advance is repeated at the next address. If the hold has ended by then, the run is `unrecorded`.",
        lost_advance,
    ),
    Case::new(
        "http/once/at-most-once",
        &["HC-1", "HC-2"],
        "With `at_most_once`, the work starts only after an advance that this hold is known to have made.",
        at_most_once,
    ),
    Case::new(
        "http/once/failure",
        &["HC-4", "JB-6", "JB-8"],
        "A failure is reported before the release, without the error's text. A refused report changes no result.",
        failure,
    ),
    Case::new(
        "http/once/started",
        &["HC-4", "JB-7", "JB-8"],
        "With `at_most_once`, a job reports its start before the work, and its success or failure afterwards.",
        started,
    ),
    Case::new(
        "http/once/due-time",
        &["HC-4", "JB-9"],
        "With `expect_next`, a job stores a missing due time before its work. Each due time counts from its report.",
        due_time,
    ),
    Case::new(
        "http/once/no-results",
        &["HC-4", "JB-8", "JB-9"],
        "A server without results gets only the old fields, and `expect_next` is `unsupported` before the work.",
        no_results,
    ),
];

/// The highest number, which a client must send exactly.
const NUMBER: u64 = (1 << 53) - 1;
/// The text of the work's error.
const SECRET: &str = "hunter2";
const PLAIN: JobOptions = JobOptions { at_most_once: false, fail: None, expect_next_ms: None };
const AT_MOST_ONCE: JobOptions = JobOptions { at_most_once: true, ..PLAIN };
const FAILING: JobOptions = JobOptions { fail: Some(SECRET), ..PLAIN };
const HOURLY: JobOptions = JobOptions { expect_next_ms: Some(3_600_000), ..PLAIN };

/// A job that holds its lock.
struct Job {
    call: Call,
    acquire: HttpRequest,
    token: u64,
}

impl Job {
    fn start(harness: &mut Harness, options: JobOptions) -> Result<Self, Stop> {
        let call = harness.once("job", NUMBER, options)?;
        let acquire = harness.next_http_for(&call, Route::Acquire)?;
        let token = harness.token();
        harness.respond(&acquire, &acquire.grant(token, HTTP_LEASE));
        Ok(Self { call, acquire, token })
    }

    /// Starts a job, and reports that it is due.
    fn start_due(harness: &mut Harness, options: JobOptions) -> Result<Self, Stop> {
        let job = Self::start(harness, options)?;
        harness.respond(&job.next_advance(harness, 0)?, &checkpoint(NUMBER - 1, 1));
        Ok(job)
    }

    /// Like [`start_due`](Self::start_due), on a server that stores results.
    fn start_with_results(harness: &mut Harness, options: JobOptions) -> Result<Self, Stop> {
        let job = Self::start(harness, options)?;
        harness.respond(&job.next_advance(harness, 0)?, &state(NUMBER - 1, 1, false));
        Ok(job)
    }

    /// Waits for an advance that a server without results accepts.
    fn next_advance(&self, harness: &Harness, number: u64) -> Result<HttpRequest, Stop> {
        let advance = self.next_request(harness, number)?;
        let body = &advance.body;
        expect_eq(
            "the result, due time and reason before the server has shown that it has results",
            &(body.result.as_deref(), body.due, body.reason.as_deref()),
            &(None, None, None),
        )?;
        Ok(advance)
    }

    /// Waits for a report of `result`, which must not reveal the error's text.
    fn next_report(&self, harness: &Harness, result: &str) -> Result<HttpRequest, Stop> {
        let report = self.next_request(harness, NUMBER)?;
        expect_eq("the result of the report", &report.body.result.as_deref().unwrap_or("success"), &result)?;
        let reason = report.body.reason.as_deref().unwrap_or_default();
        expect_eq("whether the report has a reason", &!reason.is_empty(), &(result == "failure"))?;
        if reason.len() > 128 || reason.contains(SECRET) {
            return Err(Stop::failed(
                format!("the reason {reason:?}"),
                "at most 128 bytes, without the error's text",
            ));
        }
        Ok(report)
    }

    fn next_request(&self, harness: &Harness, number: u64) -> Result<HttpRequest, Stop> {
        let advance = harness.next_http_for(&self.call, Route::Advance)?;
        let body = &advance.body;
        expect_eq(
            "the key, token, request id and number of the advance",
            &(body.keys(), body.token, &body.request_id, body.number),
            &(vec!["job"], Some(self.token), &self.acquire.body.request_id, Some(number)),
        )?;
        Ok(advance)
    }

    /// Checks that the job releases its lock, and then returns `result`.
    fn expect_release(&self, harness: &Harness, result: &str) -> Verdict {
        let release = harness.next_http_for(&self.call, Route::Release)?;
        expect_eq("the token of the release", &release.body.token, &Some(self.token))?;
        harness.respond(&release, &release.routine_response());
        harness.expect(&self.call, result).map(drop)
    }

    /// Loses the job's advance, and reports to the repeat that the hold has ended.
    fn expect_after_loss(&self, harness: &Harness, result: &str) -> Verdict {
        harness.servers.close(self.next_advance(harness, NUMBER)?.peer);
        harness.respond(&self.next_advance(harness, NUMBER)?, &Response::error("not_held"));
        harness.serve(&self.call, result, |_| Response::ok(&json!({"released": false}))).map(drop)
    }
}

fn checkpoint(number: u64, token: u64) -> Response {
    Response::ok(&json!({"number": number, "token": token, "label": "host", "time": 1}))
}

/// Returns the checkpoint of a server that stores results.
fn state(number: u64, token: u64, is_started: bool) -> Response {
    Response::ok(&json!({
        "number": number, "token": token, "label": "host", "time": 1,
        "due": 0, "last_success": 1, "started": is_started, "failure": null,
    }))
}

fn steps(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let job = Job::start(harness, PLAIN)?;
    harness.respond(&job.next_advance(harness, 0)?, &checkpoint(NUMBER, 0));
    job.expect_release(harness, "already_done")?;

    let job = Job::start_due(harness, PLAIN)?;
    harness.expect(&job.call, "started")?;
    harness.respond(&job.next_advance(harness, NUMBER)?, &checkpoint(NUMBER, job.token));
    job.expect_release(harness, "ran")
}

fn lost_advance(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let job = Job::start_due(harness, PLAIN)?;
    harness.expect(&job.call, "started")?;
    let lost = job.next_advance(harness, NUMBER)?;
    harness.respond(&lost, &Response::error("unavailable"));
    let repeat = job.next_advance(harness, NUMBER)?;
    repeat.expect_other_node(&lost)?;
    harness.respond(&repeat, &checkpoint(NUMBER, job.token));
    job.expect_release(harness, "ran")?;

    let job = Job::start_due(harness, PLAIN)?;
    harness.expect(&job.call, "started")?;
    job.expect_after_loss(harness, "unrecorded")
}

fn at_most_once(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let job = Job::start_due(harness, AT_MOST_ONCE)?;
    harness.respond(&job.next_advance(harness, NUMBER)?, &checkpoint(NUMBER, job.token));
    harness.expect(&job.call, "started")?;
    job.expect_release(harness, "ran")?;

    let job = Job::start_due(harness, AT_MOST_ONCE)?;
    harness.respond(&job.next_advance(harness, NUMBER)?, &checkpoint(NUMBER, job.token + 1));
    job.expect_release(harness, "already_done")?;

    Job::start_due(harness, AT_MOST_ONCE)?.expect_after_loss(harness, "not_run")
}

fn failure(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    harness.require("jobs")?;
    for response in [state(NUMBER - 1, 1, false), Response::error("forbidden")] {
        let job = Job::start_with_results(harness, FAILING)?;
        harness.expect(&job.call, "started")?;
        harness.respond(&job.next_report(harness, "failure")?, &response);
        job.expect_release(harness, "failed")?;
    }
    Ok(())
}

fn started(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    harness.require("jobs")?;
    for (options, report, result) in [(PLAIN, "success", "ran"), (FAILING, "failure", "failed")] {
        let job = Job::start_with_results(harness, JobOptions { at_most_once: true, ..options })?;
        harness.respond(&job.next_report(harness, "start")?, &state(NUMBER, job.token, true));
        harness.expect(&job.call, "started")?;
        harness.respond(&job.next_report(harness, report)?, &Response::error("forbidden"));
        job.expect_release(harness, result)?;
    }
    Ok(())
}

fn due_time(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    harness.require("jobs")?;
    for (fail, report, result) in [(None, "success", "ran"), (Some(SECRET), "failure", "failed")] {
        let job = Job::start_with_results(harness, JobOptions { fail, ..HOURLY })?;
        let read = job.next_request(harness, 0)?;
        expect_due_in_an_hour(&read)?;
        harness.respond(&read, &state(NUMBER - 1, 1, false));
        harness.expect(&job.call, "started")?;
        let report = job.next_report(harness, report)?;
        expect_due_in_an_hour(&report)?;
        harness.respond(&report, &state(NUMBER, job.token, false));
        job.expect_release(harness, result)?;
    }
    Ok(())
}

fn expect_due_in_an_hour(report: &HttpRequest) -> Verdict {
    let time = report.body.time.unwrap_or_default();
    expect_eq("the due time", &report.body.due, &Some(time.saturating_add(3600)))
}

fn no_results(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    harness.require("jobs")?;
    Job::start_due(harness, HOURLY)?.expect_release(harness, "unsupported")?;

    let job = Job::start_due(harness, JobOptions { at_most_once: true, ..FAILING })?;
    harness.respond(&job.next_advance(harness, NUMBER)?, &checkpoint(NUMBER, job.token));
    harness.expect(&job.call, "started")?;
    let next = harness.next_http_where("a release", |request| request.body.token == Some(job.token))?;
    expect_eq("the request after the work has failed", &next.route, &Route::Release)?;
    harness.respond(&next, &next.routine_response());
    harness.expect(&job.call, "failed").map(drop)
}
