package ticketing;

/**
 * Reports signalled work that outlives its ticket, and interrupts it again, because any library that it
 * calls can swallow an interruption.
 */
final class Overrun {
    private static final long ROLLBACK_TIMEOUT_MS = 10_000;
    private static final long INTERVAL_MS = 1000;

    private final Session session;
    private final Scope scope;
    private final Ticket ticket;
    /** An interruption can block, and later ones must not each take a thread meanwhile. */
    private volatile boolean isInterrupting;
    /** Only the loop uses it, like the fields below. */
    private long warnAt;
    private long interruptAt = Call.NEVER;
    private Loop.Timer timer;

    Overrun(Session session, Scope scope, Ticket ticket) {
        this.session = session;
        this.scope = scope;
        this.ticket = ticket;
        // A long grace must not delay the warning beyond the interruptions that it announces.
        long delay = Math.min(Math.max(ticket.graceMs(), INTERVAL_MS), ROLLBACK_TIMEOUT_MS);
        warnAt = session.loop.now() + delay;
    }

    void start() {
        try {
            session.loop.execute(this::check);
        } catch (TicketingException.Unavailable e) {
            session.transport.log("cannot check that the work on " + ticket.key() + " stops: " + e);
        }
    }

    void stop() {
        session.loop.resume(() -> session.loop.cancel(timer));
    }

    private void check() {
        long now = session.loop.now();
        Loop.Timer previous = timer;
        timer = session.loop.schedule(now + INTERVAL_MS, this::check);
        session.loop.cancel(previous);
        if (!ticket.isOutlived()) {
            return;
        }
        interruptAt = Math.min(interruptAt, now + ROLLBACK_TIMEOUT_MS);
        if (now >= warnAt) {
            warnAt = Call.NEVER;
            session.transport.logOrPrint(warning());
        }
        if (now >= interruptAt && !isInterrupting) {
            isInterrupting = true;
            session.loop.offload(Helpers.Kind.INTERRUPT, this::interrupt);
        }
    }

    /** A closed client may still hold the lock, and its ticket logs a loss. */
    private String warning() {
        if (ticket.loss().orElseThrow() == Loss.CLOSED) {
            return "the client has closed, but the interrupted work on "
                    + TicketingException.quoted(ticket.key())
                    + " is still running; in 10 s, the client starts to interrupt it every second";
        }
        return "lock " + ticket.key() + " is lost, but its interrupted work is still running; from 10 s "
                + "after the loss, it is interrupted every second";
    }

    private void interrupt() {
        scope.interruptAgain();
        isInterrupting = false;
    }
}
