//! The sans-IO client, [`Broker`].
//!
//! # Event loop
//!
//! 1. Supply one input: [received bytes](Broker::handle_data), end of stream, a connect result, a request or
//!    a [timeout](Broker::handle_timeout). If bytes and a timeout are both ready, supply the bytes first.
//! 2. Drain [`Broker::poll_event`]. A new broker already has events. If a [`Connect`](Event::Connect)
//!    completes after its [`Disconnect`](Event::Disconnect), close the socket; no second event follows.
//! 3. For each connection, write the output of [`Broker::poll_transmit`] and report the count, even zero, to
//!    [`Broker::handle_transmitted`]. Repeat while the transport accepts everything. With completion-based
//!    I/O, the other steps can continue until the count is known.
//! 4. Wait for input or [`Broker::poll_timeout`].
//!
//! The clock must advance during suspend (`CD-5`). Time that goes backwards is clamped. No server input
//! causes a panic.
//!
//! # Certainty
//!
//! An acquire can be retried only if none of its bytes can have left the client, or a redirect proves that it
//! was not executed (`CA-3`, `CA-10`). Requests are therefore queued unencoded until the transport is ready.
//!
//! | State | Meaning | At the deadline | On disconnect |
//! | --- | --- | --- | --- |
//! | Unsent | Queued | `Timeout` | Moves to another connection, with the same owner |
//! | Offered | Returned by the last `poll_transmit` | As if sent | As if sent |
//! | Sent | First byte reported as written | `Indeterminate` after the grace period | `Indeterminate` |
//!
//! An offered request becomes unsent again if none of it was written. Each poll encodes the remaining wait
//! (`CA-2`) and skips expired requests. [`Grant::valid_until`] counts from the poll that sent the request
//! (`CD-3`). A grant is validated in [`Broker::claim`], because the process may pause between its arrival and
//! the claim.
//!
//! # Routing and failover
//!
//! Requests go to the known leader, or round-robin if there is none (`CC-2`). An acquire waits for a
//! connection to the leader for a tenth of its remaining time, up to 250 ms. The client connects only to
//! configured addresses, and reports any other leader in [`Unreached::unknown_leader`].
//!
//! A frozen leader cannot redirect its waiters, but another node's leader hint may be stale. When a hint
//! contradicts a node with pending acquires, the client waits 500 ms and then probes that node with a release
//! of token 0 (`CC-7`). Any reply keeps the connection open. After 2 s without one, the client closes it and
//! sent acquires fail with `Indeterminate`. Hints require a connection to another node, so configure every
//! node's address.
//!
//! A frozen server executes buffered requests when it resumes. The client resets a connection with unanswered
//! acquires, so that the server's write fails and it revokes the grants (`OP-7`). It does not reset if a
//! release is also unanswered, because the reset could discard that release.
//!
//! # Releases
//!
//! The client releases every grant that is late, cancelled, unmatched, too short or dropped. Up to
//! 512 of these run in the background, for 5 s each (`CR-3`). Beyond that limit, unwanted
//! grants wait and count as in flight, while dropped tickets are left to expire and counted in [`Stats`].
//!
//! Releases are idempotent (`CR-2`). The client tries the granting connection first, and one more connection
//! after each second without a reply. The first `R` completes the release. An `N` does so only when no other
//! reply is pending, since another attempt may have succeeded. A connection is closed only if a release stays
//! unanswered for 5 s after it was sent there.
//!
//! # The extended protocol
//!
//! The sections above describe base connections. A client from [`Broker::with_extension`] negotiates the
//! extended protocol when it is offered, with the same event loop and these differences:
//!
//! | Situation | Behavior |
//! | --- | --- |
//! | Lost connection or new leader | The acquire resumes with its request ID and queue position (`XA-2`) |
//! | Grant after a wait | Validity counts from the start of the lease (`XA-6`) |
//! | Deadline | The client withdraws the waiter, or cancels the request ID if a copy's outcome is unknown. A reply within the grace period makes the result `Timeout`. The connection stays open. |
//! | Silent connection | Pinged after 2 s with unanswered requests, and closed after 3 s more (`XF-4`). Sooner if a renewal is running out of time. The other connections are then pinged too, and requests prefer one that replies or is new. |
//! | Leader unreachable | Reconnects take at most 300 ms of backoff while extended requests are pending |
//! | One address, or a leader at an address that is not configured | New connections have a follower forward them to the leader (`XP-4`) |
//! | Cancel or release | Retried in the background for 30 s, or until the client has closed |
//!
//! An acquire changes protocol only if no server can have executed it. Base connections are replaced when
//! they are idle, once another connection is offered the extension or a call requires it (`XN-3`).
//!
//! An extended ticket can be renewed [manually](Broker::renew) or [automatically](LockOptions::auto_renew).
//! [`Event::Renewed`] reports its new validity, and [`Event::Lost`] its loss. Renewal stops when the ticket
//! is released, discarded, detached or lost, or the client starts closing.
//!
//! # Sharing, watching and checkpoints
//!
//! An acquire with a [limit](LockOptions::limit) above 1 and a [query](Broker::query) need the sharing feature
//! (`SH-10`). Before they fail with `Unsupported`, the client replaces a connection that is older than 1 s, an idle
//! one if possible. Queries are retried like renewals, because they have no effect.
//!
//! An [advance](Broker::advance_checkpoint) needs the checkpoints feature under the same rule (`CP-7`). It is retried
//! too, because a repeat is harmless (`CP-2`). A [report](Broker::report) is an advance that needs the jobs feature.
//!
//! # Scoped calls and jobs
//!
//! A ticket alone does not stop work in time. A [`Scope`] adds the rules of `with_lock` and `once` to a broker: it
//! starts the work, signals it before the lock can pass on, records a job's result, and releases only afterwards.
//!
//! # Design
//!
//! There is no per-connection API, because the guarantees span connections: late grants are released
//! elsewhere, unsent requests move, and owner IDs are unique across the client.
//!
//! Internally, `Acquires`, `Tickets`, `Calls`, `Releases` and `Links` each own their state and timers. They
//! submit requests to `Links`, and `BrokerState` routes replies and results between them.
mod acquire;
mod acquires;
mod broker;
mod call_results;
mod calls;
mod codec;
mod collections;
mod config;
mod copies;
mod deadlines;
mod error;
mod event;
mod frame_id;
#[doc(hidden)]
pub mod internal;
mod lanes;
mod link;
mod links;
mod options;
mod probe;
mod query;
mod releases;
mod request_ids;
mod scope;
mod send_outcome;
mod sender;
mod state;
mod terms;
mod ticket_map;
mod tickets;
mod timers;

pub use broker::Broker;
pub use config::{AcquireOptions, BrokerConfig, ConfigError, DEFAULT_MAX_IN_FLIGHT, MAX_RESPONSE_GRACE};
#[doc(hidden)]
pub use deadlines::Deadlines;
pub use error::{
    AcquireError, CallError, Failure, InvalidLimit, Loss, ProtocolError, ReleaseError, Released, Unreached,
    WrongService,
};
pub use event::{AcquireId, CallId, Event, ReleaseId, Stats};
pub use options::{LockOptions, default_grace, max_grace};
pub use releases::MAX_COMPENSATIONS;
pub use scope::{JobOptions, Scope, ScopeAction, ScopeInput, ScopeOutcome};
pub use terms::{Grant, Issued, less_drift};

pub use crate::wire::extended::Cancelled;
