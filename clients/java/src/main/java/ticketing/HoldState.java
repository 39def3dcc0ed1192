package ticketing;

/**
 * The part of a {@link Ticket} that both callers and the {@link Loop} change. They replace it atomically.
 *
 * @param graceMs 0 for a plain ticket, and once the work has ended
 * @param loss why the ticket has ended, or null after a release
 * @param signal why the work was told to stop, or null; the grace sets it while the ticket is still valid
 */
record HoldState(long validUntil, long graceMs, boolean hasEnded, Loss loss, Loss signal) {
    HoldState renewed(long until) {
        return new HoldState(Math.max(validUntil, until), graceMs, hasEnded, loss, signal);
    }

    HoldState withoutGrace() {
        return graceMs == 0 ? this : new HoldState(validUntil, 0, hasEnded, loss, signal);
    }

    HoldState inGrace() {
        return new HoldState(validUntil, graceMs, hasEnded, loss, Loss.EXPIRED);
    }

    /** The reason is null for a release. The first signal stays, so that a loss cuts no rollback short. */
    HoldState ended(Loss reason) {
        return hasEnded ? this
                : new HoldState(validUntil, graceMs, true, reason, signal == null ? reason : signal);
    }
}
