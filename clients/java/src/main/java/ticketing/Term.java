package ticketing;

import java.util.concurrent.CompletableFuture;

/**
 * One term of an elected leader: a scoped call on its own thread, so that the interruption that deposes the
 * leader cannot be confused with one that ends the campaign.
 */
final class Term {
    private Term() { }

    /** Runs the leader and releases the lock. Returns true if it resigned, and false to campaign again. */
    @SuppressWarnings("unchecked")
    static <E extends Exception> boolean serve(Session session, Scope scope, Ticket ticket,
            Client.Action<E> leader) throws E, InterruptedException {
        var outcome = new CompletableFuture<Throwable>();
        Thread thread = session.host.threads().newThread(() -> {
            try {
                outcome.complete(scope.run(ticket, Client.withoutResult(leader)));
            } catch (Throwable e) {
                outcome.complete(e);
            }
        });
        thread.setName("ticketing-leader");
        thread.setDaemon(Thread.currentThread().isDaemon());
        try {
            thread.start();
        } catch (OutOfMemoryError e) {
            ticket.release();
            pause(session, scope, "this process cannot start the leader's thread: " + e);
            return false;
        }
        try {
            Session.await(outcome, true);
        } catch (InterruptedException e) {
            thread.interrupt();
            Thread.currentThread().interrupt();
        }
        Throwable failure = outcome.join();
        // The leader may itself throw the loss of another lock.
        boolean isDeposed = ticket.releaseAndGetLoss().isPresent();
        Throwable own = isDeposed ? failure.getCause() : failure;
        if (own instanceof Error error) {
            throw error;
        }
        if (Thread.interrupted()) {
            var interruption = new InterruptedException();
            if (failure != null) {
                interruption.addSuppressed(failure);
            }
            throw interruption;
        }
        if (!isDeposed && own != null) {
            throw (E) own;
        }
        if (own != null && !(own instanceof InterruptedException)) {
            Transport.LOG.log(System.Logger.Level.WARNING, "a deposed leader failed", failure);
        }
        return !isDeposed;
    }

    /** Ends a failed attempt, and waits before the next one. */
    static void pause(Session session, Scope scope, String failure) throws InterruptedException {
        scope.close();
        session.transport.warn("campaign", failure);
        Thread.sleep(1000);
    }
}
