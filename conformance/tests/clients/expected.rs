//! The cases that each client mutant must fail.

use crate::fault::Fault;

/// Each mutant with exactly the cases that it fails, other than those of [`FAULT_TABLE`].
pub(crate) const FAULTS: &[(Fault, &[&str])] = &[
    (Fault::None, &[]),
    (
        Fault::RoundsDown,
        &[
            "client/durations/budget-within-the-rounded-lease",
            "client/durations/lease-is-rounded-up",
            "client/durations/lease-out-of-range",
            "client/durations/wait-is-rounded-up",
            "client/durations/wait-out-of-range",
        ],
    ),
    (
        Fault::Clamps,
        &[
            "client/durations/lease-of-zero",
            "client/durations/lease-out-of-range",
            "client/durations/wait-out-of-range",
            "client/results/certain",
        ],
    ),
    (Fault::RoundsTheBudget, &["client/durations/budget-is-exact"]),
    (Fault::IgnoresTheBudget, &["client/durations/too-little-left"]),
    (
        Fault::LeaseFromTheGrant,
        &[
            "client/durations/too-little-left",
            "client/durations/valid-from-the-send",
            "client/durations/whole-validity",
        ],
    ),
    (Fault::LeaseFromTheCall, &["client/durations/whole-validity"]),
    (Fault::KeepsAMargin, &["client/durations/whole-validity"]),
    (Fault::TrustsClocks, &["client/durations/valid-for-less-than-the-lease"]),
    (Fault::SendsCr, &["client/keys/cr"]),
    (
        Fault::SendsOriginalWait,
        &[
            "client/capacity/waits-its-turn",
            "client/deadline/late-connection",
            "client/redirects/wait-goes-on",
        ],
    ),
    (
        Fault::RoundsRemainingWaitDown,
        &[
            "client/capacity/waits-its-turn",
            "client/deadline/late-connection",
            "client/durations/greatest",
            "client/durations/wait-is-rounded-up",
            "client/redirects/wait-goes-on",
        ],
    ),
    (
        Fault::OverdueIsTimeout,
        &[
            "client/deadline/closing-is-bounded",
            "client/deadline/grant-while-closing",
            "client/deadline/others-while-closing",
            "client/deadline/sent",
            "client/deadline/wait-of-zero-sent",
            "client/grace/ends",
        ],
    ),
    (
        Fault::KeepsOverdueConnections,
        &[
            "client/cancel/overdue",
            "client/deadline/closes-exactly-that-connection",
            "client/deadline/closing-is-bounded",
            "client/deadline/grant-while-closing",
            "client/deadline/others-while-closing",
            "client/grace/ends",
        ],
    ),
    (Fault::ClosesEveryConnection, &["client/deadline/closes-exactly-that-connection"]),
    (
        Fault::ClosesWithoutReading,
        &["client/deadline/grant-while-closing", "client/deadline/others-while-closing"],
    ),
    (Fault::DrainsForever, &["client/deadline/closing-is-bounded"]),
    (
        Fault::NoGrace,
        &[
            "client/grace/ends",
            "client/grace/grant-is-late",
            "client/grace/late-grant-with-too-little-left",
            "client/grace/timeout-is-certain",
        ],
    ),
    (Fault::GraceForUnsent, &["client/grace/is-not-for-unsent"]),
    (
        Fault::LateGrantIsATicket,
        &["client/grace/grant-is-late", "client/grace/late-grant-with-too-little-left"],
    ),
    (
        Fault::KeepsLateGrants,
        &[
            "client/cancel/late-grant",
            "client/close/sent",
            "client/deadline/grant-while-closing",
            "client/durations/too-little-left",
            "client/grace/grant-is-late",
            "client/grace/late-grant-with-too-little-left",
        ],
    ),
    (Fault::BusyIsTimeout, &["client/certainty/busy", "client/results/certain"]),
    (
        Fault::LossIsTimeout,
        &[
            "client/certainty/closed-after-the-send",
            "client/certainty/grant-of-another-key",
            "client/certainty/grant-to-an-unknown-owner",
            "client/certainty/half-an-answer",
            "client/certainty/reset-after-the-send",
            "client/deadline/closing-is-bounded",
            "client/frames/bad-key",
            "client/frames/error-of-the-connection",
            "client/frames/nothing-behind-a-bad-one",
            "client/frames/oversized",
            "client/frames/uncorrelated-error",
            "client/frames/unknown-op",
            "client/frames/unknown-reason",
            "client/frames/zero-token",
            "client/keys/each-byte-counts",
            "client/owners/each-byte-counts",
            "client/redirects/empty-moved",
            "client/redirects/malformed-leader",
            "client/results/uncertain",
            "client/tls/end-without-close-notify",
        ],
    ),
    (
        Fault::SendsAgainAfterALoss,
        &[
            "client/certainty/closed-after-the-send",
            "client/certainty/grant-of-another-key",
            "client/certainty/grant-to-an-unknown-owner",
            "client/certainty/half-an-answer",
            "client/certainty/reset-after-the-send",
            "client/deadline/closing-is-bounded",
            "client/frames/bad-key",
            "client/frames/error-of-the-connection",
            "client/frames/nothing-behind-a-bad-one",
            "client/frames/oversized",
            "client/frames/uncorrelated-error",
            "client/frames/unknown-op",
            "client/frames/unknown-reason",
            "client/frames/zero-token",
            "client/keys/each-byte-counts",
            "client/owners/each-byte-counts",
            "client/redirects/empty-moved",
            "client/redirects/malformed-leader",
            "client/results/uncertain",
            "client/tls/end-without-close-notify",
        ],
    ),
    (
        Fault::RedirectIsALoss,
        &[
            "client/redirects/all-of-the-connection",
            "client/redirects/auth-failed",
            "client/redirects/moved",
            "client/redirects/no-leader",
            "client/redirects/not-active",
            "client/redirects/pauses",
            "client/redirects/unknown-leader",
            "client/redirects/wait-goes-on",
        ],
    ),
    (
        Fault::AnotherOwnerForRetries,
        &[
            "client/redirects/auth-failed",
            "client/redirects/moved",
            "client/redirects/no-leader",
            "client/redirects/not-active",
        ],
    ),
    (Fault::RetriesWithoutPause, &["client/redirects/pauses"]),
    (Fault::FollowsUnconfiguredLeader, &["client/redirects/unknown-leader"]),
    (Fault::IgnoresTheLeader, &["client/redirects/capital-letters", "client/redirects/leader-changed"]),
    (Fault::WaitsForTheLeader, &["client/redirects/leader-is-not-there"]),
    (Fault::NoHedgedRelease, &["client/release/over-another-too"]),
    (Fault::ReleasesAnywhere, &["client/release/where-it-was-granted"]),
    (
        Fault::ReleasesOnce,
        &[
            "client/release/dropped-ticket-is-sent-again",
            "client/release/over-another-too",
            "client/release/sent-again",
        ],
    ),
    (Fault::RestartsReleaseTimeout, &["client/release/time-includes-retries"]),
    (
        Fault::SilenceIsReleased,
        &["client/release/time-includes-retries", "client/release/unconfirmed", "client/results/uncertain"],
    ),
    (
        Fault::KeepsDroppedTickets,
        &[
            "client/close/dropped-tickets",
            "client/release/512-places",
            "client/release/dropped-ticket",
            "client/release/dropped-ticket-is-sent-again",
        ],
    ),
    (Fault::AcquiresFirst, &["client/release/before-acquires"]),
    (
        Fault::OneConnection,
        &[
            "client/connections/a-broken-one-interrupts-nothing",
            "client/connections/come-back",
            "client/connections/two-to-one-address",
            "client/release/over-another-too",
            "client/release/where-it-was-granted",
        ],
    ),
    (
        Fault::NoReconnectBackoff,
        &[
            "client/connections/backoff",
            "client/connections/short-sessions-are-failures",
            "client/handshake/refused-is-not-retried-fast",
        ],
    ),
    (Fault::ForgivesShortSessions, &["client/connections/short-sessions-are-failures"]),
    (Fault::RetriesAuthFailureQuickly, &["client/handshake/refused-is-not-retried-fast"]),
    (Fault::KeepsPartialFrames, &["client/connections/nothing-carries-over"]),
    (Fault::WaitsForSilentServers, &["client/connections/silent-server"]),
    (
        Fault::WrongResponse,
        &[
            "client/connections/nothing-carries-over",
            "client/handshake/longest-nonce",
            "client/handshake/response",
            "client/handshake/response-without-a-secret",
            "client/handshake/server-speaks-first",
            "client/handshake/shortest-nonce",
        ],
    ),
    (
        Fault::AnswersAnyChallenge,
        &[
            "client/handshake/algorithm-in-capitals",
            "client/handshake/nonce-of-other-characters",
            "client/handshake/nonce-too-long",
            "client/handshake/nonce-too-short",
            "client/handshake/other-algorithm",
        ],
    ),
    (
        Fault::LooksForLfInHeaders,
        &[
            "client/frames/header-with-lf",
            "client/owners/distinct",
            "client/release/512-places",
            "client/release/each-byte-counts",
        ],
    ),
    (
        Fault::ResynchronizesAfterBadFrames,
        &[
            "client/certainty/grant-of-another-key",
            "client/certainty/grant-to-an-unknown-owner",
            "client/certainty/unasked-grant-of-a-live-ticket",
            "client/frames/bad-key",
            "client/frames/error-of-the-connection",
            "client/frames/nothing-behind-a-bad-one",
            "client/frames/oversized",
            "client/frames/uncorrelated-error",
            "client/frames/unknown-op",
            "client/frames/unknown-reason",
            "client/frames/zero-token",
            "client/keys/each-byte-counts",
            "client/owners/each-byte-counts",
            "client/redirects/empty-moved",
            "client/redirects/malformed-leader",
        ],
    ),
    (
        Fault::GuessesErrorTarget,
        &["client/frames/error-of-the-connection", "client/frames/uncorrelated-error"],
    ),
    (
        Fault::OneOwnerForAll,
        &[
            "client/certainty/grant-to-an-unknown-owner",
            "client/owners/distinct",
            "client/owners/each-byte-counts",
            "client/owners/exhausted",
            "client/owners/not-used-again",
        ],
    ),
    (
        Fault::OwnersFromZero,
        &[
            "client/frames/requests",
            "client/owners/distinct",
            "client/owners/exhausted",
            "client/owners/not-used-again",
        ],
    ),
    (Fault::SendsCancelled, &["client/cancel/unsent"]),
    (
        Fault::ForgetsCancelledAcquires,
        &[
            "client/cancel/late-grant",
            "client/cancel/overdue",
            "client/capacity/ghosts-count",
            "client/certainty/grant-of-another-key",
            "client/certainty/grant-to-an-unknown-owner",
            "client/certainty/unasked-grant-of-a-live-ticket",
            "client/keys/each-byte-counts",
            "client/owners/each-byte-counts",
        ],
    ),
    (Fault::AcquiresAfterClose, &["client/close/new-acquires", "client/results/certain"]),
    (
        Fault::RejectsReleasesAfterClose,
        &[
            "client/close/dropped-tickets",
            "client/close/new-acquires",
            "client/close/releases-go-on",
            "client/close/sent",
        ],
    ),
    (Fault::OwnersWrap, &["client/owners/exhausted"]),
    (Fault::CorrelatesOwnersBy(0xffff_ffff), &["client/owners/each-byte-counts"]),
    (Fault::CorrelatesOwnersBy(!(0xff << 56)), &["client/owners/each-byte-counts"]),
    (Fault::CorrelatesOwnersBy(!(0xff << 24)), &["client/owners/each-byte-counts"]),
    (Fault::ComparesKeysTo(127), &["client/keys/each-byte-counts"]),
    (Fault::ComparesKeysTo(64), &["client/keys/each-byte-counts"]),
    (Fault::ComparesKeysFrom(64), &["client/certainty/grant-of-another-key", "client/keys/each-byte-counts"]),
    (Fault::ComparesLengthsOfKeys, &["client/keys/each-byte-counts"]),
    (Fault::CorrelatesTokensBy(0xffff_ffff), &["client/release/each-byte-counts"]),
    (Fault::CorrelatesTokensBy(!(0xff << 56)), &["client/release/each-byte-counts"]),
    (Fault::IgnoresKeysOfReleases, &["client/release/each-byte-counts"]),
    (Fault::NoBoundForReleases, &["client/release/512-places"]),
    (Fault::FewerReleaseSlots, &["client/release/512-places"]),
    (Fault::LongConnectTimeout, &["client/connections/3-s-for-an-address"]),
    (Fault::TrustsAnyone, &["client/tls/unknown-authority"]),
    (Fault::IgnoresNames, &["client/tls/wrong-name"]),
    (Fault::IgnoresExpiry, &["client/tls/expired"]),
    (Fault::FallsBackToPlainText, &["client/tls/plain-text"]),
    (Fault::WaitsForCloseNotify, &["client/tls/end-without-close-notify"]),
];

