//! The deprecated API for driving a [`Connection`] without a hub.

#![expect(deprecated, reason = "this module implements the deprecated API")]

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use super::phase::{FinalFrame, Phase};
use super::{Connection, Opened};
use crate::id::{ConnectionId, Owner, Token};
use crate::key::Key;
use crate::limits::{Lease, MAX_BATCH, Wait};
use crate::lock::{Grant, RequestKind};
use crate::server::codec::Handshake;
use crate::server::delivery::{Answers, Delivery, Service};
use crate::server::exchange::{self, Codec, Leader, Notice};
use crate::server::extended::Session;
use crate::server::{CloseReason, Credential, Keyring, Wire, Wires};
use crate::time::Instant;
use crate::wire::auth::{NONCE_LEN, Secret};
use crate::wire::{self, Reason, Reply, Request, is_address};

/// The final frame that [`Connection::finish`] sends (`RD-1`).
#[doc(hidden)]
#[deprecated(note = "use `Hub::set_role`")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Farewell<'a> {
    /// Redirects the client to the leader (`M`).
    Moved {
        /// The leader's `host:port`. An invalid address results in `Eno_leader`.
        leader: &'a str,
    },
    /// Sends `Enot_active`.
    NotActive,
    /// Sends `Eno_leader`.
    NoLeader,
    /// Sends no frame, because pending requests may still be executed.
    Unanswered,
}

/// The keys of buffered grants, by token. The outbox stores only the tokens.
#[derive(Default, Debug)]
pub(super) struct GrantKeys(BTreeMap<Token, Key>);

/// Queues replies from inside [`Connection::handle_data`].
#[doc(hidden)]
#[deprecated(note = "implement `lock::Locks` and use `Hub::with_locks`")]
#[derive(Debug)]
pub struct Replies<'a> {
    delivery: &'a mut Delivery,
    keys: &'a mut GrantKeys,
}

impl Replies<'_> {
    /// Queues the reply to a request that did not wait for its key.
    pub fn reply(&mut self, reply: Reply<'_>) {
        self.push(reply, RequestKind::Acquire, true);
    }

    /// Queues the reply to a waiter.
    pub fn reply_to_waiter(&mut self, reply: Reply<'_>) {
        self.push(reply, RequestKind::Waiter, true);
    }

    /// Returns the number of acquires in flight on this connection, including the current one.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        self.delivery.in_flight()
    }

    fn push(&mut self, reply: Reply<'_>, acquire: RequestKind, is_deliverable: bool) {
        let (asked, grant) = match reply {
            Reply::Acquired { token, key, .. } => {
                self.forget_delivered_keys();
                self.keys.0.insert(token, key.to_key());
                (acquire, Some(Grant { token, place: 0 }))
            }
            Reply::TimedOut { .. } | Reply::Busy { .. } => (acquire, None),
            _ => (RequestKind::Release, None),
        };
        if is_deliverable {
            let frame = self.delivery.begin_answer(asked, grant);
            reply.encode(frame.bytes);
            frame.end();
        } else {
            self.delivery.drop_answer(asked, grant);
        }
    }

    /// Prunes the map once at least half of it is stale, which amortizes the scan.
    fn forget_delivered_keys(&mut self) {
        if self.keys.0.len() > 2 * self.delivery.pending_frames() + MAX_BATCH {
            let pending: BTreeSet<Token> = self.delivery.pending_grants().map(|grant| grant.token).collect();
            self.keys.0.retain(|token, _| pending.contains(token));
        }
    }
}

/// Passes requests to the caller's closure.
struct Callback<'a, F> {
    serve: F,
    keys: &'a mut GrantKeys,
}

impl<F: FnMut(Request<'_>, &mut Replies<'_>)> Service for Callback<'_, F> {
    /// Only a hub can serve the extension.
    fn serve_extended(
        &mut self,
        _: &mut Session,
        _: &[u8],
        _: &mut Delivery,
        _: Option<&Credential>,
    ) -> Result<bool, CloseReason> {
        Err(CloseReason::NotActive)
    }

    fn serve<'a, C: Codec>(
        &mut self,
        request: exchange::Request<'a, C::Set<'a>>,
        answers: &mut Answers<'_, C>,
    ) {
        let request = text_request(&request).expect("the connection uses the text protocol");
        if let Request::Acquire(_) = request {
            answers.delivery.acquire_received();
            answers.defer(RequestKind::Acquire);
        } else {
            answers.defer(RequestKind::Release);
        }
        (self.serve)(request, &mut Replies { delivery: answers.delivery, keys: self.keys });
    }
}

fn text_request<'a, S>(request: &exchange::Request<'a, S>) -> Option<Request<'a>> {
    match *request {
        exchange::Request::Acquire { id, wait, lease, key } => {
            let wait = Wait::new(wait?).ok()?;
            let lease = Lease::new(lease.duration()).ok()?;
            Some(Request::Acquire(wire::Acquire { wait, lease, owner: Owner::new(id)?, key }))
        }
        exchange::Request::Release { token, key, .. } => Some(Request::Release(wire::Release { token, key })),
        _ => None,
    }
}

