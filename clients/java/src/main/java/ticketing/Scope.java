package ticketing;

import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** One scoped call, from its acquire to its release. It interrupts the work when the hold ends. */
final class Scope implements AutoCloseable {
    private static final ThreadLocal<Scope> INNERMOST = new ThreadLocal<>();

    private final Session session;
    private final CountDownLatch ended = new CountDownLatch(1);
    /** The scoped call whose work made this one. */
    private Scope outer;
    /** Null unless the work is running. It changes under this object's monitor, like the fields below. */
    private volatile Thread worker;
    private volatile boolean isSignalled;
    /** The caller's own interruption was pending when the signal came. */
    private boolean wasInterrupted;

    Scope(Session session) {
        this.session = session;
        session.scopes.add(this);
    }

    /** Runs the work on this thread, and then releases the lock. */
    <T, E extends Exception> T run(Ticket ticket, Client.Work<T, E> work) throws E, InterruptedException {
        T value;
        try {
            outer = INNERMOST.get();
            INNERMOST.set(this);
            worker = Thread.currentThread();
            // Interrupting a thread blocks while it closes the channel that the thread is using.
            ticket.onLoss(() -> {
                if (!session.loop.spawn(this::signal)) {
                    signal();
                }
            });
            value = ticket.loss().isEmpty() ? work.run(ticket) : null;
        } catch (Throwable e) {
            finish(ticket, e);
            throw e;
        }
        finish(ticket, null);
        return value;
    }

    /** Waits until the lock has been released, unless the work itself is the caller. */
    void awaitEnd(long deadline) {
        boolean isInterrupted = false;
        while (worker != Thread.currentThread() && ended.getCount() > 0 && session.loop.now() < deadline) {
            try {
                ended.await(Math.min(deadline - session.loop.now(), 1000), TimeUnit.MILLISECONDS);
            } catch (InterruptedException e) {
                isInterrupted = true;
            }
        }
        if (isInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    @Override
    public void close() {
        session.scopes.remove(this);
        ended.countDown();
    }

    private synchronized void signal() {
        if (worker != null) {
            wasInterrupted = worker.isInterrupted();
            isSignalled = true;
            worker.interrupt();
        }
    }

    /** Releases the lock, and throws if it was lost. */
    private void finish(Ticket ticket, Throwable failure) {
        synchronized (this) {
            worker = null;
        }
        INNERMOST.set(outer);
        // The exception replaces this scope's interruption, but not the caller's or an outer scope's.
        boolean isPending = isSignalled && Thread.interrupted();
        boolean wasThrown = failure instanceof InterruptedException;
        boolean staysInterrupted = wasInterrupted || wasThrown && (isPending || !isSignalled);
        for (Scope scope = outer; scope != null; scope = scope.outer) {
            staysInterrupted |= scope.isSignalled;
        }
        ticket.endAndNotify();
        Loss loss = ticket.releaseAndGetLoss().orElse(null);
        if (loss == null) {
            return;
        }
        if (staysInterrupted) {
            Thread.currentThread().interrupt();
        }
        var lost = new TicketingException.Lost(loss);
        lost.initCause(failure);
        throw lost;
    }
}
