package ticketing;

/** Why a lock was lost. */
public enum Loss {
    /** No renewal was confirmed in time, or the thread that held a {@link DistributedLock} has exited. */
    EXPIRED,
    /** The server no longer has the hold, for example because an operator broke it. */
    NOT_HELD,
    /** The ticket reached its {@linkplain LockOptions#maxHold maximum hold}. */
    MAX_HOLD,
    /** The client was closed. The lock still renews until the ticket is released. */
    CLOSED
}
