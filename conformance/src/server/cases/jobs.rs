//! The results and due times of jobs (`JB`).

use std::thread;
use std::time::{Duration, Instant};

use super::extension::frames::expect_invalid_mask;
use crate::case::{Case, Stop, Verdict};
use crate::server::clean_up::{MAX_NUMBER, clear_job};
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Peer, Reply};
use crate::wire::extended::{CHECKPOINTS, EXTENSION, JOBS, with_length};

const SUCCESS: u8 = 0;
const START: u8 = 1;
const FAILURE: u8 = 2;
const TIME: u64 = 1_772_446_500;
const DUE: u64 = TIME + 86_400;
const REASON: &[u8] = b"exit code 3";

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "jobs/negotiation",
        &["JB-14"],
        "`J` is `bad_op` on a connection that selected checkpoints without jobs. Bit 7 without bit 4 is invalid.",
        negotiation,
    ),
    Case::new(
        "jobs/failures",
        &["JB-6", "JB-15", "JB-16"],
        "A failure leaves the number due and counts once for each hold. A success clears the failures, and a late \
         failure of that number changes nothing.",
        |context| with_results(context, failures),
    ),
    Case::new(
        "jobs/started",
        &["JB-7", "JB-15"],
        "A start keeps the last success. Another hold cannot finish it, but its own hold can, with either result. \
         The next start turns an interrupted run into a failure.",
        |context| with_results(context, started),
    ),
    Case::new(
        "jobs/due-times",
        &["JB-9", "JB-15"],
        "A failure or a read sets the due time only if there is none, a success replaces it, and an advance clears it.",
        |context| with_results(context, due_times),
    ),
    Case::new(
        "jobs/invalid",
        &["JB-15", "JB-16"],
        "An invalid result, reason or due time is refused, the wrong token gets `N`, and neither changes anything.",
        |context| with_results(context, invalid),
    ),
    Case::new(
        "jobs/closed-numbers",
        &["JB-15"],
        "A report of a lower number, or of the number 0, changes nothing, whatever its result.",
        |context| with_results(context, closed_numbers),
    ),
    Case::new(
        "jobs/advance-is-a-success",
        &["JB-7", "JB-15"],
        "An advance clears the failures and finishes its own started run, and reads the number that a \
         report has stored.",
        |context| with_results(context, advance_is_a_success),
    ),
    Case::new(
        "jobs/reasons",
        &["JB-6", "JB-16"],
        "A reason has 0 to 128 bytes of any UTF-8, and each failure replaces the last.",
        |context| with_results(context, reasons),
    ),
    Case::new(
        "jobs/needs-an-exclusive-hold",
        &["JB-15", "CP-2"],
        "A report needs the request id of a live hold with a single key, and does not extend that hold.",
        |context| with_results(context, needs_an_exclusive_hold),
    ),
];

/// The expected fields of the reply `J`.
#[derive(Clone, Default)]
pub(super) struct Record {
    number: u64,
    token: u64,
    time: u64,
    label: Vec<u8>,
    due: u64,
    last_success: u64,
    is_started: bool,
    failures: u32,
    /// The encoded fields of the latest failure.
    failure: Vec<u8>,
}

impl Record {
    /// Adds the failure of the hold with this token and label.
    fn with_failure(self, token: u64, time: u64, label: &[u8], reason: &[u8]) -> Self {
        let numbers = [token, time].map(u64::to_be_bytes);
        let failure = [numbers.as_flattened(), &with_length(label), &with_length(reason)].concat();
        Self { failures: self.failures + 1, failure, ..self }
    }

    /// Encodes the fields of the reply `V`.
    fn checkpoint(&self) -> Vec<u8> {
        [[self.number, self.token, self.time].map(u64::to_be_bytes).as_flattened(), &with_length(&self.label)]
            .concat()
    }

