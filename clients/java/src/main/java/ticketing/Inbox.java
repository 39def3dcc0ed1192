package ticketing;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.Pipe;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.LongPredicate;

/**
 * The tasks for one thread of the {@link Loop}, and the selector in which it waits for them. No method waits
 * for another thread. A pipe wakes the selector, because {@link Selector#wakeup} takes a lock that the
 * selecting thread also needs.
 */
final class Inbox {
    private static final long AWAKE = Long.MIN_VALUE;
    private static final long CLOSED = Long.MIN_VALUE;

    final Selector selector;
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    /** Includes the tasks that are about to be added. It is negative once the inbox is closed. */
    private final AtomicLong size = new AtomicLong();
    /** When the loop wakes by itself. */
    private final AtomicLong wakeAt = new AtomicLong(AWAKE);
    /** The number of bytes still to write to the pipe. */
    private final AtomicInteger rings = new AtomicInteger();
    private final ByteBuffer output = ByteBuffer.allocateDirect(1);
    private final ByteBuffer input = ByteBuffer.allocateDirect(64);
    private final Pipe pipe;
    private final SelectionKey pipeKey;
    /** The loop's thread, or null until it first parks. */
    private volatile Thread sleeper;

    Inbox() throws IOException {
        pipe = Pipe.open();
        Selector opened = null;
        try {
            // An interruption closes only a channel that blocks.
            pipe.sink().configureBlocking(false);
            pipe.source().configureBlocking(false);
            opened = Selector.open();
            pipeKey = pipe.source().register(opened, SelectionKey.OP_READ);
        } catch (IOException e) {
            Connection.closeQuietly(opened);
            closePipe();
            throw e;
        }
        selector = opened;
    }

    /**
     * Adds a task, or returns false if the inbox is closed. Any thread may call it.
     *
     * @param isUrgent tests whether to wake a sleeping loop, given when it would wake by itself
     */
    boolean offer(Runnable task, LongPredicate isUrgent) {
        if (size.getAndIncrement() < 0) {
            return false;
        }
        tasks.add(task);
        long planned = wakeAt.get();
        if (planned != AWAKE && isUrgent.test(planned) && wakeAt.getAndSet(AWAKE) != AWAKE) {
            ring();
            LockSupport.unpark(sleeper);
        }
        return true;
    }

    /** Leaves the tasks that arrive meanwhile for the next turn, so that they cannot starve the sockets. */
    void runTasks() {
        for (long count = size.get(); count > 0; count--) {
            Runnable task = tasks.poll();
            if (task == null) {
                return;
            }
            size.decrementAndGet();
            task.run();
        }
    }

    boolean hasTasks() {
        return !tasks.isEmpty();
    }

    /** Returns true if a connection has a request in flight. */
    boolean awaitsResponse() {
        return selector.keys().stream()
                .anyMatch(key -> key.attachment() instanceof Connection connection && connection.isBusy());
    }

    /**
     * Waits until a connection is ready, an urgent task arrives or a time has come.
     *
     * @param parks true to wait outside the selector, where no connection can end the wait
     */
    void select(long now, long until, boolean parks) throws IOException {
        if (parks) {
            sleeper = Thread.currentThread();
        }
        Thread.interrupted(); // A pending interruption would make every select return immediately.
        // A task is either added before the test below, or its thread sees this time.
        wakeAt.set(until);
        if (until <= now || hasTasks()) {
            wakeAt.set(AWAKE);
            selector.selectNow();
        } else if (parks) {
            if (selector.selectNow() == 0) {
                LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(until - now));
            }
            wakeAt.set(AWAKE);
        } else {
            selector.select(until - now);
            wakeAt.set(AWAKE);
        }
        if (selector.selectedKeys().remove(pipeKey)) {
            pipe.source().read(input.clear());
        }
    }

    /** Refuses further tasks and returns true, unless one is pending. */
    boolean refuseIfEmpty() {
        return size.compareAndSet(0, CLOSED);
    }

    void close() {
        Connection.closeQuietly(selector);
        closePipe();
    }

    private void closePipe() {
        Connection.closeQuietly(pipe.source());
        Connection.closeQuietly(pipe.sink());
    }

    /** One thread at a time writes for all, so that none waits for the channel's lock. */
    private void ring() {
        if (rings.getAndIncrement() > 0) {
            return;
        }
        do {
            try {
                pipe.sink().write(output.clear());
            } catch (IOException e) {
                // The loop has run the task and exited.
            }
        } while (rings.decrementAndGet() > 0);
    }
}
