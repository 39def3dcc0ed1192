//! A builder for acquire commands.

use std::time::Duration;

/// The parameters of an acquire.
#[derive(Clone, Debug)]
pub(in crate::client) struct AcquireArgs {
    pub(super) key: String,
    pub(super) budget: Duration,
    pub(super) wait: Option<Duration>,
    pub(super) lease: Option<Duration>,
    pub(super) grace: Option<Duration>,
    pub(super) is_try: bool,
}

impl AcquireArgs {
    /// Creates an acquire of `key` with a work budget of 0 and the client's other defaults.
    pub(in crate::client) fn new(key: &str) -> Self {
        Self { key: key.into(), budget: Duration::ZERO, wait: None, lease: None, grace: None, is_try: false }
    }

    pub(in crate::client) fn budget(self, budget: Duration) -> Self {
        Self { budget, ..self }
    }

    pub(in crate::client) fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    pub(in crate::client) fn lease(self, lease: Duration) -> Self {
        Self { lease: Some(lease), ..self }
    }

    pub(in crate::client) fn grace(self, grace: Duration) -> Self {
        Self { grace: Some(grace), ..self }
    }

    pub(in crate::client) fn try_only(self) -> Self {
        Self { is_try: true, ..self }
    }
}
