//! The V3 and T2 mutants, and the cases that each must fail.

/// A bug injected into the model server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    // V3.
    FixedNonce,
    RejectsSilently,
    RejectsIncompleteProof,
    NoHandshakeTimeout,
    RejectsSplitFrames,
    AnswersWithTheLatestId,
    ClosesOnInvalidRequest,
    SkipsMalformedFrames,
    TimesOutLate,
    ReleasesParts,
    GrantsPartsOfSets,
    NewcomersOvertake,
    ExpiresPartsOfSets,
    // Both.
    SeparateTablePerWire,
    // T2.
    SendsAuthFailed,
    RejectsOwner0,
    TimesOutEarly,
    Wait0IsATry,
    DurationsOfOneByte,
    SendsErrorReplies,
    ForgetsOwners,
    RepeatStealsHold,
}

/// Each mutant with exactly the cases that it fails, in report order.
pub(crate) const EXPECTED: &[(Fault, &[&str])] = &[
    (Fault::FixedNonce, &["v3/fresh-nonces"]),
    (Fault::RejectsSilently, &["v3/wrong-proof"]),
    (Fault::RejectsIncompleteProof, &["v3/end-inside-the-proof", "v3/silence", "v3/late-proof"]),
    (Fault::NoHandshakeTimeout, &["v3/silence"]),
    (Fault::RejectsSplitFrames, &["v3/byte-by-byte"]),
    (
        Fault::AnswersWithTheLatestId,
        &["v3/each-reply-its-id", "v3/set-is-not-overtaken", "v3/sets-end-as-a-whole"],
    ),
    (Fault::ClosesOnInvalidRequest, &["v3/refused-requests", "v3/set-has-one-token"]),
    (Fault::SkipsMalformedFrames, &["v3/no-requests"]),
    (Fault::TimesOutLate, &["v3/early-timeout"]),
    (Fault::ReleasesParts, &["v3/set-has-one-token"]),
    (Fault::GrantsPartsOfSets, &["v3/set-all-or-none", "v3/set-is-not-overtaken"]),
    (Fault::NewcomersOvertake, &["v3/set-is-not-overtaken"]),
    (Fault::ExpiresPartsOfSets, &["v3/sets-end-as-a-whole"]),
    (Fault::SeparateTablePerWire, &["v3/token-is-good-elsewhere", "t2/token-is-good-elsewhere"]),
    (Fault::SendsAuthFailed, &["t2/wrong-response"]),
    (Fault::RejectsOwner0, &["t2/grant-and-release"]),
    (Fault::TimesOutEarly, &["t2/wait-ends"]),
    (Fault::Wait0IsATry, &["t2/endless-wait", "t2/same-acquire-that-waits", "t2/same-acquire-that-holds"]),
    (Fault::DurationsOfOneByte, &["t2/lease-is-not-shortened"]),
    (Fault::SendsErrorReplies, &["t2/each-request-is-answered"]),
    (Fault::ForgetsOwners, &["t2/same-acquire-that-waits", "t2/same-acquire-that-holds"]),
    (Fault::RepeatStealsHold, &["t2/same-acquire-that-holds"]),
];
