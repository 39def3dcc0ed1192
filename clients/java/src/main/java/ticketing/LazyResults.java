package ticketing;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.RunnableScheduledFuture;
import java.util.concurrent.ScheduledFuture;
import java.util.stream.BaseStream;

/** Waits for or refuses the parts of a returned value that would run after the release. */
final class LazyResults {
    private final Ticket ticket;
    private final Set<Object> seen = Collections.newSetFromMap(new IdentityHashMap<>());
    private final ArrayDeque<Object> parts = new ArrayDeque<>();
    /** The processes and threads, which may end while the call waits for a future. */
    private final List<Object> workers = new ArrayList<>();
    /** The first failure or refusal, which is thrown only once every future has ended. */
    private RuntimeException failure;

    private LazyResults(Ticket ticket) {
        this.ticket = ticket;
    }

    /**
     * Returns the result of work once nothing of it is left to run.
     *
     * @throws CompletionException if a future fails
     * @throws IllegalArgumentException for a value that cannot be waited for
     */
    static <T> T finish(T value, Ticket ticket) {
        if (ValueKind.of(value) != ValueKind.PLAIN) {
            new LazyResults(ticket).finishAll(value);
        }
        return value;
    }

    private void finishAll(Object value) {
        add(value);
        while (!parts.isEmpty()) {
            try {
                inspect(parts.remove());
            } catch (RuntimeException e) {
                failure = failure == null ? e : failure;
            }
        }
        workers.stream().filter(LazyResults::isRunning).findFirst().ifPresent(this::refuseRunning);
        if (failure != null) {
            throw failure;
        }
    }

    private void add(Object value) {
        if (ValueKind.of(value) != ValueKind.PLAIN && seen.add(value)) {
            parts.add(value);
        }
    }

    private void addAll(Object[] values) {
        for (Object value : values) {
            add(value);
        }
    }

    private void inspect(Object part) {
        switch (ValueKind.of(part)) {
            case ARRAY -> addAll((Object[]) part);
            case COLLECTION -> addAll(((Collection<?>) part).toArray());
            case FUTURE -> add(await(futureOf(part)));
            case PROCESS, THREAD -> workers.add(part);
            case STREAM -> refuseStream((BaseStream<?, ?>) part);
            case PUBLISHER -> throw refusal(part, "a publisher that would run without the lock",
                    "finish it inside the work");
            default -> throw new AssertionError("a plain value is not a part");
        }
    }

    /**
     * Returns the result of a future. Cancelling it would not show that its work has stopped, so an
     * interruption only ends the futures of {@link Ticket#lost}, and stays pending.
     */
    private Object await(Future<?> future) {
        boolean isInterrupted = false;
        try {
            while (true) {
                try {
                    return future.get();
                } catch (InterruptedException e) {
                    isInterrupted = true;
                    ticket.notifyFollowers();
                }
            }
        } catch (ExecutionException e) {
            throw new CompletionException(e.getCause() == null ? e : e.getCause());
        } catch (CancellationException e) {
            throw new CompletionException(e);
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    private static Future<?> futureOf(Object value) {
        if (value instanceof ScheduledFuture<?> scheduled && mayNeverEnd(scheduled)) {
            scheduled.cancel(false); // The caller never gets the future, so nothing else could stop it.
            throw refusal(value, "a scheduled future that may be periodic, and is now cancelled",
                    "finish it inside the work");
        }
        if (value instanceof CompletionStage<?> stage) {
            // A stage need not support toCompletableFuture, nor the methods of Future even if it is one.
            var future = new CompletableFuture<Object>();
            stage.whenComplete((result, error) -> {
                if (error == null) {
                    future.complete(result);
                } else {
                    future.completeExceptionally(error);
                }
            });
            return future;
        }
        return (Future<?>) value;
    }

    /** Only the futures of a {@code ScheduledThreadPoolExecutor} reveal whether they repeat. */
    private static boolean mayNeverEnd(ScheduledFuture<?> future) {
        boolean runsOnce = future instanceof RunnableScheduledFuture<?> task && !task.isPeriodic();
        return !runsOnce && !future.isDone();
    }

    private static void refuseStream(BaseStream<?, ?> stream) {
        try (stream) {
            throw refusal(stream, "a stream that would run without the lock", "return a list");
        }
    }

    private static boolean isRunning(Object worker) {
        if (worker instanceof Process process) {
            return process.isAlive();
        }
        return worker != Thread.currentThread() && ((Thread) worker).isAlive();
    }

    private void refuseRunning(Object worker) {
        ticket.forgoRelease();
        var refusal = refusal(worker, "which is still running, so the lease is left to expire",
                "wait for it inside the work");
        if (failure != null) {
            refusal.addSuppressed(failure);
        }
        throw refusal;
    }

    private static IllegalArgumentException refusal(Object value, String description, String advice) {
        return new IllegalArgumentException("the work returned " + value.getClass().getName() + ", "
                + description + "; " + advice + ", or wrap it in an object to return it unfinished");
    }
}
