package ticketing;

import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.stream.BaseStream;
import java.util.stream.DoubleStream;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;

/** Futures, streams and publishers, which would run after the release. A job finishes or refuses them. */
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

    /** Returns true unless the value is known to have nothing left to run. */
    static boolean mayBeUnfinished(Object value) {
        if (value instanceof CompletionStage || value instanceof Future) {
            try {
                return !futureOf(value).isDone();
            } catch (RuntimeException e) {
                return true; // The answer only decides on a warning, and must not fail work that succeeded.
            }
        }
        return value instanceof BaseStream || value != null && IS_PUBLISHER.get(value.getClass());
    }

    /** Evaluates a stream, and returns one with its elements, which it also adds to a list. */
    @SuppressWarnings("unchecked")
    static <T> T evaluate(T value, List<Object> elements) {
        // Another library's stream cannot be replaced by one of the same type.
        if (!(value instanceof BaseStream<?, ?> lazy) || lazy.getClass().getClassLoader() != null) {
            return value;
        }
        try (lazy) {
            BaseStream<?, ?> loaded = load(lazy, elements);
            return (T) (lazy.isParallel() ? loaded.parallel() : loaded);
        }
    }

    /**
     * Waits for a future or a collection of them, and returns the first failure or null. Cancelling a future
     * would not show that its work has stopped, so an interruption only runs a task, and stays pending.
     *
     * @throws IllegalArgumentException for a reactive publisher, which starts only when it has a subscriber
     */
    static Throwable await(Object value, Runnable onInterrupt) {
        // Another library's collection may load its elements lazily.
        if (!(value instanceof Collection<?> elements) || elements.getClass().getClassLoader() != null) {
            return awaitOne(value, onInterrupt);
        }
        Throwable first = null;
        for (Object element : elements.toArray()) {
            Throwable failure = awaitOne(element, onInterrupt);
            if (first == null) {
                first = failure;
            }
        }
        return first;
    }

    private static Throwable awaitOne(Object value, Runnable onInterrupt) {
        Future<?> future = futureOf(value);
        if (future == null) {
            return null;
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
            return e.getCause() == null ? e : e.getCause();
        } catch (CancellationException e) {
            return e;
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
        if (value instanceof Future<?> future) {
            return future;
        }
        if (value != null && IS_PUBLISHER.get(value.getClass())) {
            throw new IllegalArgumentException("the work returned a publisher, " + value.getClass().getName()
                    + ", which would run without the lock; wait for it, or return it as a future");
        }
        return null;
    }

    private static BaseStream<?, ?> load(BaseStream<?, ?> lazy, List<Object> elements) {
        if (lazy instanceof IntStream numbers) {
            return IntStream.of(numbers.toArray());
        }
        if (lazy instanceof LongStream numbers) {
            return LongStream.of(numbers.toArray());
        }
        if (lazy instanceof DoubleStream numbers) {
            return DoubleStream.of(numbers.toArray());
        }
        List<?> loaded = ((Stream<?>) lazy).toList();
        elements.addAll(loaded);
        return loaded.stream();
    }
}
