//! The cases that each server mutant must fail.

use crate::fault::Fault;

/// Each mutant with exactly the cases that it fails, in report order.
pub(crate) const EXPECTED: &[(Fault, &[&str])] = &[
    (Fault::FixedNonce, &["handshake/fresh-nonces", "handshake/replayed-response"]),
    (Fault::ShortNonce, &["handshake/challenge"]),
    (
        Fault::AcceptsAnyResponse,
        &[
            "handshake/wrong-response",
            "handshake/no-second-try",
            "handshake/replayed-response",
            "handshake/spare-bits",
            "handshake/each-character-of-the-response",
        ],
    ),
    (Fault::AcceptsSpareBits, &["handshake/spare-bits", "handshake/each-character-of-the-response"]),
    (Fault::AcceptsTrailingBytes, &["handshake/malformed-response"]),
    (
        Fault::RejectsSilently,
        &[
            "handshake/wrong-response",
            "handshake/no-second-try",
            "handshake/replayed-response",
            "handshake/spare-bits",
            "handshake/malformed-response",
            "handshake/response-of-192-bytes",
            "handshake/response-of-193-bytes",
            "handshake/frame-before-response",
            "handshake/each-character-of-the-response",
            "vectors/responses",
        ],
    ),
    (Fault::ExecutesAfterWrongResponse, &["handshake/wrong-response", "handshake/no-second-try"]),
    (Fault::UnboundedHandshakeLine, &["handshake/response-of-193-bytes", "vectors/responses"]),
    (Fault::NoHandshakeTimeout, &["handshake/silence", "handshake/trickle"]),
    (Fault::ShortHandshakeTimeout, &["handshake/silence", "handshake/trickle", "handshake/slow-response"]),
    (Fault::HandshakeTimeoutPerByte, &["handshake/trickle"]),
    (Fault::HandshakeTimeoutSendsError, &["handshake/silence", "handshake/trickle"]),
    (Fault::LineFeedInHeader, &["framing/header-with-lf", "framing/byte-by-byte"]),
    (Fault::FrameTimeoutPerByte, &["framing/trickling-frame"]),
    (Fault::NoFrameTimeout, &["framing/trickling-frame", "framing/stalled-frame"]),
    (
        Fault::FramesOf192TooLong,
        &["framing/192-bytes", "framing/nothing-before-the-lf", "framing/stalled-frame", "fields/bad-keys"],
    ),
    (Fault::FramesOf193Fit, &["framing/193-bytes", "framing/193-bytes-with-lf", "vectors/requests"]),
    (Fault::TooLongOnlyAtLineFeed, &["framing/193-bytes", "vectors/requests"]),
    (Fault::StripsCarriageReturn, &["framing/carriage-return", "fields/legal-keys"]),
    (
        Fault::SkipsUnknownOps,
        &[
            "framing/unknown-op",
            "framing/unknown-op-at-once",
            "framing/waiters-leave-unanswered",
            "closing/unread-input",
            "closing/end-comes-by-itself",
            "vectors/requests",
        ],
    ),
    (Fault::ExecutesPartialFrameAtEof, &["framing/end-inside-a-frame"]),
    (
        Fault::KeepAliveIsUnknownOp,
        &[
            "framing/byte-by-byte",
            "framing/many-in-one-segment",
            "framing/keep-alives",
            "framing/finished-frame-has-no-timer",
        ],
    ),
    (
        Fault::ClosesWithoutError,
        &[
            "framing/193-bytes",
            "framing/193-bytes-with-lf",
            "framing/trickling-frame",
            "framing/stalled-frame",
            "framing/unknown-op",
            "framing/unknown-op-at-once",
            "framing/end-inside-a-frame",
            "framing/waiters-leave-unanswered",
            "fields/owner-0",
            "fields/first-fault-counts",
            "closing/unread-input",
            "closing/end-comes-by-itself",
            "vectors/requests",
        ],
    ),
    (
        Fault::ErrorWithoutClose,
        &[
            "framing/193-bytes",
            "framing/193-bytes-with-lf",
            "framing/trickling-frame",
            "framing/stalled-frame",
            "framing/unknown-op",
            "framing/unknown-op-at-once",
            "framing/waiters-leave-unanswered",
            "fields/owner-0",
            "fields/first-fault-counts",
            "closing/unread-input",
            "closing/end-comes-by-itself",
            "vectors/requests",
        ],
    ),
    (Fault::ClampsLeases, &["fields/bad-leases", "fields/first-fault-counts", "vectors/requests"]),
    (Fault::AcceptsOwner0, &["fields/owner-0", "fields/first-fault-counts", "vectors/requests"]),
    (Fault::CountsCharacters, &["fields/key-of-128-bytes"]),
    (Fault::AcceptsAnyBytes, &["fields/not-utf-8"]),
    (Fault::AcceptsSpaceInRelease, &["fields/bad-keys"]),
    (Fault::FoldsCase, &["fields/keys-are-bytes"]),
    (Fault::StopsAtNul, &["fields/legal-keys", "fields/keys-are-bytes"]),
    (Fault::KeyBeforeLease, &["fields/first-fault-counts", "vectors/requests"]),
    (
        Fault::BadKeyCloses,
        &[
            "framing/192-bytes",
            "framing/nothing-before-the-lf",
            "fields/bad-keys",
            "fields/not-utf-8",
            "fields/key-of-128-bytes",
        ],
    ),
    (
        Fault::TokensPerKey,
        &[
            "framing/carriage-return",
            "fields/tokens-rise",
            "locks/wrong-releases",
            "locks/two-owners-two-answers",
        ],
    ),
    (Fault::SameOwnerSameToken, &["fields/same-owner-again", "leases/no-renewal", "leases/release-too-late"]),
    (Fault::RenewsForOwner, &["leases/no-renewal", "leases/release-too-late"]),
    (
        Fault::ReleasesWithoutToken,
        &[
            "framing/carriage-return",
            "fields/each-bit-of-a-token",
            "locks/wrong-releases",
            "locks/release-twice-in-one-write",
            "leases/release-too-late",
        ],
    ),
    (
        Fault::ReleasesOnlyForHolder,
        &[
            "locks/release-elsewhere",
            "leases/outlive-their-connection",
            "closing/replies-before-the-end",
            "limits/waiters",
        ],
    ),
    (
        Fault::ReleasesTwice,
        &["fields/each-byte-of-a-key", "locks/release", "locks/wrong-releases", "leases/release-too-late"],
    ),
    (
        Fault::Wait0Queues,
        &[
            "locks/held-key-wait-0",
            "locks/in-order",
            "leases/no-renewal",
            "limits/waiters",
            "limits/waiters-of-one-key",
        ],
    ),
    (Fault::GrantsAfterTimeout, &["locks/nothing-after-t", "queue/timed-out-waiter-leaves"]),
    (
        Fault::TimesOutEarly,
        &["locks/wait-runs-out", "leases/end-together-with-a-wait", "queue/each-wait-by-itself"],
    ),
    (
        Fault::AnswersInOrderOnly,
        &[
            "framing/waiters-leave-unanswered",
            "framing/half-a-frame-while-a-reply-goes-out",
            "fields/waits",
            "fields/same-owner-again",
            "fields/each-byte-of-an-owner",
            "locks/grant-on-release",
            "locks/release-twice-in-one-write",
            "locks/waiting-blocks-nobody",
            "leases/run-from-the-grant",
            "leases/not-ended-by-a-close",
            "queue/first-come-first-served",
            "queue/one-connection-in-order",
            "queue/no-overtaking",
            "queue/no-overtaking-at-expiry",
            "queue/half-closed-waiter-leaves",
            "queue/closed-waiter-leaves",
            "queue/reset-waiter-leaves",
            "queue/middle-leaves",
            "queue/timed-out-waiter-leaves",
            "queue/each-wait-by-itself",
            "queue/long-queue",
            "closing/shut-down",
            "back-pressure/no-reader",
            "back-pressure/undelivered-grant-is-released",
            "limits/keys",
            "limits/waiters",
            "limits/waiters-of-one-key",
            "limits/in-flight-on-one-connection",
        ],
    ),
    (
        Fault::ExpiresLate,
        &[
            "leases/end-for-waiters",
            "leases/end-when-touched",
            "leases/run-from-the-grant",
            "leases/no-renewal",
            "leases/release-too-late",
            "leases/not-ended-by-a-close",
            "leases/end-together-with-a-wait",
            "limits/expired-keys-do-not-count",
        ],
    ),
    (
        Fault::ExpiresLateWithoutWaiters,
        &["leases/end-when-touched", "leases/release-too-late", "limits/expired-keys-do-not-count"],
    ),
    (
        Fault::ExpiresEarly,
        &[
            "leases/end-for-waiters",
            "leases/end-when-touched",
            "leases/run-from-the-grant",
            "leases/no-renewal",
            "leases/not-ended-by-a-close",
        ],
    ),
    (Fault::LeaseFromRequest, &["leases/run-from-the-grant"]),
    (Fault::KeepsStaleDeadlines, &["leases/earlier-deadline-is-forgotten"]),
    (
        Fault::HoldsEndWithConnection,
        &["leases/outlive-their-connection", "leases/not-ended-by-a-close", "closing/replies-before-the-end"],
    ),
    (
        Fault::ServesLastFirst,
        &[
            "fields/waits",
            "fields/each-byte-of-an-owner",
            "leases/run-from-the-grant",
            "queue/first-come-first-served",
            "queue/one-connection-in-order",
            "queue/middle-leaves",
            "queue/long-queue",
            "limits/waiters",
            "limits/waiters-of-one-key",
            "limits/in-flight-on-one-connection",
        ],
    ),
    (Fault::LetsOthersOvertake, &["locks/release-twice-in-one-write", "queue/no-overtaking"]),
    (
        Fault::KeepsClosedWaiters,
        &[
            "framing/waiters-leave-unanswered",
            "queue/half-closed-waiter-leaves",
            "queue/closed-waiter-leaves",
            "queue/reset-waiter-leaves",
            "queue/middle-leaves",
            "back-pressure/no-reader",
            "limits/waiters-of-one-key",
        ],
    ),
    (Fault::ClosesWithUnreadInput, &["closing/unread-input"]),
    (
        Fault::WaitsForPeerEof,
        &[
            "handshake/wrong-response",
            "handshake/no-second-try",
            "handshake/replayed-response",
            "handshake/spare-bits",
            "handshake/malformed-response",
            "handshake/response-of-192-bytes",
            "handshake/response-of-193-bytes",
            "handshake/frame-before-response",
            "handshake/silence",
            "handshake/trickle",
            "framing/193-bytes",
            "framing/193-bytes-with-lf",
            "framing/trickling-frame",
            "framing/stalled-frame",
            "framing/unknown-op",
            "framing/unknown-op-at-once",
            "framing/waiters-leave-unanswered",
            "fields/owner-0",
            "fields/first-fault-counts",
            "handshake/each-character-of-the-response",
            "closing/unread-input",
            "closing/end-comes-by-itself",
            "vectors/requests",
            "vectors/responses",
        ],
    ),
    (
        Fault::DisconnectsSlowReaders,
        &[
            "closing/unread-input",
            "back-pressure/slow-reader",
            "back-pressure/no-reader",
            "back-pressure/undelivered-grant-is-released",
        ],
    ),
    (Fault::NoWriteTimeout, &["back-pressure/no-reader", "back-pressure/undelivered-grant-is-released"]),
    (Fault::KeepsUndeliveredGrants, &["back-pressure/undelivered-grant-is-released"]),
    (Fault::NoGateBeforeLimit, &["limits/keys", "limits/waiters"]),
    (Fault::NoHysteresis, &["limits/keys", "limits/waiters"]),
    (Fault::GateStaysClosed, &["limits/keys", "limits/waiters"]),
    (Fault::CountsExpiredKeys, &["limits/expired-keys-do-not-count"]),
    (Fault::OneWaiterTooMany, &["limits/waiters-of-one-key"]),
    (Fault::NoLimitPerConnection, &["limits/in-flight-on-one-connection"]),
    (Fault::OneConnectionTooMany, &["limits/connections"]),
    (Fault::UnauthenticatedUnlimited, &["limits/unauthenticated"]),
    (Fault::PushesLeader, &["redirects/single-server-sends-none"]),
];

