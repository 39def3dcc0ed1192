//! The client mutants.

/// A bug injected into the model client. A client has at most one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// The correct client.
    None,
    /// Wait and lease are rounded down to whole seconds (`CD-1`).
    RoundsDown,
    /// Clamps out-of-range durations (`CD-1`).
    Clamps,
    /// `min_work_budget` is rounded up, too (`CD-2`).
    RoundsTheBudget,
    /// Ignores the remaining lease when a grant arrives (`CD-3`).
    IgnoresTheBudget,
    /// Validity is counted from the grant (`CD-3`).
    LeaseFromTheGrant,
    /// Validity is counted from the call (`CD-3`).
    LeaseFromTheCall,
    /// Gives up half a second of validity (`CD-3`).
    KeepsAMargin,
    /// Makes no allowance for clock drift (`CD-3`).
    TrustsClocks,
    /// Keys with CR are sent (`CK-1`).
    SendsCr,
    /// Sends the original wait instead of the remaining wait (`CA-2`).
    SendsOriginalWait,
    /// Rounds the remaining wait down (`CA-2`).
    RoundsRemainingWaitDown,
    /// Returns `timeout` for a sent request at its deadline (`CA-4`).
    OverdueIsTimeout,
    /// A connection with an overdue request stays open (`CA-4`).
    KeepsOverdueConnections,
    /// An overdue request closes all connections (`CA-4`).
    ClosesEveryConnection,
    /// Closes an overdue request's connection without draining it (`CA-5`).
    ClosesWithoutReading,
    /// Drains a half-closed connection without a time limit (`CA-5`).
    DrainsForever,
    /// `response_grace` is ignored (`CA-12`).
    NoGrace,
    /// Applies `response_grace` to unsent acquires (`CA-12`).
    GraceForUnsent,
    /// Returns a ticket for a grant that arrives after the deadline (`CA-7`).
    LateGrantIsATicket,
    /// Does not release a grant that it discards (`CR-3`).
    KeepsLateGrants,
    /// Reports `B` as `timeout` (`CA-8`).
    BusyIsTimeout,
    /// Returns `timeout` for acquires in flight on a lost connection (`CA-9`).
    LossIsTimeout,
    /// Resends acquires that were in flight on a lost connection (`CA-3`).
    SendsAgainAfterALoss,
    /// Returns `indeterminate` for redirected acquires (`CA-10`).
    RedirectIsALoss,
    /// A retry has a new owner (`CA-3`).
    AnotherOwnerForRetries,
    /// Retries do not pause (`CC-2`).
    RetriesWithoutPause,
    /// A redirect to an address that is not configured is followed (`CC-2`).
    FollowsUnconfiguredLeader,
    /// Uses round-robin even if the leader is known (`CC-2`).
    IgnoresTheLeader,
    /// Lets an acquire spend its whole wait on a pending connection to the leader (`CC-2`).
    WaitsForTheLeader,
    /// Never resends a release (`CR-2`).
    ReleasesOnce,
    /// Resends a release only if its connection is lost (`CR-2`).
    NoHedgedRelease,
    /// Sends releases round-robin instead of on the connection that delivered the grant (`CR-2`).
    ReleasesAnywhere,
    /// Restarts the 5 s release timeout on each resend (`CR-1`).
    RestartsReleaseTimeout,
    /// Reports an unanswered release as `released` (`CR-2`).
    SilenceIsReleased,
    /// Does not release dropped tickets (`CR-3`).
    KeepsDroppedTickets,
    /// Sends acquires before releases (`CR-4`).
    AcquiresFirst,
    /// Opens only one connection to a single address (`CC-1`).
    OneConnection,
    /// Reconnects after a fixed 10 ms (`CC-3`).
    NoReconnectBackoff,
    /// Resets the backoff as soon as a challenge arrives (`CC-3`).
    ForgivesShortSessions,
    /// Does not use the maximum backoff after `auth_failed` (`CC-3`).
    RetriesAuthFailureQuickly,
    /// Has no handshake timeout (`CC-4`).
    WaitsForSilentServers,
    /// Starts a connection with the partial frame at which the server closed the previous one (`CC-9`).
    KeepsPartialFrames,
    /// The response does not depend on the nonce (`AU-2`).
    WrongResponse,
    /// Responds to invalid challenges (`AU-7`).
    AnswersAnyChallenge,
    /// Treats an LF in the fixed header as the end of the frame (`FR-2`).
    LooksForLfInHeaders,
    /// Resynchronizes at the next LF after a malformed frame (`FR-10`).
    ResynchronizesAfterBadFrames,
    /// Attributes any `E` to the oldest request (`FR-10`).
    GuessesErrorTarget,
    /// Uses one owner for all acquires and matches replies by key (`CO-1`).
    OneOwnerForAll,
    /// The first owner is 0 (`CO-1`).
    OwnersFromZero,
    /// Sends an acquire that was cancelled before it was sent (`CA-11`).
    SendsCancelled,
    /// Forgets cancelled acquires and ignores grants that match no request (`CA-11`, `CA-13`).
    ForgetsCancelledAcquires,
    /// Accepts acquires after close (`CC-6`).
    AcquiresAfterClose,
    /// Rejects releases after close (`CC-6`).
    RejectsReleasesAfterClose,
    /// Stays connected for 5 s after close, even with nothing left to send (`CC-6`).
    LingersAfterClose,
    /// Wraps from the maximum owner to 1 (`CO-1`).
    OwnersWrap,
    /// Compares only these bits of a reply's owner (`CA-13`).
    CorrelatesOwnersBy(u64),
    /// Compares only this many leading bytes of a reply's key (`CA-13`).
    ComparesKeysTo(usize),
    /// Compares a reply's key only from this offset on (`CA-13`).
    ComparesKeysFrom(usize),
    /// Compares only the length of a reply's key (`CA-13`).
    ComparesLengthsOfKeys,
    /// Compares only these bits of the token in a release reply (`CR-2`).
    CorrelatesTokensBy(u64),
    /// Ignores the key in a release reply (`CR-2`).
    IgnoresKeysOfReleases,
    /// Does not limit background releases (`CR-3`).
    NoBoundForReleases,
    /// Limits background releases to 256 instead of 512 (`CR-3`).
    FewerReleaseSlots,
    /// Uses a 10 s connect timeout per address (`CC-4`).
    LongConnectTimeout,
    /// Accepts certificates from any CA (`TR-2`).
    TrustsAnyone,
    /// Accepts certificates for any name (`TR-2`).
    IgnoresNames,
    /// Accepts expired certificates (`TR-2`).
    IgnoresExpiry,
    /// Falls back to plaintext if the TLS handshake fails (`TR-2`).
    FallsBackToPlainText,
    /// Ignores an EOF without `close_notify` (`TR-12`).
    WaitsForCloseNotify,
    /// Closes a connection 30 s after its handshake (`TR-5`).
    ClosesQuietConnections,
    /// Caps waits at 60 s (`CA-1`).
    WaitsForAMinute,
    /// The shim never responds to `require`.
    IgnoresRequire,
    /// The shim responds `supported` to every `require`.
    ClaimsEveryFeature,
    /// Never connects.
    NeverConnects,
    /// Never sends a request.
    NeverSends,
    /// Never reports the result of a call.
    NeverReports,
    /// Completes every acquire immediately with this result.
    AlwaysReturns(&'static str),
}

impl Fault {
    pub(crate) const fn never_hedges_releases(self) -> bool {
        matches!(self, Self::ReleasesOnce | Self::NoHedgedRelease)
    }
}
