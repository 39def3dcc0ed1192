package ticketing;

import java.util.Optional;
import java.util.Queue;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;

/**
 * The futures of {@link Ticket#lost}. Each caller gets its own, which it may cancel. They must be retained
 * for their callbacks, so beyond a few, callers share one that none of them can complete.
 */
final class LossFutures {
    private static final int MAX_OWN = 16;

    private final Queue<CompletableFuture<Loss>> own = new ConcurrentLinkedQueue<>();
    private final AtomicReference<Shared> shared = new AtomicReference<>();
    /** Null until the end, and then empty for a release. */
    private final AtomicReference<Optional<Loss>> outcome = new AtomicReference<>();

    CompletableFuture<Loss> get() {
        own.removeIf(CompletableFuture::isDone);
        if (outcome.get() != null || own.size() < MAX_OWN) {
            return create();
        }
        if (shared.get() == null && shared.compareAndSet(null, new Shared())) {
            create().whenComplete(shared.get()::settle);
        }
        return shared.get();
    }

    /**
     * Completes each future on the executor, with the first reason, which is null for a release. A repeated
     * loss completes the futures that an error has left.
     */
    void end(Loss reason, Executor executor) {
        boolean isFirst = outcome.compareAndSet(null, Optional.ofNullable(reason));
        if (!isFirst && reason == null) {
            return;
        }
        own.forEach(future -> executor.execute(() -> complete(future)));
        own.clear();
    }

    private CompletableFuture<Loss> create() {
        var future = new CompletableFuture<Loss>();
        // Either the end sees the future, or the test below sees the end.
        own.add(future);
        if (outcome.get() != null) {
            complete(future);
        }
        return future;
    }

    private void complete(CompletableFuture<Loss> future) {
        Optional<Loss> loss = outcome.get();
        if (loss.isPresent()) {
            future.complete(loss.get());
        } else {
            future.completeExceptionally(new CompletionException(new CancellationException("released")));
        }
    }

    private final class Shared extends CompletableFuture<Loss> {
        void settle(Loss reason, Throwable release) {
            if (release == null) {
                super.complete(reason);
            } else {
                super.completeExceptionally(release);
            }
        }

        @Override
        public boolean complete(Loss value) {
            return false;
        }

        @Override
        public boolean completeExceptionally(Throwable failure) {
            return false;
        }

        @Override
        public boolean cancel(boolean mayInterrupt) {
            return false;
        }

        @Override
        public CompletableFuture<Loss> orTimeout(long timeout, TimeUnit unit) {
            return create().orTimeout(timeout, unit);
        }

        @Override
        public CompletableFuture<Loss> completeOnTimeout(Loss value, long timeout, TimeUnit unit) {
            return create().completeOnTimeout(value, timeout, unit);
        }
    }
}