const TOKEN: &str = "fields/each-bit-of-a-token";
const OWNER: &str = "fields/each-byte-of-an-owner";
const KEY: &str = "fields/each-byte-of-a-key";
const RESPONSE: &str = "handshake/each-character-of-the-response";

/// Mutants that must fail the given case and may also fail others. They ignore part of a field, or have a
/// timer that can also fire in other cases on a busy machine.
pub(crate) const PARTIAL: &[(Fault, &str)] = &[
    (Fault::IdleTimeout(10), "handshake/quiet-afterwards"),
    (Fault::FrameTimerOutlivesFrame, "framing/finished-frame-has-no-timer"),
    (Fault::ComparesTokensBy(0xffff_ffff), TOKEN),
    (Fault::ComparesTokensBy(!0xffff_ffff), TOKEN),
    (Fault::ComparesTokensBy(!0 >> 1), TOKEN),
    (Fault::ComparesTokensBy(!(1 << 32)), TOKEN),
    (Fault::ComparesTokensBy(!1), TOKEN),
    (Fault::EchoesOwnersBy(0xffff_ffff), OWNER),
    (Fault::EchoesOwnersBy(!(0xff << 56)), OWNER),
    (Fault::EchoesOwnersBy(!(0xff << 24)), OWNER),
    (Fault::EchoesOwnersBy(!0xff), OWNER),
    (Fault::DistinguishesWaitersBy(0xffff_ffff), OWNER),
    (Fault::DistinguishesWaitersBy(!(0xff << 56)), OWNER),
    (Fault::DistinguishesWaitersBy(!(0xff << 24)), OWNER),
    (Fault::DistinguishesWaitersBy(!0xff), OWNER),
    (Fault::ComparesKeysTo(127), KEY),
    (Fault::ComparesKeysTo(64), KEY),
    (Fault::ComparesKeysFrom(1), KEY),
    (Fault::ComparesKeysWithout(63), KEY),
    (Fault::ComparesKeysWithout(19), KEY),
    (Fault::ComparesResponsesWithout(0), RESPONSE),
    (Fault::ComparesResponsesWithout(21), RESPONSE),
    (Fault::ComparesResponsesWithout(41), RESPONSE),
];

