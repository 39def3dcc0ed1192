//! Checkpoints (`CP`).

use std::thread;
use std::time::{Duration, Instant};

use crate::case::{Case, Stop, Verdict};
use crate::server::clean_up::MAX_NUMBER;
use crate::server::context::CaseContext;
use crate::server::extended::{Acquire, Peer};
use crate::wire::extended::{CHECKPOINTS, EXTENSION, SHARING};

const TIME: u64 = 1_772_446_500;

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "checkpoints/negotiation",
        &["CP-7"],
        "`V` is `bad_op` on a connection that did not select checkpoints.",
        negotiation,
    ),
    Case::new(
        "checkpoints/outlives-holds",
        &["CP-1", "CP-8"],
        "The next holder reads the number, token, time and label of the hold that raised the checkpoint.",
        outlives_holds,
    ),
    Case::new(
        "checkpoints/only-rises",
        &["CP-2"],
        "An equal or lower number changes nothing, and a higher one replaces every field.",
        only_rises,
    ),
    Case::new(
        "checkpoints/ordered",
        &["CP-2"],
        "A pipelined read sees the advance before it, and an advance after a release gets `N`.",
        ordered,
    ),
    Case::new(
        "checkpoints/must-match",
        &["CP-2"],
        "An advance with the wrong request id, token or key, or of an expired hold, gets `N` and changes nothing.",
        must_match,
    ),
    Case::new(
        "checkpoints/not-exclusive",
        &["CP-2", "CP-8"],
        "An advance of a key set or of a hold with a limit above 1 gets `not_exclusive` and changes nothing.",
        not_exclusive,
    ),
    Case::new(
        "checkpoints/range",
        &["CP-1", "CP-8"],
        "A number or time above 2^53 - 1 gets `bad_number`, and the highest valid one is stored exactly.",
        range,
    ),
    Case::new(
        "checkpoints/one-per-key",
        &["CP-1", "CP-2"],
        "Each key has its own checkpoint, which its holder can advance from any connection. It outlives a \
         cancel.",
        one_per_key,
    ),
    Case::new(
        "checkpoints/no-renewal",
        &["CP-1", "CP-2"],
        "An advance does not extend its hold, and gets `N` once that has expired. The checkpoint outlives \
         the expiry and a sweep.",
        no_renewal,
    )
    .slow(),
];

/// A hold that advances its key's checkpoint.
pub(super) struct Job {
    peer: Peer,
    request: Acquire,
    token: u64,
}

impl Job {
    /// Acquires the key `job` with this label.
    pub(super) fn start(context: &mut CaseContext, label: &str) -> Result<Self, Stop> {
        let request = Acquire { label: label.into(), ..context.request("job", 0) };
        Self::acquire(context, request)
    }

    fn acquire(context: &mut CaseContext, request: Acquire) -> Result<Self, Stop> {
        let sharing = if request.limit.is_some() { SHARING } else { 0 };
        let mut peer = context.selecting(EXTENSION | CHECKPOINTS | sharing)?;
        let token = peer.acquire(&request)?.token_in(0)?;
        Ok(Self { peer, request, token })
    }

    /// Sends an advance, and checks the checkpoint in the reply.
    pub(super) fn expect(&mut self, number: u64, time: u64, checkpoint: &[u8]) -> Verdict {
        self.peer.advance(&self.request, self.token, number, time)?.is(b'V', checkpoint)
    }

    /// Returns the fields of a checkpoint that this hold has raised.
    fn raised(&self, number: u64, time: u64) -> Vec<u8> {
        let numbers = [number, self.token, time].map(u64::to_be_bytes);
        [numbers.as_flattened(), &[self.request.label.len() as u8], &self.request.label].concat()
    }

    /// Raises the checkpoint, releases the hold, and returns the checkpoint's fields.
    pub(super) fn record(mut self, number: u64, time: u64) -> Result<Vec<u8>, Stop> {
        let checkpoint = self.raised(number, time);
        self.expect(number, time, &checkpoint)?;
        self.release().map(|()| checkpoint)
    }

    pub(super) fn release(mut self) -> Verdict {
        self.peer.release(self.token, self.request.key())
    }
}

/// The fields of a checkpoint that was never raised.
const NEVER_RAISED: &[u8] = &[0; 25];

fn negotiation(context: &mut CaseContext) -> Verdict {
    let mut peer = context.extended()?;
    let request = context.request("job", 0);
    peer.send_advance(&request, 1, 0, 0)?;
    peer.expect_fatal("bad_op")
}

fn outlives_holds(context: &mut CaseContext) -> Verdict {
    let mut first = Job::start(context, "first")?;
    first.expect(0, TIME, NEVER_RAISED)?;
    let checkpoint = first.record(42, TIME)?;
    let mut second = Job::start(context, "second")?;
    second.expect(0, 0, &checkpoint)?;
    second.release()
}

