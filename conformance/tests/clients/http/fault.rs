//! The HTTP client mutants.

/// A bug injected into the model HTTP client. A client has at most one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// The correct client.
    None,
    /// The correct client, with batches.
    Batches,
    /// Reads a proxy's 4xx page as a definite error (`HT-1`).
    TrustsProxyPages,
    /// Does not compare the request id of a grant (`HT-1`).
    AcceptsAnyGrant,
    /// Rejects unknown fields in a grant (`HT-1`).
    StrictFields,
    /// Never moves to the next address (`HT-2`).
    FirstAddressOnly,
    /// Starts every call at the first address (`HT-2`).
    ForgetsTheAddress,
    /// Repeats failed requests without a pause (`HT-2`).
    NoBackoff,
    /// Waits 30 s for every response (`HT-3`).
    LongTimeouts,
    /// Sends at most 64 requests concurrently (`HT-4`).
    SmallPool,
    /// Sends cancels without the secret (`HT-5`).
    AnonymousCancel,
    /// Reads the secret file only once (`HT-5`).
    CachesTheSecret,
    /// Accepts certificates from any CA (`HT-6`).
    TrustsAnyone,
    /// Accepts certificates for any host (`HT-6`).
    IgnoresNames,
    /// Stores tokens as floating-point numbers (`HT-7`).
    FloatTokens,
    /// Measures keys and labels in characters (`HA-1`).
    CountsCharacters,
    /// Sends a limit of 0 (`HA-1`).
    AllowsLimitZero,
    /// Rounds the lease down (`HA-1`).
    RoundsDown,
    /// Uses a new request id after a failure (`HA-2`).
    NewIdOnRetry,
    /// Starts every client's request ids at the same value (`HA-2`).
    PredictableIds,
    /// Sends the limit only in the first copy (`HA-2`).
    ForgetsTheLimit,
    /// Sends the whole wait in every copy (`HA-3`).
    RestartsTheWait,
    /// Gives up on the first failure (`HA-3`).
    GivesUpEarly,
    /// Returns `timeout` for `still_waiting` after the wait (`HA-4`).
    DoesNotCollect,
    /// Drops the position when a response has none (`HA-4`).
    ForgetsThePosition,
    /// Never presents a position (`HA-4`).
    OmitsThePosition,
    /// Presents a position that it has not received (`HA-4`).
    InventsThePosition,
    /// Requires a cancel after a final error (`HA-5`).
    DoubtsFinalErrors,
    /// Keeps the request id after `request_finished` (`HA-5`).
    ReusesFinishedId,
    /// Gives up without a cancel (`HA-6`).
    NeverCancels,
    /// Does not repeat a failed cancel (`HA-6`).
    CancelsOnce,
    /// Reports a definite error although the cancel failed (`HA-6`).
    NeverIndeterminate,
    /// Sends the cancel, but keeps acquiring (`HA-6`).
    ContinuesAfterCancel,
    /// Ignores the cancellation of an acquire or a watch (`HA-7`, `HW-2`).
    IgnoresCancellation,
    /// Stops renewing when the completed acquire is cancelled (`HA-7`).
    CancellationEndsTicket,
    /// Issues a ticket for any grant (`HA-8`).
    IgnoresTheBudget,
    /// Keeps a hold that is short of the budget (`HA-8`).
    LeaksShortGrant,
    /// Returns `timeout` for `busy` (`HA-9`).
    BusyIsTimeout,
    /// Does not wait for cancels when it closes (`HA-10`).
    ClosesEarly,
    /// Counts validity from the arrival of the response (`HR-1`).
    ValidFromArrival,
    /// Leaves `waited` out of the validity (`HR-1`).
    IgnoresWaited,
    /// Gives up half a second of validity (`HR-1`).
    KeepsAMargin,
    /// Extends the validity when a renewal is refused (`HR-1`).
    RefusalExtends,
    /// Extends the validity when a renewal fails (`HR-1`).
    FailureExtends,
    /// Renews at half of the lease (`HR-2`).
    RenewsLate,
    /// Renews after 85% of the lease (`HR-2`).
    RenewsNearTheEnd,
    /// Renews with the server's default lease (`HR-2`).
    RenewsWithoutLease,
    /// Reports loss for any definite error of a renewal (`HR-2`).
    BusyIsLoss,
    /// Retries after `not_held` (`HR-3`).
    IgnoresNotHeld,
    /// Retries after `not_held` once two renewals have succeeded (`HR-3`).
    IgnoresLaterNotHeld,
    /// Checks for expiry only between renewals (`HR-3`).
    NoLossTimer,
    /// Ignores the maximum hold (`HR-4`).
    IgnoresMaxHold,
    /// Keeps renewing after a release (`HR-5`).
    RenewsAfterRelease,
    /// Reports every release as `released` (`HR-5`).
    AlwaysReleased,
    /// Reports `not_held` after a lost response (`HR-5`).
    LostReleaseIsNotHeld,
    /// Reports a state whose version is unchanged (`HW-1`).
    RepeatsStates,
    /// Ends a watch on `busy` (`HW-2`).
    BusyEndsWatch,
    /// Gives every operation the first result of its batch (`HB-1`).
    SharesResults,
    /// Assumes that a failed batch was not executed (`HB-2`).
    LostBatchIsUnsent,
    /// Assumes that a batch with a 404 was not executed (`HB-3`).
    TrustsNotFound,
    /// Falls back to single requests only after a 404 (`HB-3`).
    IgnoresProxyRefusals,
    /// Batches releases with acquires (`HB-4`).
    OneLane,
    /// Sends the next batch only after a response or a timeout (`HB-4`).
    BlockingLane,
    /// Sends the acquires of a key concurrently (`HB-5`).
    IgnoresCallOrder,
    /// Runs a job whose number equals the checkpoint (`HC-1`).
    RepeatsJob,
    /// Starts an at-most-once job that another hold has recorded (`HC-1`).
    IgnoresAdvanceToken,
    /// Does not repeat a failed advance (`HC-2`).
    AdvancesOnce,
    /// Releases without reporting a failure (`HC-4`).
    HidesFailure,
    /// Sends the error's text as the reason (`HC-4`).
    RevealsErrorText,
    /// Returns the error of a report instead of the work's result (`HC-4`).
    ReportChangesResult,
    /// Records an at-most-once job as a success before its work (`HC-4`).
    NeverStarts,
    /// Sends a duration as the due time (`HC-4`).
    RelativeDueTime,
    /// Sends a start to a server without results (`HC-4`).
    AssumesResults,
    /// Sends a failure to a server without results (`HC-4`).
    AlwaysReports,
    /// Runs a job whose due time the server cannot store (`HC-4`).
    DropsDueTime,
}