/// Mutants that one case detects without waiting for a timeout, for the default test run.
pub(crate) const QUICK: &[(Fault, &str)] = &[
    (Fault::FixedNonce, "handshake/fresh-nonces"),
    (Fault::AcceptsAnyResponse, "handshake/wrong-response"),
    (Fault::ClosesWithoutError, "framing/unknown-op-at-once"),
    (Fault::StripsCarriageReturn, "framing/carriage-return"),
    (Fault::ClampsLeases, "fields/bad-leases"),
    (Fault::AcceptsAnyBytes, "fields/not-utf-8"),
    (Fault::TokensPerKey, "fields/tokens-rise"),
    (Fault::ComparesTokensBy(0xffff_ffff), TOKEN),
    (Fault::ComparesKeysTo(127), KEY),
    (Fault::ReleasesWithoutToken, "locks/wrong-releases"),
    (Fault::GrantsAfterTimeout, "locks/nothing-after-t"),
    (Fault::HoldsEndWithConnection, "leases/outlive-their-connection"),
    (Fault::ServesLastFirst, "queue/one-connection-in-order"),
    (Fault::NoGateBeforeLimit, "limits/keys"),
    (Fault::KeyBeforeLease, "vectors/requests"),
    (Fault::PushesLeader, "redirects/single-server-sends-none"),
];

