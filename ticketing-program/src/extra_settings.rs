//! The home of new server options.

use ticketing_host::server::{Footprint, ServerConfig};
use ticketing_proto::lock::{DEFAULT_MAX_CHECKPOINTS, DEFAULT_MAX_WATCHERS};

/// The settings that have no field in [`Settings`](crate::Settings). A new option gets a field here, and an
/// accessor on `Settings` if another crate reads it.
///
/// Callers build `Settings` with struct literals, so it cannot gain a field, not even a private one. Its
/// `credentials` field has private contents, and carries this value without reading it.
#[derive(Clone, Debug)]
pub(crate) struct ExtraSettings {
    /// Whether handshakes offer only the base protocol (`XN-3`).
    pub(crate) is_base_protocol: bool,
    pub(crate) max_watchers: u32,
    pub(crate) max_checkpoints: u32,
    pub(crate) footprint: Footprint,
    /// Describes the bound on the memory, if that is low.
    pub(crate) memory_note: Option<String>,
    /// The names of the options that were set explicitly.
    pub(crate) given: Vec<&'static str>,
}

impl Default for ExtraSettings {
    fn default() -> Self {
        Self {
            is_base_protocol: false,
            max_watchers: DEFAULT_MAX_WATCHERS,
            max_checkpoints: DEFAULT_MAX_CHECKPOINTS,
            footprint: Footprint::default(),
            memory_note: None,
            given: Vec::new(),
        }
    }
}

impl ExtraSettings {
    pub(crate) const fn apply(&self, config: &mut ServerConfig) {
        config.is_base_only = self.is_base_protocol;
        config.max_watchers = self.max_watchers;
        config.max_checkpoints = self.max_checkpoints;
        config.footprint = self.footprint;
    }
}