impl Fault {
    pub(crate) const fn batches(self) -> bool {
        matches!(
            self,
            Self::Batches
                | Self::SharesResults
                | Self::LostBatchIsUnsent
                | Self::TrustsNotFound
                | Self::IgnoresProxyRefusals
                | Self::OneLane
                | Self::BlockingLane
                | Self::IgnoresCallOrder
        )
    }
}

/// Each mutant with cases that it must fail.
pub(crate) const FAULTS: &[(Fault, &[&str])] = &[
    (Fault::TrustsProxyPages, &["http/transport/proxy-pages"]),
    (Fault::AcceptsAnyGrant, &["http/transport/duplicated-reply"]),
    (Fault::StrictFields, &["http/transport/unknown-fields"]),
    (Fault::FirstAddressOnly, &["http/transport/lost-reply", "http/transport/refused-address"]),
    (Fault::ForgetsTheAddress, &["http/transport/keeps-the-address"]),
    (Fault::NoBackoff, &["http/transport/backoff"]),
    (
        Fault::LongTimeouts,
        &["http/transport/frozen-node", "http/renewal/frozen-node", "http/release/frozen-node"],
    ),
    (Fault::SmallPool, &["http/transport/many-polls"]),
    (Fault::AnonymousCancel, &["http/security/bearer-token"]),
    (Fault::CachesTheSecret, &["http/security/rotated-secret"]),
    (Fault::TrustsAnyone, &["http/security/tls"]),
    (Fault::IgnoresNames, &["http/security/tls"]),
    (Fault::FloatTokens, &["http/transport/exact-tokens"]),
    (Fault::CountsCharacters, &["http/arguments/invalid"]),
    (Fault::AllowsLimitZero, &["http/arguments/zero"]),
    (Fault::RoundsDown, &["http/arguments/largest"]),
    (Fault::NewIdOnRetry, &["http/transport/lost-reply", "http/transport/proxy-pages"]),
    (Fault::PredictableIds, &["http/arguments/random-ids"]),
    (Fault::ForgetsTheLimit, &["http/arguments/limits"]),
    (Fault::RestartsTheWait, &["http/acquire/long-poll", "http/acquire/collect-after-the-wait"]),
    (Fault::GivesUpEarly, &["http/acquire/unreachable", "http/acquire/unavailable"]),
    (Fault::DoesNotCollect, &["http/acquire/collect-after-the-wait"]),
    (Fault::ForgetsThePosition, &["http/acquire/position"]),
    (Fault::InventsThePosition, &["http/acquire/long-poll"]),
    (Fault::DoubtsFinalErrors, &["http/acquire/final-errors"]),
    (Fault::ReusesFinishedId, &["http/acquire/request-finished"]),
    (
        Fault::NeverCancels,
        &[
            "http/acquire/unavailable",
            "http/cancel/immediately",
            "http/cancel/while-waiting",
            "http/cancel/during-the-grant",
            "http/cancel/during-the-first-renewal",
        ],
    ),
    (Fault::CancelsOnce, &["http/cancel/while-waiting"]),
    (
        Fault::NeverIndeterminate,
        &[
            "http/acquire/indeterminate",
            "http/acquire/rejected-in-doubt",
            "http/faults/acquire-replies",
            "http/faults/acquire-disconnects",
        ],
    ),
    (Fault::ContinuesAfterCancel, &["http/cancel/between-copies", "http/cancel/during-the-grant"]),
    (Fault::IgnoresCancellation, &["http/cancel/during-the-first-renewal", "http/watch/cancel"]),
    (Fault::CancellationEndsTicket, &["http/cancel/after-the-ticket"]),
    (Fault::IgnoresTheBudget, &["http/acquire/budget-restored", "http/acquire/insufficient-lease"]),
    (Fault::LeaksShortGrant, &["http/acquire/insufficient-lease"]),
    (Fault::BusyIsTimeout, &["http/acquire/results"]),
    (Fault::ClosesEarly, &["http/cancel/close"]),
    (Fault::ValidFromArrival, &["http/renewal/late-grant", "http/renewal/late-renewal"]),
    (Fault::IgnoresWaited, &["http/renewal/whole-grant", "http/renewal/whole-renewal"]),
    (Fault::RefusalExtends, &["http/faults/renewal-replies"]),
    (Fault::FailureExtends, &["http/faults/renewal-disconnects"]),
    (Fault::RenewsLate, &["http/renewal/schedule"]),
    (Fault::RenewsNearTheEnd, &["http/renewal/schedule"]),
    (Fault::RenewsWithoutLease, &["http/renewal/schedule"]),
    (Fault::BusyIsLoss, &["http/renewal/errors"]),
    (Fault::IgnoresNotHeld, &["http/renewal/not-held"]),
    (Fault::IgnoresLaterNotHeld, &["http/faults/renewal-replies"]),
    (Fault::NoLossTimer, &["http/renewal/expiry"]),
    (Fault::IgnoresMaxHold, &["http/renewal/max-hold"]),
    (Fault::RenewsAfterRelease, &["http/release/stops-renewal", "http/faults/release-replies"]),
    (
        Fault::AlwaysReleased,
        &["http/release/results", "http/release/unconfirmed", "http/faults/release-disconnects"],
    ),
    (Fault::LostReleaseIsNotHeld, &["http/release/repeated"]),
    (Fault::RepeatsStates, &["http/watch/changes"]),
    (Fault::BusyEndsWatch, &["http/watch/errors"]),
    (Fault::SharesResults, &["http/batch/own-results"]),
    (Fault::LostBatchIsUnsent, &["http/batch/lost"]),
    (Fault::TrustsNotFound, &["http/batch/fallback-acquire", "http/batch/fallback-release"]),
    (Fault::IgnoresProxyRefusals, &["http/batch/denied", "http/batch/unrouted"]),
    (Fault::OneLane, &["http/batch/lanes"]),
    (Fault::BlockingLane, &["http/batch/lanes"]),
    (Fault::IgnoresCallOrder, &["http/batch/call-order"]),
    (Fault::RepeatsJob, &["http/once/steps"]),
    (Fault::IgnoresAdvanceToken, &["http/once/at-most-once"]),
    (Fault::AdvancesOnce, &["http/once/lost-advance"]),
    (Fault::HidesFailure, &["http/once/failure", "http/once/started"]),
    (Fault::RevealsErrorText, &["http/once/failure"]),
    (Fault::ReportChangesResult, &["http/once/failure", "http/once/started"]),
    (Fault::NeverStarts, &["http/once/started"]),
    (Fault::RelativeDueTime, &["http/once/due-time"]),
    (Fault::AssumesResults, &["http/once/no-results", "http/once/at-most-once"]),
    (Fault::AlwaysReports, &["http/once/no-results"]),
    (Fault::DropsDueTime, &["http/once/no-results"]),
];