fn only_rises(context: &mut CaseContext) -> Verdict {
    let checkpoint = Job::start(context, "first")?.record(42, TIME)?;
    let mut second = Job::start(context, "second")?;
    second.expect(42, TIME + 1, &checkpoint)?;
    second.expect(41, TIME + 1, &checkpoint)?;
    let raised = second.raised(43, TIME - 1);
    second.expect(43, TIME - 1, &raised)?;
    second.expect(43, TIME + 2, &raised)?;
    let raised = second.raised(1 << 32, 0);
    second.expect(1 << 32, 0, &raised)?;
    second.expect(u32::MAX.into(), TIME, &raised)?;
    second.release()
}

fn ordered(context: &mut CaseContext) -> Verdict {
    let mut job = Job::start(context, "")?;
    job.expect(0, 0, NEVER_RAISED)?;
    let checkpoint = job.raised(7, TIME);
    let Job { peer, request, token } = &mut job;
    let [advance, read] =
        [peer.send_advance(request, *token, 7, TIME)?, peer.send_advance(request, *token, 0, 0)?];
    peer.reply(advance)?.is(b'V', &checkpoint)?;
    peer.reply(read)?.is(b'V', &checkpoint)?;
    peer.release(*token, request.key())?;
    peer.advance(request, *token, 8, TIME)?.is(b'N', &[])?;
    let mut next = Job::start(context, "")?;
    next.expect(0, 0, &checkpoint)?;
    next.release()
}

fn must_match(context: &mut CaseContext) -> Verdict {
    let checkpoint = Job::start(context, "")?.record(1, TIME)?;
    let request = Acquire { lease: 1, ..context.request("job", 0) };
    let next = context.request("job", 60);
    let start = Instant::now();
    let Job { mut peer, request: expired, token: expired_token } = Job::acquire(context, request)?;
    let (waiter, _) = context.checked_within(start, Duration::from_secs(1), peer.acquire(&next)?.queued())?;
    let token = peer.reply(waiter)?.token()?;
    let other_key = Acquire { keys: vec![context.key("other")], ..next.clone() };
    for (request, token) in
        [(&expired, expired_token), (&expired, token), (&next, expired_token), (&other_key, token)]
    {
        peer.advance(request, token, 5, TIME)?.is(b'N', &[])?;
        peer.advance(request, token, 0, 0)?.is(b'N', &[])?;
    }
    let mut job = Job { peer, request: next, token };
    job.expect(0, 0, &checkpoint)?;
    job.release()
}

fn not_exclusive(context: &mut CaseContext) -> Verdict {
    let mut requests = vec![context.request_set(&["job", "other"], 0)];
    if context.settings().offers(SHARING) {
        requests.push(Acquire { limit: Some(2), ..context.request("job", 0) });
    }
    for request in requests {
        let mut job = Job::acquire(context, request)?;
        for number in [2, 0] {
            job.peer.advance(&job.request, job.token, number, TIME)?.is(b'E', b"not_exclusive")?;
        }
        job.release()?;
    }
    let request =
        Acquire { limit: context.settings().offers(SHARING).then_some(1), ..context.request("job", 0) };
    let mut job = Job::acquire(context, request)?;
    job.expect(0, 0, NEVER_RAISED)?;
    job.release()
}

fn range(context: &mut CaseContext) -> Verdict {
    let mut job = Job::start(context, &"x".repeat(128))?;
    for (number, time) in [(MAX_NUMBER + 1, TIME), (1, MAX_NUMBER + 1), (u64::MAX, u64::MAX)] {
        job.peer.advance(&job.request, job.token, number, time)?.is(b'E', b"bad_number")?;
    }
    job.expect(0, 0, NEVER_RAISED)?;
    job.record(MAX_NUMBER, MAX_NUMBER).map(drop)
}

fn one_per_key(context: &mut CaseContext) -> Verdict {
    let mut job = Job::start(context, "é")?;
    job.peer = context.selecting(EXTENSION | CHECKPOINTS)?;
    let checkpoint = job.raised(9, TIME);
    job.expect(9, TIME, &checkpoint)?;
    let request = context.request("job2", 0);
    let mut other = Job::acquire(context, request)?;
    other.expect(0, 0, NEVER_RAISED)?;
    other.record(3, TIME + 1)?;
    job.peer.cancel(&job.request)?.is(b'C', &[2])?;
    job.peer.advance(&job.request, job.token, 10, TIME)?.is(b'N', &[])?;
    let mut next = Job::start(context, "")?;
    next.expect(0, 0, &checkpoint)?;
    next.release()
}

fn no_renewal(context: &mut CaseContext) -> Verdict {
    const LEASE: Duration = Duration::from_secs(3);
    let request = Acquire { lease: 3, ..context.request("job", 0) };
    let start = Instant::now();
    let mut job = Job::acquire(context, request)?;
    let expired = Instant::now() + LEASE + Duration::from_millis(200);
    thread::sleep(Duration::from_secs(1));
    let checkpoint = job.raised(4, TIME);
    let advanced = job.expect(4, TIME, &checkpoint);
    context.checked_within(start, LEASE, advanced)?;
    thread::sleep(expired.saturating_duration_since(Instant::now()));
    job.peer.advance(&job.request, job.token, 5, TIME)?.is(b'N', &[])?;
    thread::sleep(Duration::from_millis(5500));
    let mut next = Job::start(context, "")?;
    next.expect(0, 0, &checkpoint)?;
    next.release()
}