impl Connection {
    /// Creates a text-protocol connection without a hub. `nonce` must be fresh, secure random bytes (`AU-6`).
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::accept`")]
    #[must_use]
    pub fn new(now: Instant, id: ConnectionId, secret: Arc<Secret>, nonce: [u8; NONCE_LEN]) -> Self {
        let keyring = Keyring::new(Arc::unwrap_or_clone(secret), None);
        let handshake = Handshake::new(Wire::Text, keyring, &nonce, Wires::default().place(None), None);
        Self::accepted(now, id, Wire::Text, handshake, 0)
    }

    /// Decodes `data` and passes each complete request to `serve`, in order.
    ///
    /// # Panics
    /// If the connection does not use [`Wire::Text`].
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::receive`")]
    pub fn handle_data(
        &mut self,
        now: Instant,
        data: &[u8],
        serve: impl FnMut(Request<'_>, &mut Replies<'_>),
    ) {
        let opened = self.open(data);
        self.handle_opened(now, opened, serve);
    }

    /// Like [`handle_data`](Self::handle_data), for input that [`open`](Self::open) has decrypted.
    ///
    /// # Panics
    /// If the connection does not use [`Wire::Text`].
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::receive_opened`")]
    pub fn handle_opened(
        &mut self,
        now: Instant,
        opened: Opened<'_>,
        serve: impl FnMut(Request<'_>, &mut Replies<'_>),
    ) {
        assert_eq!(self.wire(), Wire::Text, "other protocol variants require `Hub::receive`");
        self.handle_timeout(now);
        let mut extras = self.extras.take().unwrap_or_default();
        self.receive(now, opened, &Wires::default(), &mut Callback { serve, keys: &mut extras.grant_keys });
        self.extras = Some(extras);
        // This API reports a protocol error immediately, without waiting for pending replies.
        if let Phase::Flushing { answering, final_frame, .. } = &mut self.phase
            && let Some(FinalFrame::Error(reason)) = *final_frame
        {
            *answering = false;
            *final_frame = None;
            self.send_final_frame(Notice::Error(reason));
            self.refresh(self.now);
        }
    }

    /// Queues the reply to an earlier request that did not wait for its key.
    #[doc(hidden)]
    #[deprecated(note = "return the answer from `Locks::poll_answer`")]
    pub fn reply(&mut self, now: Instant, reply: Reply<'_>) {
        self.reply_as(now, reply, RequestKind::Acquire);
    }

    /// Queues the reply to a waiter. An unsent grant is withdrawn when the client's stream ends (`TR-10`).
    #[doc(hidden)]
    #[deprecated(note = "return the answer from `Locks::poll_answer`")]
    pub fn reply_to_waiter(&mut self, now: Instant, reply: Reply<'_>) {
        self.reply_as(now, reply, RequestKind::Waiter);
    }

    fn reply_as(&mut self, now: Instant, reply: Reply<'_>, acquire: RequestKind) {
        let now = self.advance_clock(now);
        let grants_to_waiter = acquire == RequestKind::Waiter && matches!(reply, Reply::Acquired { .. });
        let is_answering = matches!(self.phase, Phase::Flushing { answering: true, .. });
        let is_deliverable = self.is_open() || (is_answering && !grants_to_waiter);
        let keys = &mut self.extras.get_or_insert_default().grant_keys;
        Replies { delivery: &mut self.delivery, keys }.push(reply, acquire, is_deliverable);
        self.refresh(now);
    }

    /// Queues a leader notification if the connection is open (`RD-3`).
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::set_role`")]
    pub fn announce_leader(&mut self, now: Instant, leader: Option<&str>) {
        if self.is_open() {
            self.notify_leader(now, leader.map(|address| Leader { address, slot: 0 }));
        }
    }

    /// Closes the connection after sending the buffered replies and `farewell` (`RD-1`).
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::set_role` or `Hub::shut_down`")]
    pub fn finish(&mut self, now: Instant, farewell: Farewell<'_>) {
        self.handle_timeout(now);
        let (cause, notice) = match farewell {
            Farewell::Moved { leader } if is_address(leader) => {
                (CloseReason::Moved, Some(Notice::Moved { leader }))
            }
            Farewell::Moved { .. } | Farewell::NoLeader => {
                (CloseReason::NoLeader, Some(Notice::Error(Reason::NoLeader)))
            }
            Farewell::NotActive => (CloseReason::NotActive, Some(Notice::Error(Reason::NotActive))),
            Farewell::Unanswered => (CloseReason::Unanswered, None),
        };
        if self.is_open() {
            if let Some(notice) = notice {
                self.send_final_frame(notice);
            }
            self.flush(self.now, cause, false);
        } else {
            self.close_silently(cause);
        }
        self.refresh(self.now);
    }

    /// Returns `true` once when the caller must remove this connection's waiters (`OP-7`) and then call
    /// [`waiters_left`](Self::waiters_left).
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::update`")]
    #[must_use]
    pub fn poll_departure(&mut self) -> bool {
        core::mem::take(&mut self.has_left)
    }

    /// Returns the next undelivered grant, which the caller must release (`OP-7`).
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::update`")]
    #[must_use]
    pub fn poll_withdrawn(&mut self) -> Option<(Key, Token)> {
        let keys = &self.extras.as_ref()?.grant_keys;
        let token = self.delivery.pop_undelivered()?.token;
        Some((keys.0.get(&token)?.clone(), token))
    }

    /// Returns the number of acquire replies delivered or dropped since the last call (`AD-1`).
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::update`")]
    #[must_use]
    pub fn take_settled(&mut self) -> usize {
        self.delivery.take_finished() as usize
    }

    /// Returns whether the connection needs an update.
    #[doc(hidden)]
    #[deprecated(note = "use `wants_update`")]
    #[must_use]
    pub fn wants_attention(&self) -> bool {
        self.wants_update()
    }
}