const QUIET: &str = "slow/quiet-connections";
const LONGEST: &str = "slow/longest-wait-and-lease";
const LEASE: &str = "slow/lease-of-a-minute";
const WAIT: &str = "slow/wait-of-a-minute";

/// Mutants that take a minute to detect, each with exactly the `slow/` cases that it fails.
pub(crate) const LONG: &[(Option<Fault>, &[&str])] = &[
    (None, &[]),
    (Some(Fault::IdleTimeout(30)), &[QUIET, LONGEST, LEASE, WAIT]),
    (Some(Fault::IdleTimeout(63)), &[QUIET, LONGEST]),
    (Some(Fault::LeasesUpTo(50)), &[LONGEST, LEASE, WAIT]),
    (Some(Fault::LeasesUpTo(64)), &[LONGEST]),
    (Some(Fault::WaitsUpTo(50)), &[LONGEST, LEASE, WAIT]),
    (Some(Fault::WaitsUpTo(62)), &[LONGEST]),
];

const REDIRECT: &str = "cluster/redirect";
const FOR_ALL: &str = "cluster/redirect-speaks-for-all";
const NAMED: &str = "cluster/leader-is-named";
const FAIL_OVER: &str = "cluster/fail-over";
const NO_LEADER: &str = "cluster/no-leader";

