//! The phases of a connection and their state.

use alloc::boxed::Box;
use core::time::Duration;

use super::super::close::{CloseReason, TimeoutReason};
use super::super::codec::{Handshake, Requests};
use super::super::credentials::Credential;
use super::super::delivery::{Answers, Delivery, Service};
use super::super::exchange::{Codec, Request};
use super::super::role::Role;
use super::super::stats::Refusals;
use crate::limits::{FLUSH_TIMEOUT, FRAME_PROGRESS_TIMEOUT};
use crate::time::{Instant, saturating_nanos};
use crate::wire::Reason;

#[expect(clippy::large_enum_variant, reason = "almost all connections are open")]
pub(super) enum Phase {
    Handshake(Box<Handshake>),
    Open(Open),
    /// Writing pending output, without reading requests. Deferred replies are still sent while `answering` is
    /// true.
    Flushing {
        deadline: Instant,
        answering: bool,
        /// The frame to send after all replies.
        final_frame: Option<FinalFrame>,
    },
    /// All output is written. Input is discarded, so that closing does not cause a reset that loses the last
    /// replies (`TR-9`).
    Lingering {
        deadline: Instant,
    },
    Closed,
}

pub(super) enum FinalFrame {
    /// The node's role (`RD-1`).
    Role(Box<Role>),
    /// A fatal error (`FR-9`).
    Error(Reason),
}

pub(super) struct Open {
    pub(super) requests: Requests,
    pub(super) credential: Credential,
    pub(super) frame_timer: FrameTimer,
    /// When the shutdown began. The connection reads the input already received, then closes with
    /// `Enot_active` (`TR-8`).
    pub(super) shut_down_at: Option<Instant>,
}

/// The timer for completing a partial frame (`FR-6`).
#[derive(Clone, Copy)]
pub(super) enum FrameTimer {
    /// There is no partial frame.
    Off,
    Running {
        deadline: Instant,
    },
    /// Reading is paused, so the time does not count against the client.
    Paused {
        left: Duration,
    },
}

impl FrameTimer {
    pub(super) fn pause(&mut self, now: Instant) {
        if let Self::Running { deadline } = *self {
            *self = Self::Paused { left: deadline.saturating_since(now) };
        }
    }

    pub(super) fn resume(&mut self, now: Instant) {
        if let Self::Paused { left } = *self {
            *self = Self::Running { deadline: now + left };
        }
    }
}

impl Open {
    pub(super) fn timeout(&self, is_paused: bool) -> Option<(Instant, TimeoutReason)> {
        if let Some(since) = self.shut_down_at {
            // Due immediately, unless back-pressure keeps the server from reading the remaining input.
            let deadline = if is_paused { since + FLUSH_TIMEOUT } else { Instant::ORIGIN };
            return Some((deadline, TimeoutReason::Shutdown));
        }
        match self.frame_timer {
            FrameTimer::Running { deadline } => Some((deadline, TimeoutReason::Frame)),
            FrameTimer::Off | FrameTimer::Paused { .. } => None,
        }
    }

    /// Returns whether the time for reading input after a shutdown has passed.
    pub(super) const fn has_shut_down(&self, now: Instant) -> bool {
        matches!(self.shut_down_at, Some(since) if now.nanos_since(since) >= saturating_nanos(FLUSH_TIMEOUT))
    }

    /// Decodes and executes requests until the end of `input` or a fatal error (`FR-9`).
    pub(super) fn read(
        &mut self,
        now: Instant,
        input: &[u8],
        delivery: &mut Delivery,
        service: &mut impl Service,
        refusals: &mut Refusals,
    ) -> Result<(), CloseReason> {
        let was_mid_frame = self.requests.is_mid_frame();
        let scope = self.credential.scope();
        let is_any_read = match &mut self.requests {
            Requests::Text(requests) => serve(requests, input, delivery, scope, service, refusals),
            Requests::T2(requests) => serve(requests, input, delivery, scope, service, refusals),
            Requests::V3(requests) => serve(requests, input, delivery, scope, service, refusals),
            Requests::Extended(session) => service.serve_extended(session, input, delivery, scope),
        }?;
        if !self.requests.is_mid_frame() {
            self.frame_timer = FrameTimer::Off;
        } else if is_any_read || !was_mid_frame {
            self.frame_timer = FrameTimer::Running { deadline: now + FRAME_PROGRESS_TIMEOUT };
        }
        Ok(())
    }
}

/// Executes all complete requests in `input`, and returns whether there were any.
fn serve<C: Codec>(
    requests: &mut C,
    mut input: &[u8],
    delivery: &mut Delivery,
    scope: Option<&Credential>,
    service: &mut impl Service,
    refusals: &mut Refusals,
) -> Result<bool, CloseReason> {
    let mut is_any = false;
    while let Some(request) = requests.next(&mut input)? {
        is_any = true;
        if let Request::Refused(refused) = request {
            refusals.count(refused.why);
            delivery.push_frame(|out| C::refuse(&refused, out));
        } else {
            service.serve(request, &mut Answers::<C>::new(delivery, scope));
        }
    }
    Ok(is_any)
}
