package ticketing;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** The warnings that daemon threads have yet to log, which a short program would lose when it exits. */
final class PendingLogs {
    private static final long TIMEOUT_MS = 2000;

    private final Registry<CompletableFuture<?>> pending = new Registry<>();

    /** Returns a task that counts as pending until it has run. */
    Runnable track(Runnable log) {
        var logged = new CompletableFuture<Void>();
        pending.addUntil(logged, logged);
        return () -> {
            try {
                log.run();
            } finally {
                logged.complete(null);
            }
        };
    }

    /**
     * Waits for a limited time, because the application's handler may block. An interruption stays pending,
     * because work that closes its own client is always interrupted.
     */
    void await() {
        // Unlike a future, a latch runs no task of the caller's fork-join pool.
        var logged = new CountDownLatch(1);
        CompletableFuture.allOf(pending.entries().toArray(CompletableFuture<?>[]::new))
                .thenRun(logged::countDown);
        long deadline = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(TIMEOUT_MS);
        boolean isInterrupted = false;
        while (logged.getCount() > 0 && deadline - System.nanoTime() > 0) {
            try {
                logged.await(deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
            } catch (InterruptedException e) {
                isInterrupted = true;
            }
        }
        if (isInterrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
