//! The server mutants.

/// A bug injected into the model server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    // The handshake.
    FixedNonce,
    ShortNonce,
    AcceptsAnyResponse,
    AcceptsSpareBits,
    AcceptsTrailingBytes,
    RejectsSilently,
    ExecutesAfterWrongResponse,
    UnboundedHandshakeLine,
    NoHandshakeTimeout,
    ShortHandshakeTimeout,
    HandshakeTimeoutPerByte,
    HandshakeTimeoutSendsError,
    /// Closes a connection that is idle for this many seconds.
    IdleTimeout(u64),
    // Framing.
    LineFeedInHeader,
    FrameTimeoutPerByte,
    NoFrameTimeout,
    FrameTimerOutlivesFrame,
    FramesOf192TooLong,
    FramesOf193Fit,
    TooLongOnlyAtLineFeed,
    StripsCarriageReturn,
    SkipsUnknownOps,
    ExecutesPartialFrameAtEof,
    KeepAliveIsUnknownOp,
    ClosesWithoutError,
    ErrorWithoutClose,
    // Fields.
    ClampsLeases,
    AcceptsOwner0,
    CountsCharacters,
    AcceptsAnyBytes,
    AcceptsSpaceInRelease,
    FoldsCase,
    StopsAtNul,
    KeyBeforeLease,
    BadKeyCloses,
    TokensPerKey,
    // Partial use of a field, selected by a bit mask or a byte offset.
    ComparesTokensBy(u64),
    EchoesOwnersBy(u64),
    DistinguishesWaitersBy(u64),
    ComparesKeysTo(usize),
    ComparesKeysFrom(usize),
    ComparesKeysWithout(usize),
    ComparesResponsesWithout(usize),
    // Locks.
    SameOwnerSameToken,
    RenewsForOwner,
    ReleasesWithoutToken,
    ReleasesOnlyForHolder,
    ReleasesTwice,
    Wait0Queues,
    GrantsAfterTimeout,
    TimesOutEarly,
    AnswersInOrderOnly,
    // Leases.
    ExpiresLate,
    ExpiresLateWithoutWaiters,
    ExpiresEarly,
    LeaseFromRequest,
    KeepsStaleDeadlines,
    HoldsEndWithConnection,
    /// Caps leases at this many seconds.
    LeasesUpTo(u64),
    WaitsUpTo(u64),
    // Queues.
    ServesLastFirst,
    LetsOthersOvertake,
    KeepsClosedWaiters,
    // Races and long runs.
    /// A key seems free to other connections for 1 ms after its grant.
    GrantsSimultaneously,
    /// Another connection can take a key for 1 ms between a release and the grant to its waiter.
    HandsOverLate,
    /// Every 1024th token repeats the one before.
    RepeatsTokens,
    /// Every 100th grant is answered with `B`.
    HoldsAfterBusy,
    // Closing and back-pressure.
    ClosesWithUnreadInput,
    WaitsForPeerEof,
    DisconnectsSlowReaders,
    NoWriteTimeout,
    KeepsUndeliveredGrants,
    // Limits.
    NoGateBeforeLimit,
    NoHysteresis,
    GateStaysClosed,
    CountsExpiredKeys,
    OneWaiterTooMany,
    NoLimitPerConnection,
    OneConnectionTooMany,
    UnauthenticatedUnlimited,
    // Redirects.
    PushesLeader,
    // Clusters.
    NeverAnnouncesLeader,
    AnnouncesOnlyFirstLeader,
    AnnouncesItself,
    FollowersServe,
    FollowersForward,
    RedirectsEachRequest,
    ForgetsHolds,
    ResetsTokens,
    /// The next leader or run continues from the highest token that is still held.
    ReissuesReleasedTokens,
    /// The next leader or run has the most recently released hold again.
    ForgetsRelease,
    /// The next leader or run ends each lease within 3 s.
    ShortensLeases,
    /// A deposed leader serves for a moment when it resumes.
    ServesAfterPause,
    GrantsOnShutdown,
    ServesWithoutMajority,
    SilentWithoutLeader,
    /// Serves only the first connection, and treats all others as specified.
    ServesOnlyTheFirst(Unserved),
    /// Closes every sixth connection without a challenge.
    DropsSomeConnections,
}

/// The treatment of a connection that is not served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unserved {
    Close,
    Silence,
    /// Even a correct response gets an `E` with this reason.
    Rejection(&'static str),
    /// Each request gets an `E` with this reason.
    Error(&'static str),
    /// The handshake succeeds, but requests are never answered.
    NoReplies,
}
