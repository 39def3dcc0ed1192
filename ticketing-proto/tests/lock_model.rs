//! Runs random operations at random times against a naive table. All results and counts must match (`OP`,
//! `EX`, `AD`, `FI-6`).

use std::time::Duration;

use proptest::prelude::*;
use ticketing_proto::id::Token;
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::TokenRange;
use ticketing_test_support::lock_model::extended;
use ticketing_test_support::lock_model::naive::millis;
use ticketing_test_support::lock_model::run::{KEYS, Schedule, Step, Target, run};

fn step() -> impl Strategy<Value = Step> {
    let connection = 0..4_u64;
    let key = 0..KEYS.len();
    let wait = prop_oneof![
        1 => Just(Some(Duration::ZERO)),
        3 => (1..40_u64).prop_map(|tenths| Some(millis(100 * tenths))),
        1 => Just(Some(millis(255_000))),
        1 => Just(None),
    ];
    let lease = prop_oneof![3 => 1..4_u16, 1 => Just(250), 1 => Just(65_535)];
    let target = prop_oneof![
        4 => key.clone().prop_map(Target::Key),
        3 => (1..16_u8).prop_map(Target::Keys),
        1 => (key.clone(), 0..3_u64).prop_map(|(key, owner)| Target::Once { key, owner }),
    ];
    prop_oneof![
        12 => (connection.clone(), wait, lease, target)
            .prop_map(|(connection, wait, lease, target)| Step::Acquire { connection, wait, lease, target }),
        1 => Just(Step::Refuse),
        4 => key.clone().prop_map(|key| Step::Release { key }),
        1 => (key.clone(), 0..16_u8).prop_map(|(key, keys)| Step::ReleaseSome { key, keys }),
        2 => (0..1000_usize, key.clone())
            .prop_map(|(token, key)| Step::ReleaseAny { token, key }),
        1 => (prop_oneof![Just(0), Just(1 << 40)], key)
            .prop_map(|(token, key)| Step::ReleaseUnissued { token, key }),
        1 => connection.prop_map(|connection| Step::Disconnect { connection }),
        3 => Just(Step::Answered),
        2 => Just(Step::HandleTimeout),
        3 => prop_oneof![Just(1), Just(500), Just(1000), 0..5000_u64].prop_map(|millis| Step::Pass { millis }),
        3 => (-1..2_i64).prop_map(|nanos| Step::PassToDeadline { nanos }),
        1 => Just(Step::GoBack),
        1 => (1..5_u64).prop_map(|by| Step::ExtendTokens { by }),
    ]
}

fn limits() -> impl Strategy<Value = Limits> {
    let some = || prop_oneof![1..12_u32, Just(1000)];
    (some(), some(), some(), some()).prop_map(|(keys, acquires, waiters, waiters_per_key)| Limits {
        keys,
        acquires,
        waiters,
        waiters_per_key,
        ..Limits::default()
    })
}

fn tokens() -> impl Strategy<Value = TokenRange> {
    let range = |next, last| TokenRange { next: Token::new(next).unwrap(), last: Token::new(last).unwrap() };
    prop_oneof![
        3 => Just(range(1, u64::MAX)),
        1 => (1..30_u64).prop_map(move |last| range(2, last)),
        1 => (0..20_u64).prop_map(move |left| range(u64::MAX - left, u64::MAX)),
    ]
}

proptest! {
    #[test]
    fn extended_requests_match_the_naive_model(data in prop::collection::vec(any::<u8>(), 0..1000)) {
        extended::run(&data, true);
    }

    #[test]
    fn extended_requests_are_safe_with_limits_and_delays(data in prop::collection::vec(any::<u8>(), 0..1000)) {
        extended::run(&data, false);
    }

    #[test]
    fn base_requests_match_the_naive_model(
        limits in limits(), tokens in tokens(), steps in prop::collection::vec(step(), 1..150)
    ) {
        run(limits, tokens, &steps, Schedule::Punctual);
    }

    #[test]
    fn base_requests_match_the_naive_model_with_late_timers(
        limits in limits(), tokens in tokens(), steps in prop::collection::vec(step(), 1..150)
    ) {
        run(limits, tokens, &steps, Schedule::Lazy);
    }
}