    fn encode(&self) -> Vec<u8> {
        [
            &self.checkpoint()[..],
            [self.due, self.last_success].map(u64::to_be_bytes).as_flattened(),
            &[self.is_started.into()],
            &self.failures.to_be_bytes(),
            &self.failure,
        ]
        .concat()
    }
}

/// A hold of the key `results`.
struct Run {
    peer: Peer,
    request: Acquire,
    token: u64,
}

impl Run {
    fn start(context: &mut CaseContext, label: &str) -> Result<Self, Stop> {
        let request = Acquire { label: label.into(), ..context.request("results", 0) };
        Self::acquire(context, request)
    }

    fn acquire(context: &mut CaseContext, request: Acquire) -> Result<Self, Stop> {
        let mut peer = context.selecting(EXTENSION | CHECKPOINTS | JOBS)?;
        let token = peer.acquire(&request)?.token()?;
        Ok(Self { peer, request, token })
    }

    /// Sends a report with this number, time and due time.
    fn send(&mut self, token: u64, result: u8, numbers: [u64; 3], reason: &[u8]) -> Result<Reply, Stop> {
        let fields = [&[result], numbers.map(u64::to_be_bytes).as_flattened()].concat();
        let id = self.peer.send_report(&self.request, token, &fields, reason)?;
        self.peer.stored_reply(id, &self.request, self.token)
    }

    fn expect(&mut self, result: u8, numbers: [u64; 3], record: &Record) -> Verdict {
        let reason = if result == FAILURE { REASON } else { b"" };
        self.send(self.token, result, numbers, reason)?.is(b'J', &record.encode())
    }

    /// Reports a success that takes effect, and returns the record.
    fn succeed(&mut self, [number, time, due]: [u64; 3]) -> Result<Record, Stop> {
        let label = self.request.label.clone();
        let record =
            Record { number, token: self.token, time, label, due, last_success: time, ..Record::default() };
        self.expect(SUCCESS, [number, time, due], &record)?;
        Ok(record)
    }

    /// Reports a start that changes `old`, and returns the record.
    fn begin(&mut self, [number, time, due]: [u64; 3], old: Record) -> Result<Record, Stop> {
        let label = self.request.label.clone();
        let record = Record { number, token: self.token, time, label, due, is_started: true, ..old };
        self.expect(START, [number, time, due], &record)?;
        Ok(record)
    }

    /// Reports a failure that changes `old`, and returns the record.
    fn fail(&mut self, [number, time, due]: [u64; 3], old: Record) -> Result<Record, Stop> {
        let stored_due = if old.due == 0 { due } else { old.due };
        let is_started = old.is_started && old.token != self.token;
        let failed = old.with_failure(self.token, time, &self.request.label, REASON);
        let record = Record { due: stored_due, is_started, ..failed };
        self.expect(FAILURE, [number, time, due], &record)?;
        Ok(record)
    }

    /// Releases the key, and acquires it again with another label.
    fn next(mut self, context: &mut CaseContext, label: &str) -> Result<Self, Stop> {
        self.release()?;
        Self::start(context, label)
    }

    fn release(&mut self) -> Verdict {
        self.peer.release(self.token, self.request.key())
    }
}

/// Runs a case that reports on the key `results`, and then clears that job.
pub(super) fn with_results(
    context: &mut CaseContext,
    case: impl FnOnce(&mut CaseContext) -> Verdict,
) -> Verdict {
    let verdict = case(context);
    if !matches!(verdict, Err(Stop::NotRun(_))) {
        clear_job(context, &context.key("results"));
    }
    verdict
}

/// Leaves a record in which every field is set.
pub(super) fn store_failed_start(context: &mut CaseContext) -> Result<Record, Stop> {
    let mut run = Run::start(context, "before")?;
    let record = run.succeed([1, TIME, 0])?;
    let record = run.fail([2, TIME + 1, 0], record)?;
    let record = run.begin([2, TIME + 2, DUE], record)?;
    run.release()?;
    Ok(record)
}

