package ticketing;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/**
 * The futures of {@link Ticket#lost}. Each caller gets its own, which it may cancel. They must be retained
 * for their callbacks, so beyond a few, callers share one that none of them can complete.
 */
final class LossFutures {
    private static final int MAX_OWN = 16;

    private final List<CompletableFuture<Loss>> own = new ArrayList<>();
    private Shared shared;
    private boolean hasEnded;
    private Loss loss;

    synchronized CompletableFuture<Loss> get() {
        own.removeIf(CompletableFuture::isDone);
        if (hasEnded || own.size() < MAX_OWN) {
            return create();
        }
        if (shared == null) {
            shared = new Shared();
            create().whenComplete(shared::settle);
        }
        return shared;
    }

    /** Completes each future on the executor, once. The reason is null for a release. */
    void end(Loss reason, Executor executor) {
        List<CompletableFuture<Loss>> futures;
        synchronized (this) {
            if (hasEnded) {
                return;
            }
            hasEnded = true;
            loss = reason;
            futures = List.copyOf(own);
            own.clear();
        }
        futures.forEach(future -> executor.execute(() -> complete(future)));
    }

    private synchronized CompletableFuture<Loss> create() {
        var future = new CompletableFuture<Loss>();
        if (hasEnded) {
            complete(future);
        } else {
            own.add(future);
        }
        return future;
    }

    private void complete(CompletableFuture<Loss> future) {
        if (loss == null) {
            future.completeExceptionally(new CompletionException(new CancellationException("released")));
        } else {
            future.complete(loss);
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
