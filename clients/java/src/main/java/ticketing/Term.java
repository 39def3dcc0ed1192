package ticketing;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;

/**
 * One term of an elected leader. The leader has its own thread, so that the interruption that deposes it
 * cannot be confused with one that ends the campaign.
 */
final class Term {
    private Term() { }

    /** Runs the leader and releases the lock. Returns true if it resigned, and false if it was deposed. */
    static boolean serve(Ticket ticket, Client.Leader leader) throws InterruptedException {
        Throwable failure;
        boolean isDeposed;
        try {
            failure = run(ticket, leader);
        } finally {
            isDeposed = ticket.releaseAndGetLoss().isPresent();
        }
        if (failure instanceof Error error) {
            throw error;
        }
        if (Thread.interrupted()) {
            var interruption = new InterruptedException();
            if (failure != null) {
                interruption.addSuppressed(failure);
            }
            throw interruption;
        }
        if (isDeposed || failure == null) {
            return !isDeposed;
        }
        if (failure instanceof InterruptedException interruption) {
            throw interruption;
        }
        throw failure instanceof RuntimeException unchecked ? unchecked : new CompletionException(failure);
    }

    /** Returns what the leader threw, or null. An interruption is passed on, and stays pending. */
    private static Throwable run(Ticket ticket, Client.Leader leader) {
        var failure = new CompletableFuture<Throwable>();
        var thread = new Thread(() -> {
            try {
                leader.lead(ticket);
                failure.complete(null);
            } catch (Throwable e) {
                failure.complete(e);
            }
        }, "ticketing-leader");
        var end = new CountDownLatch(1);
        CompletableFuture.anyOf(failure, ticket.deposed).thenRun(end::countDown);
        thread.start();
        try {
            end.await();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        thread.interrupt();
        return failure.join();
    }
}
