//! The steps of the cases for the extended protocol.

use std::time::Duration;

use super::super::protocol::Command;
use super::super::servers::Greeting;
use super::super::timeline::{Event, ExtendedFrame};
use super::args::AcquireArgs;
use super::{Call, Harness, secs};
use crate::case::{Level, Stop, Verdict, expect_eq};
use crate::show::Show;
use crate::wire::extended::mask;
use crate::wire::layout::EXTENDED_REPLIES;
use crate::wire::v3::Frame;

/// The ops of an acquire.
pub(in crate::client) const ACQUIRE: &[u8] = b"AG";

/// Returns an acquire of `key` with a wait of 30 s and a lease of 60 s.
pub(in crate::client) fn waiting_args(key: &str) -> AcquireArgs {
    AcquireArgs::new(key).wait(secs(30)).lease(secs(60))
}

/// Checks that a copy presents the `latest` position. At level MUST, it may also present none (`XA-7`).
pub(in crate::client) fn expect_position<T: PartialEq + Show>(
    level: Level,
    got: Option<T>,
    latest: T,
) -> Verdict {
    match (level, got) {
        (Level::Must, None) => Ok(()),
        (_, got) => expect_eq("the position", &got, &Some(latest)),
    }
}

impl ExtendedFrame {
    /// Checks that this acquire is a later copy of `earlier` (`XA-2`).
    pub(in crate::client) fn expect_copy_of(&self, earlier: &Self) -> Verdict {
        let terms = |it: &Self| (it.request_id, it.keys.clone(), it.lease, it.label.clone(), it.limit);
        expect_eq("the request id, keys, lease, label and limit", &terms(self), &terms(earlier))?;
        match self.attempt > earlier.attempt {
            true => Ok(()),
            false => Err(Stop::failed(
                format!("a copy with attempt {}", self.attempt),
                format!("an attempt above {}", earlier.attempt),
            )),
        }
    }
}

impl Harness {
    /// Opens a client with one node, and skips the case unless the shim supports `feature`.
    pub(in crate::client) fn open_requiring(&mut self, feature: &'static str, greeting: Greeting) -> Verdict {
        self.open(&[greeting])?;
        self.require(feature)
    }

    /// Skips the case if the shim refuses `feature`. A timeout or a crash is not a refusal.
    pub(in crate::client) fn require(&mut self, feature: &'static str) -> Verdict {
        let call = self.call("the feature check", |id| Command::Require { id, feature });
        match call.and_then(|call| self.result_of(&call)) {
            Ok(result) if result.answer.result == "supported" => Ok(()),
            Err(stop) if !matches!(stop, Stop::NotRun(_)) && !self.has_exited_without_process() => Err(stop),
            _ => Err(Stop::not_run(format!("the shim does not support `{feature}`"))),
        }
    }

    /// Returns whether a shim that cannot have an exit code, such as a thread, has exited.
    fn has_exited_without_process(&self) -> bool {
        let exits = self.seen(|event| matches!(event, Event::Exited(_)).then_some(()));
        !exits.is_empty() && self.shim.as_ref().is_some_and(|shim| !shim.is_process())
    }

    /// Checks that the client selects exactly `features` in its next handshake (`XN-2`).
    pub(in crate::client) fn expect_selection(&self, features: u16) -> Verdict {
        let (_, (line, is_correct)) = self.take("the response to a challenge", |event| match event {
            Event::Responded { line, is_correct, .. } => Some((line.clone(), *is_correct)),
            _ => None,
        })?;
        let line = String::from_utf8_lossy(&line);
        let selection = line.split_once(' ').map(|(_, mask)| mask);
        expect_eq(
            "a correct response, and its mask",
            &(is_correct, selection),
            &(true, Some(&mask(features))),
        )
    }

    /// Waits for the next request with one of these ops.
    pub(in crate::client) fn next_frame(&self, ops: &[u8]) -> Result<ExtendedFrame, Stop> {
        let frame =
            self.take(&format!("a request with an op in `{}`", ops.escape_ascii()), |event| match event {
                Event::Extended(frame) if ops.contains(&frame.op) => Some(frame.clone()),
                _ => None,
            });
        frame.map(|(_, frame)| frame)
    }

    /// Waits for a cancel of `acquire`. A second copy of an earlier cancel may arrive first (`XO-1`).
    pub(in crate::client) fn next_cancel(&self, acquire: &ExtendedFrame) -> Result<ExtendedFrame, Stop> {
        let frame = self.take("a cancel with the acquire's request id", |event| match event {
            Event::Extended(frame) if frame.op == b'C' && frame.request_id == acquire.request_id => {
                Some(frame.clone())
            }
            _ => None,
        });
        frame.map(|(_, frame)| frame)
    }

    /// Waits for the next renewal, which may come at any time in the `lease` (`XR-5`).
    pub(in crate::client) fn next_renewal(&self, lease: Duration) -> Result<ExtendedFrame, Stop> {
        let frame = self.take_within(lease, "a renewal", |event| match event {
            Event::Extended(frame) if frame.op == b'K' => Some(frame.clone()),
            _ => None,
        });
        frame.map(|(_, frame)| frame)
    }

    /// Checks that no unconsumed request has one of these ops.
    pub(in crate::client) fn expect_no_frame(&self, ops: &[u8]) -> Verdict {
        let unexpected = self.timeline.untaken(|event| match event {
            Event::Extended(frame) if ops.contains(&frame.op) => Some(char::from(frame.op)),
            _ => None,
        });
        unexpected.map_or(Ok(()), |op| Err(Stop::failed(format!("the request `{op}`"), "no such request")))
    }

    pub(in crate::client) fn reply_to(&self, request: &ExtendedFrame, op: u8, fields: &[u8]) {
        let frame = Frame::new(op, request.id, fields);
        self.servers.send(request.peer, &frame.encode(), EXTENDED_REPLIES.describe(&frame));
    }

    /// Grants an acquire that was `queued` for a while, and checks that `call` returns the ticket.
    pub(in crate::client) fn grant_extended(
        &mut self,
        call: &Call,
        request: &ExtendedFrame,
        queued: Duration,
    ) -> Result<u64, Stop> {
        let token = self.token();
        let queued = queued.as_millis() as u32;
        self.reply_to(request, b'A', &[&token.to_be_bytes()[..], &queued.to_be_bytes()].concat());
        self.expect_ticket(call, token).map(|_| token)
    }

    /// Makes the client acquire a lock, and grants it. Returns the call, the request and the token.
    pub(in crate::client) fn hold_extended(
        &mut self,
        args: &AcquireArgs,
    ) -> Result<(Call, ExtendedFrame, u64), Stop> {
        let call = self.acquire(args)?;
        let request = self.next_frame(ACQUIRE)?;
        let token = self.grant_extended(&call, &request, Duration::ZERO)?;
        Ok((call, request, token))
    }
}
