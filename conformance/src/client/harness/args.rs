//! A builder for acquire commands.

use std::time::Duration;

use super::super::protocol::{Acquire, HoldOptions, Keys};

/// The parameters of an acquire.
#[derive(Clone, Debug)]
pub(in crate::client) struct AcquireArgs {
    pub(super) keys: Keys,
    budget: Duration,
    pub(super) wait: Option<Duration>,
    lease: Option<Duration>,
    grace: Option<Duration>,
    is_try: bool,
    hold: HoldOptions,
}

impl AcquireArgs {
    /// Creates an acquire of `key` with a work budget of 0 and the client's other defaults.
    pub(in crate::client) fn new(key: &str) -> Self {
        Self {
            keys: Keys::One(key.into()),
            budget: Duration::ZERO,
            wait: None,
            lease: None,
            grace: None,
            is_try: false,
            hold: HoldOptions::default(),
        }
    }

    /// Replaces the key with a key set.
    pub(in crate::client) fn keys(self, keys: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { keys: Keys::Set(keys.into_iter().map(Into::into).collect()), ..self }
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

    pub(in crate::client) fn label(mut self, label: &str) -> Self {
        self.hold.label = Some(label.to_owned());
        self
    }

    pub(in crate::client) fn limit(mut self, limit: u32) -> Self {
        self.hold.limit = Some(limit);
        self
    }

    pub(in crate::client) fn shared(mut self) -> Self {
        self.hold.shared = true;
        self
    }

    pub(in crate::client) fn auto_renew(mut self) -> Self {
        self.hold.auto_renew = true;
        self
    }

    pub(in crate::client) fn max_hold(mut self, max_hold: Duration) -> Self {
        self.hold.max_hold_ms = Some(in_ms(max_hold));
        self
    }

    pub(super) fn command(&self, id: u64) -> Acquire {
        Acquire {
            id,
            keys: self.keys.clone(),
            min_work_budget_ms: in_ms(self.budget),
            wait_ms: self.wait.map(in_ms),
            lease_ms: self.lease.map(in_ms),
            response_grace_ms: self.grace.map(in_ms),
            is_try: self.is_try,
            hold: self.hold.clone(),
        }
    }
}

fn in_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
