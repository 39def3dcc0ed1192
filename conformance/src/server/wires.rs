//! Protocol variants and their connectors.

use std::sync::Arc;

use super::connector::Connector;

/// A protocol variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wire {
    /// The protocol of `SPEC.md`.
    Text,
    /// The binary protocol of `WIRES.md`.
    V3,
    /// The text protocol with 16-bit durations, specified in `WIRES.md`.
    T2,
}

impl Wire {
    const ALL: [Self; 3] = [Self::Text, Self::V3, Self::T2];

    /// Returns the variant that the case with this id tests.
    pub(super) fn of(id: &str) -> Self {
        match id.split('/').next() {
            Some("v3") => Self::V3,
            Some("t2") => Self::T2,
            _ => Self::Text,
        }
    }

    /// Returns the name used in reports.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Text => "the protocol of SPEC.md",
            Self::V3 => "V3",
            Self::T2 => "T2",
        }
    }
}

/// An optional connector for each protocol variant.
#[derive(Clone, Default)]
pub(super) struct Connectors([Option<Arc<dyn Connector>>; 3]);

impl Connectors {
    pub(super) fn with(mut self, wire: Wire, connector: Arc<dyn Connector>) -> Self {
        self.0[wire as usize] = Some(connector);
        self
    }

    pub(super) fn get(&self, wire: Wire) -> Option<&Arc<dyn Connector>> {
        self.0[wire as usize].as_ref()
    }

    /// Returns the variants that have a connector.
    pub(super) fn known(&self) -> impl Iterator<Item = Wire> {
        Wire::ALL.into_iter().filter(|wire| self.get(*wire).is_some())
    }
}
