//! A client's addresses, and how it went with each.

use std::fmt;

use super::shared::Shared;
use crate::names::Turns;

/// A client's configured addresses and their connection history.
#[derive(Debug)]
pub struct Addresses(Vec<Address>);

#[derive(Debug)]
struct Address {
    text: Box<str>,
    turns: Turns,
}

impl Addresses {
    /// Creates the list with no history.
    #[must_use]
    pub fn new(texts: Vec<Box<str>>) -> Self {
        Self(texts.into_iter().map(|text| Address { text, turns: Turns::default() }).collect())
    }

    /// Returns the `host:port` at index `address`.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    #[must_use]
    pub fn text(&self, address: usize) -> &str {
        &self.0[address].text
    }

    /// Returns the rotation of the socket addresses that this name resolves to.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    #[must_use]
    pub fn turns(&self, address: usize) -> &Turns {
        &self.0[address].turns
    }

    /// Records a failed connection attempt.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    pub fn failed(&self, address: usize, error: &dyn fmt::Display, shared: &Shared) {
        shared.note_connect_error(Some(format!("{}: {error}", self.0[address].text).into()));
    }
}
