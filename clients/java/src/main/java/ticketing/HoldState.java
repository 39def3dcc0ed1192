package ticketing;

/**
 * The part of a {@link Ticket} that both callers and the {@link Loop} change. They replace it atomically.
 *
 * @param graceMs 0 for a plain ticket, and once the work has ended
 * @param isWorking true until the work of a scoped call has ended
 * @param loss why the ticket has ended, or null after a release
 * @param signal why the work was told to stop, or null; the grace sets it while the ticket is still valid
 */
record HoldState(Phase phase, long validUntil, long graceMs, boolean isWorking, Loss loss, Loss signal) {
    /** The phases follow each other in this order. */
    enum Phase {
        VALID,
        /**
         * A close has ended the ticket. The hold renews until the release, because only that shows that the
         * work has stopped. The next holder could otherwise start under it (SC-4).
         */
        CLOSED,
        ENDED
    }

    static HoldState granted(long validUntil, long graceMs) {
        return new HoldState(Phase.VALID, validUntil, graceMs, true, null, null);
    }

    /** Returns whether the ticket has ended, which its hold may outlast. */
    boolean hasEnded() {
        return phase != Phase.VALID;
    }

    boolean isRenewing() {
        return phase != Phase.ENDED;
    }

    HoldState renewed(long until) {
        return new HoldState(phase, Math.max(validUntil, until), graceMs, isWorking, loss, signal);
    }

    HoldState withoutWork() {
        return new HoldState(phase, validUntil, 0, false, loss, signal);
    }

    HoldState inGrace() {
        return new HoldState(phase, validUntil, graceMs, isWorking, loss, Loss.EXPIRED);
    }

    HoldState closed() {
        return hasEnded() ? this : enter(Phase.CLOSED, Loss.CLOSED);
    }

    /** Ends the hold. The reason is null for a release. */
    HoldState ended(Loss reason) {
        return isRenewing() ? enter(Phase.ENDED, hasEnded() ? loss : reason) : this;
    }

    /** The first signal stays, so that a loss cuts no rollback short. */
    private HoldState enter(Phase next, Loss reason) {
        return new HoldState(next, validUntil, graceMs, isWorking, reason, signal == null ? reason : signal);
    }
}
