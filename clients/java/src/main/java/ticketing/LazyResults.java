package ticketing;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.RunnableScheduledFuture;
import java.util.concurrent.ScheduledFuture;
import java.util.stream.BaseStream;

/** Finishes or refuses the futures, streams and publishers that would run after the release. */
final class LazyResults {
    private static final ClassValue<Boolean> IS_PUBLISHER = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
            return type == Flow.Publisher.class || type.getName().equals("org.reactivestreams.Publisher")
                    || type.getSuperclass() != null && get(type.getSuperclass())
                    || Arrays.stream(type.getInterfaces()).anyMatch(this::get);
        }
    };

    private LazyResults() { }

    /**
     * Returns the result of work once nothing of it is left to run.
     *
     * @throws CompletionException if a future fails
     * @throws IllegalArgumentException for a value that cannot be waited for
     */
    static <T> T finish(T value, Ticket ticket) {
        RuntimeException failure = await(value, ticket::notifyFollowers);
        if (failure != null) {
            throw failure;
        }
        return value;
    }

    /**
     * Waits for a future or for those in nested collections and arrays, and returns the first failure or
     * null. Cancelling a future would not show that its work has stopped, so an interruption only runs a
     * task, and stays pending.
     */
    private static RuntimeException await(Object value, Runnable onInterrupt) {
        if (elementsOf(value) == null) {
            return awaitOne(value, onInterrupt);
        }
        var seen = Collections.newSetFromMap(new IdentityHashMap<>());
        var parts = new ArrayList<>(List.of(value));
        RuntimeException first = null;
        for (int next = 0; next < parts.size(); next++) {
            Object part = parts.get(next);
            Collection<?> elements = elementsOf(part);
            if (elements == null) {
                RuntimeException failure = awaitOne(part, onInterrupt);
                first = first == null ? failure : first;
            } else if (seen.add(part)) {
                parts.addAll(elements);
            }
        }
        return first;
    }

    /** Returns the elements of an array or a collection of the JDK, and otherwise null. */
    private static Collection<?> elementsOf(Object value) {
        if (value instanceof Object[] array) {
            return Arrays.asList(array);
        }
        // Another library's collection may load its elements lazily.
        boolean isOfJdk = value instanceof Collection && value.getClass().getClassLoader() == null;
        return isOfJdk ? (Collection<?>) value : null;
    }

    private static RuntimeException awaitOne(Object value, Runnable onInterrupt) {
        if (value instanceof ScheduledFuture<?> scheduled && mayNeverEnd(scheduled)) {
            scheduled.cancel(false); // The caller never gets the future, so nothing else could stop it.
            return refusal(value, "a scheduled future that may be periodic, and is now cancelled");
        }
        if (value instanceof BaseStream<?, ?> stream && stream.getClass().getClassLoader() == null) {
            stream.close();
            return refusal(value, "a stream that would run without the lock (return a list instead)");
        }
        Future<?> future = futureOf(value);
        if (future == null) {
            boolean isPublisher = value != null && IS_PUBLISHER.get(value.getClass());
            return isPublisher ? refusal(value, "a publisher that would run without the lock") : null;
        }
        boolean isInterrupted = false;
        try {
            while (true) {
                try {
                    return await(future.get(), onInterrupt);
                } catch (InterruptedException e) {
                    isInterrupted = true;
                    onInterrupt.run();
                }
            }
        } catch (ExecutionException e) {
            return new CompletionException(e.getCause() == null ? e : e.getCause());
        } catch (CancellationException e) {
            return new CompletionException(e);
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    private static Future<?> futureOf(Object value) {
        if (value instanceof CompletionStage<?> stage) {
            // A stage need not support toCompletableFuture, nor the methods of Future even if it is one.
            var future = new CompletableFuture<Object>();
            stage.whenComplete((result, failure) -> {
                if (failure == null) {
                    future.complete(result);
                } else {
                    future.completeExceptionally(failure);
                }
            });
            return future;
        }
        return value instanceof Future<?> future ? future : null;
    }

    /** Only the futures of a {@code ScheduledThreadPoolExecutor} reveal whether they repeat. */
    private static boolean mayNeverEnd(ScheduledFuture<?> future) {
        boolean runsOnce = future instanceof RunnableScheduledFuture<?> task && !task.isPeriodic();
        return !runsOnce && !future.isDone();
    }

    private static IllegalArgumentException refusal(Object value, String description) {
        return new IllegalArgumentException("the work returned " + value.getClass().getName() + ", "
                + description + "; finish it inside the work, or wrap it in an object to return it "
                + "unfinished");
    }
}