/// Cluster mutants, each with exactly the `cluster/` cases that it fails.
pub(crate) const CLUSTERS: &[(Option<Fault>, &[&str])] = &[
    (None, &[]),
    (Some(Fault::NeverAnnouncesLeader), &[NAMED, FAIL_OVER, NO_LEADER]),
    (Some(Fault::AnnouncesOnlyFirstLeader), &[FAIL_OVER, NO_LEADER]),
    (Some(Fault::AnnouncesItself), &[REDIRECT, NAMED, FAIL_OVER, NO_LEADER]),
    (Some(Fault::FollowersServe), &[REDIRECT, FOR_ALL, FAIL_OVER, NO_LEADER]),
    (Some(Fault::FollowersForward), &[REDIRECT, FOR_ALL]),
    (Some(Fault::RedirectsEachRequest), &[FOR_ALL]),
    (Some(Fault::ForgetsHolds), &[FAIL_OVER]),
    (Some(Fault::ResetsTokens), &[FAIL_OVER]),
    (Some(Fault::ReissuesReleasedTokens), &[FAIL_OVER]),
    (Some(Fault::ForgetsRelease), &[FAIL_OVER]),
    (Some(Fault::ShortensLeases), &[FAIL_OVER]),
    (Some(Fault::GrantsOnShutdown), &[FAIL_OVER]),
    (Some(Fault::ServesWithoutMajority), &[NO_LEADER]),
    (Some(Fault::SilentWithoutLeader), &[NO_LEADER]),
];

/// Mutants that only a workload detects, each with a case that does.
pub(crate) const RACES: &[(Fault, &str)] = &[
    (Fault::RepeatsTokens, "workload/tokens"),
    (Fault::GrantsSimultaneously, "workload/bursts"),
    (Fault::HoldsAfterBusy, "workload/bursts"),
    (Fault::HandsOverLate, "workload/hand-overs"),
    (Fault::GrantsSimultaneously, "workload/mixed"),
];

/// A mutant, its number of nodes, and the `faults/` case that detects it. The correct model passes the same cases.
pub(crate) const HOOKS: &[(Fault, usize, &str)] = &[
    (Fault::ForgetsHolds, 1, "faults/restart"),
    (Fault::ReissuesReleasedTokens, 1, "faults/restart"),
    (Fault::ShortensLeases, 1, "faults/restart"),
    (Fault::ForgetsHolds, 3, "faults/restart"),
    (Fault::ResetsTokens, 3, "faults/rolling-restart"),
    (Fault::ServesAfterPause, 3, "faults/pause"),
    (Fault::ServesWithoutMajority, 3, "faults/paused-followers"),
];
