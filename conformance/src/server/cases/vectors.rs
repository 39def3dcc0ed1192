//! Replays the test vectors that a server must reject. Valid vectors are skipped, because they would lock
//! fixed keys.

use super::super::context::CaseContext;
use crate::case::{Case, Failure, Stop, Verdict};
use crate::vectors::Vector;
use crate::wire::Reply;
use crate::wire::extended::{CHECKPOINTS, EXTENSION, JOBS, SHARING};

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "vectors/requests",
        &["FR-5", "FR-8", "FI-2", "FI-3", "FI-4", "ER-2", "ER-3", "ER-4", "ER-5", "ER-6"],
        "Each invalid frame in vectors/requests.txt is rejected with the specified reason.",
        requests,
    ),
    Case::new(
        "vectors/responses",
        &["AU-1", "AU-4", "ER-3", "ER-4"],
        "Each malformed response in vectors/handshake.txt is rejected with the specified reason.",
        responses,
    ),
    Case::new(
        "extension/vectors",
        &["XF-2", "XF-3"],
        "Each invalid request in vectors/extension.txt is rejected with the specified reason.",
        |context| extended_requests(context, include_str!("../../../vectors/extension.txt"), EXTENSION),
    ),
    Case::new(
        "sharing/vectors",
        &["SH-11", "SH-12"],
        "Each invalid request in vectors/sharing.txt is rejected with the specified reason.",
        |context| {
            extended_requests(context, include_str!("../../../vectors/sharing.txt"), EXTENSION | SHARING)
        },
    ),
    Case::new(
        "checkpoints/vectors",
        &["CP-8"],
        "Each invalid request in vectors/checkpoints.txt is rejected with the specified reason.",
        |context| {
            extended_requests(
                context,
                include_str!("../../../vectors/checkpoints.txt"),
                EXTENSION | CHECKPOINTS,
            )
        },
    ),
    Case::new(
        "jobs/vectors",
        &["JB-16"],
        "Each invalid request in vectors/jobs.txt is rejected with the specified reason.",
        |context| {
            extended_requests(
                context,
                include_str!("../../../vectors/jobs.txt"),
                EXTENSION | CHECKPOINTS | JOBS,
            )
        },
    ),
];

const REQUESTS: &str = include_str!("../../../vectors/requests.txt");
const HANDSHAKE: &str = include_str!("../../../vectors/handshake.txt");

fn requests(context: &mut CaseContext) -> Verdict {
    let mut count = 0;
    for vector in Vector::parse(REQUESTS) {
        let mut reasons = Vec::new();
        let mut is_executed = false;
        for frame in vector.all("frame") {
            match frame.strip_prefix("refused ") {
                Some(reason) => reasons.push(reason),
                None => is_executed = true,
            }
        }
        let end = vector.one("end");
        if is_executed || end == "inside" || (reasons.is_empty() && end == "between") {
            continue;
        }
        count += 1;
        with_vector_name(
            &vector,
            expect_rejected(context, &vector.stream(), &reasons, end.strip_prefix("fatal ")),
        )?;
    }
    expect_any_tested(count)
}

fn expect_rejected(
    context: &mut CaseContext,
    stream: &[u8],
    reasons: &[&str],
    fatal: Option<&str>,
) -> Verdict {
    let mut peer = context.peer()?;
    peer.send_described(stream, "the vector's bytes")?;
    for reason in reasons {
        peer.expect(&Reply::error(reason))?;
    }
    match fatal {
        Some(reason) => {
            peer.expect_error(reason)?;
            peer.expect_closed()
        }
        None => peer.sentinel(&context.key("sentinel")),
    }
}

fn responses(context: &mut CaseContext) -> Verdict {
    let mut count = 0;
    for vector in Vector::parse(HANDSHAKE) {
        let verdict = vector.one("verdict");
        if vector.one("side") == "server" && matches!(verdict, "bad_request" | "line_too_long") {
            count += 1;
            let refused = (|| {
                let mut peer = context.connect()?;
                peer.challenge()?;
                peer.send_described(&vector.stream(), "the vector's bytes")?;
                peer.expect_error(verdict)?;
                peer.expect_closed()
            })();
            with_vector_name(&vector, refused)?;
        }
    }
    expect_any_tested(count)
}

/// Replays the invalid requests of `file` on connections that select `features`. The negotiation cases cover
/// the vectors that select other features.
fn extended_requests(context: &mut CaseContext, file: &str, features: u16) -> Verdict {
    let mut count = 0;
    for vector in Vector::parse(file) {
        let refusal = vector.one("frame").strip_circumfix("refused ", " id=1");
        let fatal = vector.one("end").strip_prefix("fatal ");
        if vector.one("side") != "client" || !vector.one("selected").is_empty() {
            continue;
        }
        let Some(reason) = refusal.or(fatal) else { continue };
        count += 1;
        let mut peer = context.selecting(features)?;
        peer.frames.stream.send_described(&vector.stream(), "the vector's bytes")?;
        let rejected = match refusal {
            // A ping with id 2 follows each refused request.
            Some(_) => (|| {
                peer.reply(1)?.is(b'E', reason.as_bytes())?;
                peer.reply(2)?.is(b'P', &[])
            })(),
            None => peer.expect_fatal(reason),
        };
        with_vector_name(&vector, rejected)?;
    }
    expect_any_tested(count)
}

/// Adds the vector's name to a failure.
fn with_vector_name(vector: &Vector<'_>, verdict: Verdict) -> Verdict {
    verdict.map_err(|stop| match stop {
        Stop::Failed(Failure { got, right }) => {
            Stop::Failed(Failure { got: format!("{got}, for the vector `{}`", vector.one("case")), right })
        }
        other => other,
    })
}

/// Checks that at least one vector was tested.
fn expect_any_tested(count: usize) -> Verdict {
    if count > 0 { Ok(()) } else { Err(Stop::failed("no vector", "vectors in the file")) }
}
