package ticketing;

import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.locks.LockSupport;

/**
 * Lets the callers of a batch wake each other. If the {@link Loop} woke them all, each would preempt it,
 * because the scheduler favours threads that use less CPU.
 */
final class Wakeups {
    /** After this, the loop wakes a caller itself, so that no caller depends on another's progress. */
    static final long DELAY_MS = 5;

    private record Sleeper(Thread thread, long since) { }

    /** The loop's thread. */
    volatile Thread loop;
    private final Queue<Sleeper> sleepers = new ConcurrentLinkedQueue<>();
    private boolean hasNew;

    /** Waits until a future is done, or the wait is interrupted. The interruption stays pending. */
    void await(CompletableFuture<?> future, boolean isInterruptible) {
        Thread caller = Thread.currentThread();
        future.whenComplete((result, error) -> add(caller));
        boolean isInterrupted = false;
        while (!future.isDone() && !(isInterrupted && isInterruptible)) {
            LockSupport.park(future);
            isInterrupted |= Thread.interrupted();
        }
        wakeOne();
        wakeOne();
        if (isInterrupted) {
            caller.interrupt();
        }
    }

    /** Ends a turn of the loop. Returns true if the loop must call again within the delay. */
    boolean flush() {
        if (hasNew) {
            hasNew = false;
            wakeOne();
        }
        while (true) {
            Sleeper first = sleepers.peek();
            if (first == null) {
                return false;
            }
            if (System.nanoTime() - first.since() < DELAY_MS * 1_000_000) {
                return true;
            }
            wakeOne();
        }
    }

    boolean isOnLoop() {
        return Thread.currentThread() == loop;
    }

    private void add(Thread caller) {
        if (isOnLoop()) {
            sleepers.add(new Sleeper(caller, System.nanoTime()));
            hasNew = true;
        } else if (Thread.currentThread() != caller) {
            LockSupport.unpark(caller);
        }
    }

    private void wakeOne() {
        Sleeper next = sleepers.poll();
        if (next != null) {
            LockSupport.unpark(next.thread());
        }
    }
}
