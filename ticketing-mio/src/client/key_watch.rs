//! The iterator over a key's holders.

use std::iter::FusedIterator;
use std::pin::pin;
use std::time::Duration;

use ticketing_host::client as host;
use ticketing_proto::client::CallError;
use ticketing_proto::sharing::KeyState;

use super::block::{block_for, block_on};
use super::ticket::claim;

/// A blocking iterator over the holders of a key, from [`Client::watch`](super::Client::watch).
///
/// States may be skipped, but each is newer than the one before, and the latest always arrives (`WA-2`, `WA-3`).
/// Renewals and changes of the queue yield nothing. The watch follows leader changes, and yields nothing during an
/// outage unless you call [`report_stale`](Self::report_stale).
///
/// Any other error, such as `Forbidden`, `Unsupported` or `Closed`, is the last item. A watch keeps its client's
/// connections open, and dropping it stops its query.
#[derive(Debug)]
#[must_use = "a watch does nothing unless it is iterated"]
pub struct KeyWatch(pub(super) host::KeyWatch);

impl KeyWatch {
    /// Makes the watch yield [`CallError::Stale`] once no leader has confirmed its view for 9 s.
    ///
    /// That error does not end the watch. The next confirmed state follows it, even if it is unchanged.
    pub fn report_stale(self) -> Self {
        Self(self.0.report_stale())
    }

    /// Takes the next item if it is ready, without blocking. With an [embedded](super::ClientBuilder::embed)
    /// client, call this after each turn until it returns `None`, which also starts the next query.
    pub fn claim(&mut self) -> Option<Result<KeyState, CallError>> {
        claim(&mut pin!(self.0.next()))?
    }

    /// Like [`next`](Iterator::next), but also returns `None` after `timeout`. The watch then continues.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<KeyState, CallError>> {
        block_for(self.0.next(), timeout)?
    }
}

impl Iterator for KeyWatch {
    type Item = Result<KeyState, CallError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}

impl FusedIterator for KeyWatch {}
