//! `HC-1` to `HC-3`: checkpoints, and running a job once.

use serde_json::json;

use super::super::harness::{Call, HTTP_LEASE, Harness};
use super::super::http::{Response, Route};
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
        "http/once/old-server",
        &["HC-3"],
        "After a 404, a job tries the other addresses. If all are too old, it is `unsupported` and does not start.",
        old_server,
    ),
];

/// The highest number, which a client must send exactly.
const NUMBER: u64 = (1 << 53) - 1;

/// A job that holds its lock.
struct Job {
    call: Call,
    acquire: HttpRequest,
    token: u64,
}

impl Job {
    fn start(harness: &mut Harness, at_most_once: bool) -> Result<Self, Stop> {
        let call = harness.once("job", NUMBER, at_most_once)?;
        let (acquire, token) = (harness.next_http_for(&call, Route::Acquire)?, harness.token());
        harness.respond(&acquire, &acquire.grant(token, HTTP_LEASE));
        Ok(Self { call, acquire, token })
    }

    /// Starts a job, and reports that it is due.
    fn start_due(harness: &mut Harness, at_most_once: bool) -> Result<Self, Stop> {
        let job = Self::start(harness, at_most_once)?;
        harness.respond(&job.next_advance(harness, 0)?, &checkpoint(NUMBER - 1, 1));
        Ok(job)
    }

    fn next_advance(&self, harness: &Harness, number: u64) -> Result<HttpRequest, Stop> {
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

fn steps(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let job = Job::start(harness, false)?;
    harness.respond(&job.next_advance(harness, 0)?, &checkpoint(NUMBER, 0));
    job.expect_release(harness, "already_done")?;

    let job = Job::start_due(harness, false)?;
    harness.expect(&job.call, "started")?;
    harness.respond(&job.next_advance(harness, NUMBER)?, &checkpoint(NUMBER, job.token));
    job.expect_release(harness, "ran")
}

fn lost_advance(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let job = Job::start_due(harness, false)?;
    harness.expect(&job.call, "started")?;
    let lost = job.next_advance(harness, NUMBER)?;
    harness.respond(&lost, &Response::error("unavailable"));
    let repeat = job.next_advance(harness, NUMBER)?;
    repeat.expect_other_node(&lost)?;
    harness.respond(&repeat, &checkpoint(NUMBER, job.token));
    job.expect_release(harness, "ran")?;

    let job = Job::start_due(harness, false)?;
    harness.expect(&job.call, "started")?;
    job.expect_after_loss(harness, "unrecorded")
}

fn at_most_once(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let job = Job::start_due(harness, true)?;
    harness.respond(&job.next_advance(harness, NUMBER)?, &checkpoint(NUMBER, job.token));
    harness.expect(&job.call, "started")?;
    job.expect_release(harness, "ran")?;

    let job = Job::start_due(harness, true)?;
    harness.respond(&job.next_advance(harness, NUMBER)?, &checkpoint(NUMBER, job.token + 1));
    job.expect_release(harness, "already_done")?;

    Job::start_due(harness, true)?.expect_after_loss(harness, "not_run")
}

fn old_server(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let job = Job::start(harness, false)?;
    let first = job.next_advance(harness, 0)?;
    harness.respond(&first, &Response::error("not_found"));
    let second = job.next_advance(harness, 0)?;
    second.expect_other_node(&first)?;
    harness.respond(&second, &Response::error("not_found"));
    job.expect_release(harness, "unsupported")
}
