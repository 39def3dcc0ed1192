//! Copies the core's sources and injects the mutants, each behind a runtime switch.

#[path = "src/bugs.rs"]
mod bugs;
mod copy;
#[path = "src/extended.rs"]
mod extended;
#[path = "src/holders.rs"]
mod holders;
#[path = "src/modelled.rs"]
mod modelled;
#[path = "src/planting.rs"]
#[expect(dead_code, reason = "only the tests use the seed limits")]
mod planting;
#[path = "src/scopes.rs"]
mod scopes;

use bugs::{BUGS, REPLICATED};

fn main() {
    let mut copy = copy::Copy::of("../../ticketing-proto/src");
    copy.plant(
        BUGS.iter()
            .chain(REPLICATED)
            .chain(extended::EXTENDED)
            .chain(modelled::MODELLED)
            .chain(scopes::SCOPES)
            .chain(holders::HOLDERS),
        0,
        "crate::planted::is",
    );
    copy.finish();
}
