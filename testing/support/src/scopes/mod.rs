//! Simulated work under the real `Scope`, and the checks of `conformance/SCOPES.md`. Both simulations use them.

mod ledger;
mod run;
mod script;

pub use ledger::{Ledger, Mark, Servers};
pub use run::{Progress, Run};
pub use script::Script;

/// Returns the formatted error unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($text:tt)+) => {
        if !$holds {
            return Err(format!($($text)+));
        }
    };
}
use ensure;
