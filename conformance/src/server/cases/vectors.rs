//! Replays the test vectors that a server must reject. Valid vectors are skipped, because they would lock
//! fixed keys.

use super::super::context::CaseContext;
use crate::case::{Case, Failure, Stop, Verdict};
use crate::vectors::Vector;
use crate::wire::Reply;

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
