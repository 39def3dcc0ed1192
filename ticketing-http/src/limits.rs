//! The gateway's fixed limits. `docs/internals/http-gateway.md` lists them.

use std::time::Duration;

/// The maximum size of a request line and its headers, in bytes.
pub(crate) const HEAD_LEN: usize = 16 * 1024;
/// The maximum size of a request body, in bytes. The largest valid request fits even if fully escaped.
pub(crate) const BODY_LEN: usize = 16 * 1024;
/// The maximum number of operations in a batch.
pub(crate) const BATCH_LEN: usize = 256;
/// How long a batch waits for its operations. The API promises a response within 1 s, and a grant must be claimed
/// before the shortest wait ends.
pub(crate) const BATCH_TIMEOUT: Duration = Duration::from_millis(900);
/// The most operations of a request that counts as small. The limit on connections bounds those.
pub(crate) const SMALL_BATCH_LEN: usize = 4;
/// The maximum number of pending operations in larger batches.
pub(crate) const BATCHED_OPERATIONS: usize = 1 << 16;
/// Their maximum for each full connection that fits on a host with little memory.
pub(crate) const BATCHED_PER_CONNECTION: usize = 32;
/// However few connections fit, one credential can have two full batches pending.
pub(crate) const MIN_BATCHED_OPERATIONS: usize = 4 * BATCH_LEN;
/// How long an overload may keep an operation of a batch unsent. After that, its reply would come too late.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_millis(300);
/// Like [`SEND_TIMEOUT`], for a patient batch.
pub(crate) const PATIENT_SEND_TIMEOUT: Duration = Duration::from_millis(2500);
/// The time allowed for the TLS handshake and the first request's headers, and for each request body.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed between a response and the next request's headers. It exceeds the 60 s after which load
/// balancers commonly close idle connections, so that they close first.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// How long an interrupted acquire keeps its queue position or grant for a retry.
pub(crate) const RETRY_WINDOW: Duration = Duration::from_secs(3);
/// A long poll returns a grant from the queue only within this time, or within half of the poll if that is less.
/// After that, the caller may have disconnected, and must repeat the request to receive the grant.
pub(crate) const PROMPT_GRANT: Duration = Duration::from_secs(1);
/// The longest lease of a grant that a long poller has yet to collect. It bounds the hold if this node cannot
/// withdraw it, and leaves a caller time to repeat the request across an election.
pub(crate) const UNCOLLECTED_LEASE: Duration = Duration::from_secs(10);
/// How long an acquire stays pending without a reply from a leader. This is longer than an election, and far
/// shorter than the time for which the cluster remembers finished request ids (`XA-4`).
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long an acquire waits past its deadline for the leader's result (`CA-12`).
pub(crate) const RESPONSE_GRACE: Duration = Duration::from_secs(3);
/// The maximum duration of a graceful shutdown.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(6);
/// The number of clients in a lane from which idle ones are closed.
pub(crate) const KEPT_CLIENTS: usize = 64;
