//! The steps of a sequence. A step refers to earlier ones by name, so it stays valid when others are removed.

use std::time::Duration;

/// The number of connections that a sequence has open at most.
pub(super) const CONNECTIONS: usize = 3;

/// Names an acquire and all its copies. It determines their request id and label.
pub(super) type Name = u16;

/// Returns the label of the extended acquires with this name.
pub(super) fn label(name: Name) -> Vec<u8> {
    if name.is_multiple_of(4) { Vec::new() } else { format!("holder {name}").into_bytes() }
}

/// A set of key numbers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Keys(pub(super) u8);

impl Keys {
    /// The number of keys that a sequence uses at most.
    pub(super) const MAX: u8 = 4;

    pub(super) const fn one(key: u8) -> Self {
        Self(1 << key)
    }

    pub(super) const fn contains(self, key: u8) -> bool {
        self.overlaps(Self::one(key))
    }

    pub(super) const fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub(super) const fn is_set(self) -> bool {
        self.0.count_ones() > 1
    }

    pub(super) const fn first(self) -> u8 {
        self.0.trailing_zeros() as u8
    }

    pub(super) fn iter(self) -> impl Iterator<Item = u8> {
        (0..Self::MAX).filter(move |&key| self.contains(key))
    }
}

/// One copy of an acquire. The base protocol uses only the first key, the wait and the lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Acquire {
    pub(super) name: Name,
    pub(super) keys: Keys,
    pub(super) limit: u16,
    pub(super) attempt: u16,
    pub(super) wait: u8,
    pub(super) lease: u8,
    /// Whether the copy presents the latest position of its request id (`XA-7`).
    pub(super) has_position: bool,
}

/// The result of a job's run (`JB-15`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RunResult {
    Success = 0,
    Start = 1,
    Failure = 2,
}

/// An advance (`CP-2`), or a report if it has a result (`JB-15`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Report {
    pub(super) result: Option<RunResult>,
    pub(super) number: u64,
    pub(super) time: u64,
    pub(super) due: u64,
}

impl Report {
    pub(super) fn reason(&self) -> Vec<u8> {
        match self.result {
            Some(RunResult::Failure) => format!("exit code {}", self.time % 256).into_bytes(),
            _ => Vec::new(),
        }
    }
}

/// An operation. `name` selects a request id, and `grant` the latest token that was granted to a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Op {
    Acquire(Acquire),
    Release {
        grant: Name,
        key: u8,
    },
    /// A release with a token that holds nothing. Its reply proves that the request before it is waiting.
    Sentinel {
        key: u8,
    },
    Renew {
        name: Name,
        grant: Name,
        key: u8,
        lease: u8,
    },
    Cancel {
        name: Name,
    },
    /// `copy` counts back through the copies, on whichever connection they were sent.
    Withdraw {
        name: Name,
        copy: usize,
        grant: Option<Name>,
    },
    /// `version` counts back through the versions seen for the key. Beyond those, it selects an unknown one.
    Query {
        key: u8,
        wait: u8,
        version: Option<usize>,
    },
    /// Stops the latest query with a wait for this key, on whichever connection it was sent.
    Stop {
        key: u8,
    },
    Report {
        name: Name,
        grant: Name,
        key: u8,
        report: Report,
    },
    Ping,
    /// Half-closes the connection. Its next step opens a new one.
    Disconnect,
}

impl Op {
    /// Returns the name whose token the operation presents.
    pub(super) const fn grant(self) -> Option<Name> {
        match self {
            Self::Release { grant, .. } | Self::Renew { grant, .. } | Self::Report { grant, .. } => {
                Some(grant)
            }
            Self::Withdraw { grant, .. } => grant,
            _ => None,
        }
    }

    /// Returns the names whose request id or token the operation presents.
    pub(super) fn names(self) -> impl Iterator<Item = Name> {
        let name = match self {
            Self::Acquire(Acquire { name, .. })
            | Self::Renew { name, .. }
            | Self::Cancel { name }
            | Self::Withdraw { name, .. }
            | Self::Report { name, .. } => Some(name),
            _ => None,
        };
        name.into_iter().chain(self.grant())
    }

    /// Returns the keys that an acquire or a query may wait for.
    pub(super) const fn keys(self) -> Option<Keys> {
        match self {
            Self::Acquire(acquire) => Some(acquire.keys),
            Self::Query { key, .. } => Some(Keys::one(key)),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// If the operation is pipelined, the next step does not wait for its reply.
    Send {
        connection: usize,
        op: Op,
        is_pipelined: bool,
    },
    Pause(Duration),
}

/// The features that each connection selects. 0 is the base protocol.
pub(super) type Selections = [u16; CONNECTIONS];
