//! Clears the jobs that cases leave, so that a server in use raises no alert for them (`JB-12`).

use super::context::CaseContext;
use super::extended::Acquire;
use crate::case::Verdict;
use crate::wire::extended::{CHECKPOINTS, EXTENSION, JOBS};

/// The highest number of a checkpoint (`CP-1`).
pub(super) const MAX_NUMBER: u64 = (1 << 53) - 1;
/// How many seconds the clean-up waits for a hold that its case has left.
const WAIT: u16 = 3;

/// Clears the failures, start and due time of a key. Failing to do so does not change the case's verdict.
pub(super) fn clear_job(context: &CaseContext, key: &[u8]) {
    if context.settings().offers(JOBS) && succeed(&mut context.fork(), key).is_err() {
        context.transcript().event("clean-up", format!("cannot clear the job {}", key.escape_ascii()));
    }
}

/// Advances the checkpoint, which is a success without a due time (`JB-15`).
fn succeed(context: &mut CaseContext, key: &[u8]) -> Verdict {
    let request = Acquire { keys: vec![key.to_vec()], ..context.request("", WAIT) };
    let mut peer = context.selecting(EXTENSION | CHECKPOINTS)?;
    let token = peer.acquire_waiting(&request)?.token()?;
    let reply = peer.advance(&request, token, MAX_NUMBER, 0)?;
    peer.release(token, key)?;
    let numbers = [MAX_NUMBER, token, 0].map(u64::to_be_bytes);
    reply.is(b'V', &[numbers.as_flattened(), &[0]].concat())
}
