//! Where a connection stands, and what each stand is made of.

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
    /// No more requests; what is owed goes out. `answering` says that answers still come in.
    Flushing {
        deadline: Instant,
        answering: bool,
        /// What the peer is told behind all of that.
        last_word: Option<LastWord>,
    },
    /// All is delivered; unread input is discarded, so that it does not destroy the last replies (`TR-9`).
    Lingering {
        deadline: Instant,
    },
    Closed,
}

pub(super) enum LastWord {
    /// What the node is (`RD-1`).
    Role(Box<Role>),
    /// What was wrong (`FR-9`).
    Error(Reason),
}

pub(super) struct Open {
    pub(super) requests: Requests,
    pub(super) credential: Credential,
    pub(super) clock: FrameClock,
    /// `TR-8`: since when it is to end with `Enot_active`, as soon as what has come before is read.
    pub(super) shut_down_at: Option<Instant>,
}

/// The time that the frame at hand has left (`FR-6`).
#[derive(Clone, Copy)]
pub(super) enum FrameClock {
    /// No frame has begun.
    Off,
    Running {
        deadline: Instant,
    },
    /// The server does not read, so the peer can't be blamed.
    Paused {
        left: Duration,
    },
}

impl FrameClock {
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
            // Due at once, whatever time it is; but what has come can't be read before the peer has taken its replies.
            let deadline = if is_paused { since + FLUSH_TIMEOUT } else { Instant::ORIGIN };
            return Some((deadline, TimeoutReason::Shutdown));
        }
        match self.clock {
            FrameClock::Running { deadline } => Some((deadline, TimeoutReason::Frame)),
            FrameClock::Off | FrameClock::Paused { .. } => None,
        }
    }

    /// Whether the time is over in which what has come before is still read.
    pub(super) const fn has_shut_down(&self, now: Instant) -> bool {
        matches!(self.shut_down_at, Some(since) if now.nanos_since(since) >= saturating_nanos(FLUSH_TIMEOUT))
    }

    /// Reads and serves requests, until the input ends or can't be trusted any further (`FR-9`).
    pub(super) fn read(
        &mut self,
        now: Instant,
        input: &[u8],
        delivery: &mut Delivery,
        service: &mut impl Service,
        refusals: &mut Refusals,
    ) -> Result<(), CloseReason> {
        let was_inside_request = self.requests.is_inside_request();
        let scope = self.credential.scope();
        let is_any_read = match &mut self.requests {
            Requests::Text(requests) => serve(requests, input, delivery, scope, service, refusals),
            Requests::T2(requests) => serve(requests, input, delivery, scope, service, refusals),
            Requests::V3(requests) => serve(requests, input, delivery, scope, service, refusals),
            Requests::Extended(session) => service.serve_extended(session, input, delivery, scope),
        }?;
        if !self.requests.is_inside_request() {
            self.clock = FrameClock::Off;
        } else if is_any_read || !was_inside_request {
            self.clock = FrameClock::Running { deadline: now + FRAME_PROGRESS_TIMEOUT };
        }
        Ok(())
    }
}

/// Has all requests served that are whole with this input. Whether there was one.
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
            delivery.say(|out| C::refuse(&refused, out));
        } else {
            service.serve(request, &mut Answers::<C>::new(delivery, scope));
        }
    }
    Ok(is_any)
}
