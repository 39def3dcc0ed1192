//! The lock model detects each of its mutants within the listed number of seeds.

extern crate ticketing_planted as ticketing_proto;

#[path = "../../support/src/lock_model/extended.rs"]
mod extended;
#[path = "../../support/src/lock_model/extended_naive.rs"]
mod extended_naive;
#[path = "../../support/src/lock_model/history.rs"]
mod history;

use std::panic;

use sha2::{Digest as _, Sha256};
use ticketing_planted::bugs::{BUGS, REPLICATED};
use ticketing_planted::extended::EXTENDED;
use ticketing_planted::modelled::MODELLED;
use ticketing_planted::planted::plant;

/// Returns the first seed below `seeds` for which the model fails.
fn find(mutant: Option<usize>, seeds: u64) -> Option<u64> {
    plant(mutant);
    (0..seeds).find(|seed| {
        let data: Vec<u8> = (0..32).flat_map(|block| Sha256::digest(format!("{seed} {block}"))).collect();
        panic::catch_unwind(|| extended::run(&data, seed % 2 == 0)).is_err()
    })
}

#[test]
#[ignore = "mutation testing: .ci/full mutants"]
fn the_lock_model_detects_every_mutant() {
    assert_eq!(find(None, 100), None);
    for (number, mutant) in (BUGS.len() + REPLICATED.len() + EXTENDED.len()..).zip(MODELLED) {
        let seed = find(Some(number), mutant.within);
        println!("{}: seed {seed:?}", mutant.name);
        assert!(seed.is_some(), "not detected: {}", mutant.name);
    }
}
