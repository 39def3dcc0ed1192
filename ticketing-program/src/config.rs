//! The server configuration.
//!
//! [`options`] is the table of all options, and [`values`] parses their text. [`sources`] merges flags, the
//! environment and the configuration file into [`settings`].

pub(crate) mod descriptors;
pub(crate) mod memory;
pub(crate) mod options;
mod safe_defaults;
pub(crate) mod settings;
pub(crate) mod sources;
pub(crate) mod values;
pub(crate) mod variables;