/// Mutants that a `client/faults/` case detects.
pub(crate) const FAULT_TABLE: &[(Fault, &str)] = &[
    (Fault::LeaseFromTheGrant, "client/faults/replies"),
    (Fault::KeepsLateGrants, "client/faults/replies"),
    (Fault::KeepsDroppedTickets, "client/faults/replies"),
    (Fault::SilenceIsReleased, "client/faults/replies"),
    (Fault::LossIsTimeout, "client/faults/disconnects"),
    (Fault::SendsAgainAfterALoss, "client/faults/disconnects"),
];

/// Mutants whose choices are legal, so that they fail only SHOULD cases.
pub(crate) const LEGAL: &[Fault] = &[
    Fault::LeaseFromTheCall,
    Fault::KeepsAMargin,
    Fault::ReleasesOnce,
    Fault::NoHedgedRelease,
    Fault::ReleasesAnywhere,
    Fault::AcquiresFirst,
    Fault::OneConnection,
    Fault::RetriesWithoutPause,
    Fault::NoReconnectBackoff,
    Fault::FewerReleaseSlots,
    Fault::LongConnectTimeout,
];

/// Mutants that one case detects without waiting for a timeout, for the default test run.
pub(crate) const QUICK: &[(Fault, &str)] = &[
    (Fault::RoundsDown, "client/durations/lease-is-rounded-up"),
    (Fault::BusyIsTimeout, "client/certainty/busy"),
    (Fault::LossIsTimeout, "client/certainty/closed-after-the-send"),
    (Fault::AnotherOwnerForRetries, "client/redirects/moved"),
    (Fault::IgnoresTheLeader, "client/redirects/leader-changed"),
    (Fault::AcquiresFirst, "client/release/before-acquires"),
    (Fault::KeepsPartialFrames, "client/connections/nothing-carries-over"),
    (Fault::WrongResponse, "client/handshake/shortest-nonce"),
    (Fault::OneOwnerForAll, "client/owners/distinct"),
    (Fault::SendsCancelled, "client/cancel/unsent"),
];

/// Clients that never perform one essential step.
pub(crate) const IDLE: &[Fault] = &[
    Fault::NeverConnects,
    Fault::NeverSends,
    Fault::NeverReports,
    Fault::AlwaysReturns("timeout"),
    Fault::AlwaysReturns("closed"),
];

/// Mutants that take a minute to detect, each with exactly the `client/slow/` cases that it fails.
pub(crate) const LONG: &[(Fault, &[&str])] = &[
    (Fault::None, &[]),
    (Fault::ClosesQuietConnections, &["client/slow/longest-wait-and-lease", "client/slow/quiet-connections"]),
    (Fault::WaitsForAMinute, &["client/slow/longest-wait-and-lease"]),
];
