//! Extended calls and replies for the `broker` target.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arbitrary::{Result, Unstructured};
use ticketing_proto::checkpoint::{Checkpoint, Report, RunResult};
use ticketing_proto::client::{AcquireId, AcquireOptions, CallError, CallId, Cancelled, Event, LockOptions};
use ticketing_proto::id::{ConnectionId, Position, RequestId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::label::Label;
use ticketing_proto::sharing::{KeyState, Version};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::extended::{
    Decoder, Features, Reason, Reply, Request, encode_blocked, encode_holders, encode_job,
};
use ticketing_proto::wire::{FromClient, FromServer};

use super::{Call, KEYS, Run};

pub(super) const OFFERS: [&[u8]; 2] = [
    b"sha256 Tkt-Ext_CV0123456789abcdefghijklmnopqrstuvw\n",
    b"sha256 Tkt-Ext_AB0123456789abcdefghijklmnopqrstuvw\n",
];

/// The server's end of an extended connection.
pub(super) struct Peer {
    requests: Decoder<FromClient>,
    replies: Decoder<FromServer>,
    /// The op and ID of each request that the script has not answered.
    unanswered: Vec<(u8, u64)>,
}

#[derive(Default)]
pub(super) struct State {
    /// Whether any connection has negotiated the extension, or an acquire has a shared request ID.
    pub(super) was_used: bool,
    pub(super) granted: BTreeSet<Token>,
    /// The end of validity of each ticket that is not lost.
    pub(super) validity: BTreeMap<AcquireId, Instant>,
    pub(super) calls: BTreeSet<CallId>,
    /// The known version of each query without a timeout.
    pub(super) watches: BTreeMap<CallId, Option<Version>>,
    /// The checkpoints that the server has sent in replies to reports.
    jobs: Vec<Checkpoint>,
    attempts: BTreeSet<(RequestId, u16)>,
}

/// The ID that gateway acquires share. The script never cancels it.
fn shared_id() -> RequestId {
    RequestId::from_bytes([1; 16]).expect("not zero")
}

/// Returns one of two versions, so that replies are often unchanged.
fn version(u: &mut Unstructured<'_>) -> Result<Version> {
    Ok(Version::from_bytes([u.int_in_range(0..=1)?; 16]))
}

impl Peer {
    /// Creates a peer that rejects the frames of features that it did not offer (`SH-10`).
    pub(super) fn new(offered: Features) -> Self {
        let (requests, replies) = (Decoder::with_features(offered), Decoder::with_features(offered));
        Self { requests, replies, unanswered: Vec::new() }
    }

    pub(super) fn receive(&mut self, mut bytes: &[u8], state: &mut State) {
        while let Some(frame) = self.requests.next(&mut bytes).expect("valid framing") {
            let op = if frame.op() == b'G' { b'A' } else { frame.op() };
            let request = Request::parse(frame).expect("well formed").expect("valid fields");
            match &request {
                Request::Acquire(copy) if copy.request == shared_id() => assert_eq!(copy.attempt, u16::MAX),
                Request::Acquire(copy) | Request::AcquireLimited { acquire: copy, .. } => {
                    assert!(state.attempts.insert((copy.request, copy.attempt)), "XA-2");
                }
                Request::Cancel { request, .. } => assert_ne!(*request, shared_id(), "XA-5"),
                _ => {}
            }
            self.unanswered.push((op, request.id()));
        }
    }

    pub(super) fn note_grants(&mut self, mut bytes: &[u8], state: &mut State) {
        while let Ok(Some(frame)) = self.replies.next(&mut bytes) {
            match Reply::parse(frame) {
                Ok(Reply::Acquired { token, .. } | Reply::AcquiredSlot { token, .. }) => {
                    state.granted.insert(token);
                }
                Ok(Reply::Job { checkpoint, .. }) => state.jobs.push(checkpoint.decode()),
                _ => {}
            }
        }
    }

    /// Returns a reply that usually fits a request, or noise.
    fn reply(&mut self, u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
        let leader = *u.choose(&["a:1", "b:2", "C:3", "d:4"])?;
        let (op, id) = match self.unanswered.len() {
            _ if u.ratio(1, 32)? => (*u.choose(b"ARKCPO")?, u.int_in_range(0..=99)?),
            0 => (b'L', 0),
            len => self.unanswered.swap_remove(u.choose_index(len)?),
        };
        let reasons = [Reason::NotActive, Reason::NoLeader, Reason::Forbidden, Reason::AuthFailed];
        let (has_sharing, mut bytes) = (self.replies.has_sharing(), Vec::new());
        let reply = match (op, u.int_in_range(0..=31)?) {
            (_, 31) => return u.arbitrary(),
            (b'L', _) | (_, 30) => Reply::LeaderChanged { leader: u.ratio(3, 4)?.then_some(leader) },
            (b'P', _) => Reply::Pong { id },
            (_, 28..) => Reply::Moved { id, leader },
            (_, 26..) => Reply::Error { id, reason: *u.choose(&reasons)? },
            (_, 24..) => Reply::Unknown { id },
            (b'A' | b'K' | b'O', 23) => Reply::Busy { id },
            (b'O', _) => {
                let mut state = KeyState::default();
                state.version = version(u)?;
                encode_holders(id, &state, &mut bytes);
                return Ok(bytes);
            }
            (b'A', 22) => Reply::Superseded { id },
            (b'A', 20..) => Reply::Finished { id },
            (b'A', 19) if has_sharing => {
                encode_blocked(id, &u.arbitrary()?, &mut bytes);
                return Ok(bytes);
            }
            (b'A', 18..) => Reply::TimedOut { id },
            (b'A', 16..) => Reply::Stale { id, stamp: u.arbitrary()? },
            (b'A', 12..) => {
                self.unanswered.push((op, id));
                Reply::Queued { id, position: Position::new(1, id) }
            }
            (b'A', _) => {
                let token = Token::new(u.int_in_range(1..=40)?).expect("not 0");
                let slot = u16::from(has_sharing && token.value() > 30);
                Reply::acquired(id, token, *u.choose(&[0, 0, 900, u32::MAX])?, slot)
            }
            (b'J', ..20) => {
                let mut checkpoint = Checkpoint::default();
                checkpoint.number = u.int_in_range(0..=3)?;
                checkpoint.due = id;
                encode_job(id, &checkpoint, &mut bytes);
                return Ok(bytes);
            }
            (b'R' | b'K' | b'J', 20..) => Reply::NotHeld { id },
            (b'R', _) => Reply::Released { id },
            (b'K', _) => Reply::Renewed { id },
            _ => Reply::Cancelled { id, effect: Cancelled::Waiter },
        };
        reply.encode(&mut bytes);
        Ok(bytes)
    }
}

impl Run {
    pub(super) fn extended_reply(
        &mut self,
        id: ConnectionId,
        u: &mut Unstructured<'_>,
    ) -> Option<Result<Vec<u8>>> {
        Some(self.peers.get_mut(&id)?.extended.as_mut()?.reply(u))
    }

    pub(super) fn act_extended(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let (now, broker) = (self.now, &mut self.broker);
        let other_id = RequestId::from_bytes([2; 16]).expect("not zero");
        let lease = Duration::from_secs(*u.choose(&[1, 2, 30, 251])?);
        let State { calls, watches, .. } = &mut self.extended;
        match (u.int_in_range(0..=35)?, self.tickets.last()) {
            (0..=1, Some(it)) => _ = calls.insert(broker.renew(now, &it.key, it.token, Some(lease))),
            (2, Some(it)) => _ = calls.insert(broker.renew_by_id(now, &it.key, it.token, other_id, lease)),
            (3, Some(it)) => _ = broker.detach(now, &it.key, it.token),
            (4, Some(it)) => _ = broker.watch(now, &it.key, it.token),
            (5, Some(it)) => broker.withdraw_grant(now, shared_id(), it.token),
            (6, ticket) => {
                let own = ticket
                    .and_then(|it| broker.request_id(&it.key, it.token))
                    .filter(|&id| id != shared_id());
                calls.insert(broker.cancel_by_id(now, own.unwrap_or(other_id)));
            }
            (7, _) => _ = calls.insert(broker.ping(now)),
            (8, _) => calls.pop_first().into_iter().for_each(|id| broker.forget_call(now, id)),
            (9..=14, _) => self.pass(Duration::from_millis(u.int_in_range(0..=700)?)),
            (15..=24, _) => {
                for id in self.peers.keys().copied().collect::<Vec<_>>() {
                    if let Some(bytes) = self.extended_reply(id, u) {
                        self.deliver(id, &bytes?);
                    }
                }
            }
            (30..=31, Some(it)) => {
                let results = [RunResult::Success, RunResult::Start, RunResult::Failure(Label::EMPTY)];
                let report = Report::new(u.choose(&results)?.clone(), u.int_in_range(0..=3)?, 10, 20);
                calls.insert(if u.arbitrary()? {
                    broker.report(now, &it.key, it.token, report)
                } else {
                    broker.report_by_id(now, &it.key, it.token, other_id, report)
                });
            }
            (32, _) => _ = calls.insert(broker.query(now, "k", Some(version(u)?), lease)),
            (33..=34, _) => {
                let known = u.ratio(3, 4)?.then_some(version(u)?);
                watches.insert(broker.query_change(now, "k", known), known);
            }
            (35, _) => watches.pop_first().into_iter().for_each(|(id, _)| broker.forget_call(now, id)),
            _ => self.acquire_extended(lease, u)?,
        }
        Ok(())
    }

    fn acquire_extended(&mut self, lease: Duration, u: &mut Unstructured<'_>) -> Result<()> {
        let options = AcquireOptions::new(Duration::ZERO)
            .lease(lease)
            .wait(Duration::from_secs(*u.choose(&[0, 1, 20, 280])?))
            .response_grace(Duration::from_secs(u.int_in_range(0..=1)?));
        let extended = match (u.int_in_range(0..=4)?, LockOptions::from(options).explain_timeout()) {
            (0, it) => it.auto_renew(),
            (1, it) => it.auto_renew().max_hold(Duration::from_secs(3)),
            (2, it) => {
                // Another gateway may have sent a copy, so even an unsent acquire can be indeterminate.
                self.extended.was_used = true;
                it.request_id(shared_id())
            }
            (3, it) => it.limit(3),
            (_, it) => it.label_if_supported("job"),
        };
        let keys = &KEYS[..u.int_in_range(1..=2)?];
        if let Ok(id) = self.broker.acquire_with(self.now, keys, &extended) {
            let key = Key::new(keys[0].as_bytes()).expect("a key");
            self.calls.insert(id, Call { key, options, since: self.now });
        }
        Ok(())
    }

    pub(super) fn check_extended_event(&mut self, event: Event) {
        let State { validity, calls, watches, jobs, .. } = &mut self.extended;
        match event {
            Event::Renewed { ticket, valid_until, .. } => {
                let before = validity.insert(ticket, valid_until).expect("loss is final (XR-4)");
                assert!(self.now < before && before < valid_until, "XR-4");
                assert!(valid_until < self.now + Duration::from_secs(30), "no renewal has a longer lease");
            }
            Event::Lost { ticket, .. } => assert!(validity.remove(&ticket).is_some(), "lost twice"),
            Event::RenewEnded(id) if calls.remove(&id) => assert!(self.broker.claim_renew(id).is_some()),
            Event::CancelEnded(id) if calls.remove(&id) => assert!(self.broker.claim_cancel(id).is_some()),
            Event::AdvanceEnded(id) if calls.remove(&id) => {
                if let Ok(checkpoint) = self.broker.claim_advance(id).expect("the report has ended") {
                    assert!(jobs.contains(&checkpoint), "the server has not confirmed {checkpoint:?} (CP-3)");
                }
            }
            Event::PingEnded(id) if calls.remove(&id) => assert!(self.broker.claim_ping(id).is_some()),
            Event::QueryEnded(id) if calls.remove(&id) => assert!(self.broker.claim_query(id).is_some()),
            Event::QueryEnded(id) if watches.contains_key(&id) => {
                match self.broker.claim_query(id).unwrap() {
                    Ok(state) => assert_ne!(watches.remove(&id), Some(Some(state.version)), "WA-2"),
                    Err(error) => {
                        watches.remove(&id);
                        assert!(
                            !matches!(error, CallError::Busy | CallError::Unconfirmed),
                            "a watch gave up"
                        );
                    }
                }
            }
            _ => {}
        }
    }
}
