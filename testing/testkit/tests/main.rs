//! The adapters' quick tests. They mostly wait, so one binary lets them overlap.

mod conformance;
mod scopes;
