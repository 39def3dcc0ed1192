//! The resource that the locks protect, which checks mutual exclusion independently of the server.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ticketing_tokio::{Instant, Token, now};

/// One fenced register per key. Each checks that tokens increase (`FI-6`), that at most one ticket is valid
/// at a time, and that a valid ticket is never fenced off.
pub(crate) struct Registers {
    keys: Vec<Mutex<Register>>,
    overstay: Duration,
}

#[derive(Default)]
struct Register {
    latest: Option<Token>,
    /// The current holder's token and expiry.
    inside: Option<(Token, Instant)>,
}

/// The result of accessing a register with a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Granted,
    /// The ticket has expired according to its own `valid_until`.
    Late,
}

/// A violation of mutual exclusion or token order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Violation {
    /// Two tickets for one key are valid concurrently.
    Overlap { key: usize, inside: Token, entering: Token },
    /// A ticket's token is not greater than an earlier ticket's.
    Order { key: usize, latest: Token, entering: Token },
    /// A newer ticket accessed the register while this one was still valid.
    Overtaken { key: usize, latest: Token, valid: Token },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Overlap { key, inside, entering } => {
                write!(f, "key {key}: tickets {inside} and {entering} are valid concurrently")
            }
            Self::Order { key, latest, entering } => {
                write!(f, "key {key}: token {entering} is not greater than earlier token {latest}")
            }
            Self::Overtaken { key, latest, valid } => {
                write!(f, "key {key}: newer ticket {latest} was used while {valid} was still valid")
            }
        }
    }
}

impl Registers {
    /// Creates registers that treat each ticket as valid for `overstay` beyond its expiry.
    pub(crate) fn new(keys: usize, overstay: Duration) -> Self {
        Self { keys: (0..keys).map(|_| Mutex::default()).collect(), overstay }
    }

    pub(crate) fn enter(&self, key: usize, token: Token, valid_until: Instant) -> Result<Access, Violation> {
        self.with(key, valid_until, |register, now, until| {
            if let Some((inside, _)) = register.inside.filter(|&(_, until)| now < until) {
                return Err(Violation::Overlap { key, inside, entering: token });
            }
            if let Some(latest) = register.latest.filter(|&latest| latest >= token) {
                return Err(Violation::Order { key, latest, entering: token });
            }
            *register = Register { latest: Some(token), inside: Some((token, until)) };
            Ok(Access::Granted)
        })
    }

    pub(crate) fn write(&self, key: usize, token: Token, valid_until: Instant) -> Result<Access, Violation> {
        self.with(key, valid_until, |register, _, _| match register.latest {
            Some(latest) if latest > token => Err(Violation::Overtaken { key, latest, valid: token }),
            _ => Ok(Access::Granted),
        })
    }

    /// Records that the holder is done. Call this before releasing the ticket.
    pub(crate) fn leave(&self, key: usize, token: Token) {
        let mut register = self.keys[key].lock().unwrap_or_else(PoisonError::into_inner);
        register.inside.take_if(|&mut (inside, _)| inside == token);
    }

    /// Reads the clock and accesses the register under one lock, so a granted access was valid at that
    /// instant.
    fn with(
        &self,
        key: usize,
        valid_until: Instant,
        access: impl FnOnce(&mut Register, Instant, Instant) -> Result<Access, Violation>,
    ) -> Result<Access, Violation> {
        let mut register = self.keys[key].lock().unwrap_or_else(PoisonError::into_inner);
        let (now, until) = (now(), valid_until + self.overstay);
        if now < until { access(&mut register, now, until) } else { Ok(Access::Late) }
    }
}
