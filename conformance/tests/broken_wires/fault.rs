//! The V3 and T2 mutants, and the cases that each must fail.

/// A bug injected into the model server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    // V3.
    FixedNonce,
    RefusesSilently,
    RejectsWhatEndsEarly,
    NoHandshakeTimeout,
    WantsWholeFrames,
    AnswersWithTheLatestId,
    RefusalsClose,
    SkipsWhatIsNoRequest,
    TimesOutLate,
    ReleasesParts,
    GrantsPartsOfSets,
    NewcomersOvertake,
    EndsPartsOfSets,
    // Both.
    LocksOfEachWire,
    // T2.
    SaysThatTheResponseIsWrong,
    Owner0IsWrong,
    TimesOutEarly,
    Wait0IsATry,
    DurationsOfOneByte,
    SaysWhatIsWrong,
    ForgetsOwners,
    TakesLocksFromOwners,
}

/// Each mutant with exactly the cases that it fails, in report order.
pub(crate) const EXPECTED: &[(Fault, &[&str])] = &[
    (Fault::FixedNonce, &["v3/fresh-nonces"]),
    (Fault::RefusesSilently, &["v3/wrong-proof"]),
    (Fault::RejectsWhatEndsEarly, &["v3/end-inside-the-proof", "v3/silence"]),
    (Fault::NoHandshakeTimeout, &["v3/silence"]),
    (Fault::WantsWholeFrames, &["v3/byte-by-byte"]),
    (
        Fault::AnswersWithTheLatestId,
        &["v3/each-reply-its-id", "v3/set-is-not-overtaken", "v3/sets-end-as-a-whole"],
    ),
    (Fault::RefusalsClose, &["v3/refused-requests", "v3/set-has-one-token"]),
    (Fault::SkipsWhatIsNoRequest, &["v3/no-requests"]),
    (Fault::TimesOutLate, &["v3/early-timeout"]),
    (Fault::ReleasesParts, &["v3/set-has-one-token"]),
    (Fault::GrantsPartsOfSets, &["v3/set-all-or-none", "v3/set-is-not-overtaken"]),
    (Fault::NewcomersOvertake, &["v3/set-is-not-overtaken"]),
    (Fault::EndsPartsOfSets, &["v3/sets-end-as-a-whole"]),
    (Fault::LocksOfEachWire, &["v3/token-is-good-elsewhere", "t2/token-is-good-elsewhere"]),
    (Fault::SaysThatTheResponseIsWrong, &["t2/wrong-response"]),
    (Fault::Owner0IsWrong, &["t2/grant-and-release"]),
    (Fault::TimesOutEarly, &["t2/wait-ends"]),
    (Fault::Wait0IsATry, &["t2/endless-wait", "t2/same-acquire-that-waits", "t2/same-acquire-that-holds"]),
    (Fault::DurationsOfOneByte, &["t2/lease-is-not-shortened"]),
    (Fault::SaysWhatIsWrong, &["t2/each-request-is-answered"]),
    (Fault::ForgetsOwners, &["t2/same-acquire-that-waits", "t2/same-acquire-that-holds"]),
    (Fault::TakesLocksFromOwners, &["t2/same-acquire-that-holds"]),
];
