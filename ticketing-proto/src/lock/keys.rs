//! The keys that one token holds together.

pub use crate::key::{InvalidKeys, Keys, MAX_KEYS};