pub(super) fn expect_stored(context: &mut CaseContext, record: &Record) -> Verdict {
    let mut run = Run::start(context, "after")?;
    run.expect(SUCCESS, [0; 3], record)?;
    run.release()
}

fn negotiation(context: &mut CaseContext) -> Verdict {
    expect_invalid_mask(context, "CB")?;
    let mut peer = context.selecting(EXTENSION | CHECKPOINTS)?;
    peer.send_report(&context.request("results", 0), 1, &[0; 25], b"")?;
    peer.expect_fatal("bad_op")
}

fn failures(context: &mut CaseContext) -> Verdict {
    let mut run = Run::start(context, "first")?;
    let record = run.fail([5, TIME, 0], Record::default())?;
    run.expect(FAILURE, [5, TIME + 1, 0], &record)?;
    let mut run = run.next(context, "second")?;
    let record = run.fail([5, TIME + 2, 0], record)?;
    run.expect(FAILURE, [6, TIME + 3, DUE], &record)?;
    let mut run = run.next(context, "third")?;
    let record = run.succeed([5, TIME + 3, 0])?;
    run.expect(FAILURE, [5, TIME + 4, 0], &record)?;
    run.release()
}

fn started(context: &mut CaseContext) -> Verdict {
    let record = store_failed_start(context)?;
    let mut run = Run::start(context, "other")?;
    for result in [SUCCESS, START, FAILURE] {
        run.expect(result, [2, TIME + 3, 0], &record)?;
    }
    let record = run.fail([3, TIME + 4, 0], record)?;
    let mut run = run.next(context, "next")?;
    let interrupted = record.clone().with_failure(record.token, record.time, &record.label, b"interrupted");
    let record = run.begin([3, TIME + 4, 0], interrupted)?;
    run.expect(START, [3, TIME + 5, DUE], &record)?;
    let record = run.fail([3, TIME + 6, 0], record)?;
    run.expect(START, [3, TIME + 7, 0], &record)?;
    let mut run = run.next(context, "last")?;
    run.begin([4, TIME + 8, 0], record)?;
    let record = run.succeed([4, TIME + 9, DUE])?;
    run.begin([5, TIME + 10, 0], record)?;
    let mut run = run.next(context, "recovery")?;
    run.succeed([6, TIME + 11, 0])?;
    run.release()
}

fn due_times(context: &mut CaseContext) -> Verdict {
    let mut run = Run::start(context, "")?;
    let record = run.fail([1, TIME, DUE], Record::default())?;
    let mut run = run.next(context, "")?;
    run.fail([1, TIME, DUE + 1], record)?;
    let record = run.succeed([1, TIME, MAX_NUMBER])?;
    run.expect(SUCCESS, [1, TIME, DUE], &record)?;
    run.peer.advance(&run.request, run.token, 2, TIME)?;
    let record = Record { number: 2, due: 0, ..record };
    run.expect(SUCCESS, [0; 3], &record)?;
    let record = Record { due: DUE, ..record };
    run.expect(SUCCESS, [0, 0, DUE], &record)?;
    run.expect(SUCCESS, [0, 0, DUE + 1], &record)?;
    run.succeed([3, TIME, DUE - 1])?;
    run.succeed([4, TIME, 0])?;
    run.release()?;
    let request = context.request("first-run", 0);
    let mut run = Run::acquire(context, request)?;
    run.expect(SUCCESS, [0, TIME, DUE], &Record { due: DUE, ..Record::default() })?;
    run.release()?;
    clear_job(context, run.request.key());
    Ok(())
}

fn invalid(context: &mut CaseContext) -> Verdict {
    let mut run = Run::start(context, "")?;
    let token = run.token;
    for (result, reason) in [(3, &b""[..]), (SUCCESS, REASON), (FAILURE, b"\xff"), (FAILURE, &[b'x'; 129])] {
        run.send(token, result, [1, TIME, 0], reason)?.is(b'E', b"bad_result")?;
    }
    run.send(token, SUCCESS, [1, TIME, MAX_NUMBER + 1], b"")?.is(b'E', b"bad_number")?;
    run.send(token + 1, FAILURE, [1, TIME, 0], REASON)?.is(b'N', &[])?;
    run.expect(FAILURE, [0, TIME, 0], &Record::default())?;
    run.release()
}

fn closed_numbers(context: &mut CaseContext) -> Verdict {
    let mut run = Run::start(context, "first")?;
    let record = run.succeed([1 << 32, TIME, 0])?;
    let mut run = run.next(context, "second")?;
    let record = run.fail([(1 << 32) + 1, TIME + 1, 0], record)?;
    let mut run = run.next(context, "third")?;
    run.peer.advance(&run.request, run.token, 1, TIME + 2)?.is(b'V', &record.checkpoint())?;
    for result in [SUCCESS, START, FAILURE] {
        run.expect(result, [u32::MAX.into(), TIME + 2, DUE], &record)?;
        run.expect(result, [1 << 32, TIME + 2, DUE], &record)?;
        run.expect(result, [0, TIME + 2, 0], &record)?;
    }
    run.release()
}

fn advance_is_a_success(context: &mut CaseContext) -> Verdict {
    let mut run = Run::start(context, "run")?;
    let record = run.fail([1, TIME, 0], Record::default())?;
    let started = run.begin([1, TIME + 1, DUE], record)?;
    run.peer.advance(&run.request, run.token, 0, 0)?.is(b'V', &started.checkpoint())?;
    run.expect(SUCCESS, [0; 3], &started)?;
    let time = TIME + 2;
    let record = Record {
        number: 1,
        token: run.token,
        time,
        label: started.label,
        last_success: time,
        ..Record::default()
    };
    run.peer.advance(&run.request, run.token, 1, time)?.is(b'V', &record.checkpoint())?;
    run.expect(SUCCESS, [0; 3], &record)?;
    run.release()
}

fn reasons(context: &mut CaseContext) -> Verdict {
    let label = "x".repeat(128);
    let mut record = Record::default();
    for (time, reason) in
        [(MAX_NUMBER, "é\n\0".repeat(32)), (0, String::new()), (TIME, "signal 9".to_owned())]
    {
        let mut run = Run::start(context, &label)?;
        record = record.with_failure(run.token, time, label.as_bytes(), reason.as_bytes());
        run.send(run.token, FAILURE, [1, time, 0], reason.as_bytes())?.is(b'J', &record.encode())?;
        run.release()?;
    }
    Ok(())
}

fn needs_an_exclusive_hold(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(3);
    let set = context.request_set(&["results", "set"], 0);
    let mut run = Run::acquire(context, set)?;
    run.send(run.token, START, [1, TIME, DUE], b"")?.is(b'E', b"not_exclusive")?;
    run.release()?;

    let request = Acquire { lease: 3, ..context.request("results", 0) };
    let start = Instant::now();
    let mut run = Run::acquire(context, request)?;
    let expired = Instant::now() + LEASE + Duration::from_millis(200);
    run.request.request_id[15] ^= 1;
    run.send(run.token, SUCCESS, [1, TIME, DUE], b"")?.is(b'N', &[])?;
    run.request.request_id[15] ^= 1;
    thread::sleep(Duration::from_secs(1));
    let record = run.begin([1, TIME, 0], Record::default());
    let record = context.checked_within(start, LEASE, record)?;
    thread::sleep(expired.saturating_duration_since(Instant::now()));
    for (result, reason) in [(SUCCESS, &b""[..]), (FAILURE, REASON)] {
        run.send(run.token, result, [1, TIME + 1, DUE], reason)?.is(b'N', &[])?;
    }
    expect_stored(context, &record)
}
