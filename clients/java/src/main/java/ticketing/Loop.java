package ticketing;

import java.io.IOException;
import java.nio.channels.SelectionKey;
import java.nio.channels.SocketChannel;
import java.util.ArrayDeque;
import java.util.Comparator;
import java.util.TreeSet;
import java.util.function.LongPredicate;

/**
 * The thread that runs a client's sockets and timers, so that no request, renewal or loss needs a new one. It
 * starts on demand, and exits once it has no timer left. What may block goes to the {@link Helpers}.
 *
 * <p>The thread must take no lock that a caller takes, however briefly. A virtual thread that owns a lock, or
 * is next in its queue, blocks the rest of that queue for as long as every carrier is busy. Other threads
 * therefore only add tasks to the {@link Inbox}, and share only atomic state with the loop.
 */
final class Loop {
    /**
     * A pending task. If the task throws, as when the heap is full, it runs again after a pause, until it
     * returns or is cancelled. That needs no allocation.
     */
    final class Timer implements Runnable {
        final long time;
        private final Runnable task;
        private long sequence;
        /** Null unless the timer is waiting for its time. */
        private TreeSet<Timer> queue;
        private boolean isCancelled;
        private boolean hasFailed;
        private Timer nextFailed;

        private Timer(long time, Runnable task) {
            this.time = time;
            this.task = task;
        }

        boolean isWaiting() {
            return queue != null;
        }

        @Override
        public void run() {
            if (isCancelled) {
                return;
            }
            try {
                task.run();
            } catch (RuntimeException | Error e) {
                nextFailed = failed;
                failed = this;
                if (!hasFailed) {
                    hasFailed = true;
                    report(e);
                }
            }
        }
    }

    private static final long LINGER_MS = 60_000;
    /** A wait ignores a suspension of the host. */
    private static final long MAX_WAIT_MS = 1000;
    private static final long RETRY_MS = 50;
    private static final LongPredicate URGENT = wakeAt -> true;
    private static final Comparator<Timer> ORDER = (first, second) -> first.time == second.time
            ? Long.compare(first.sequence, second.sequence) : Long.compare(first.time, second.time);

    final Wakeups wakeups = new Wakeups();
    private final Host host;
    /** Each thread has its own. It is null until the first has started. */
    private volatile Inbox inbox;
    /** Only the loop's own tasks use it, like the fields below. */
    private Helpers helpers;
    private final TreeSet<Timer> timers = new TreeSet<>(ORDER);
    private final TreeSet<Timer> alarms = new TreeSet<>(ORDER);
    private final ArrayDeque<Runnable> afterwards = new ArrayDeque<>();
    /** The first in the list of timers whose tasks have thrown. */
    private Timer failed;
    private long retryAt = Long.MIN_VALUE;
    private long sequence;
    private long lingerUntil;
    private boolean isClosed;

    Loop(Host host) {
        this.host = host;
    }

    /** Returns monotonic milliseconds. */
    long now() {
        return host.clock().getAsLong();
    }

    /** Runs a task soon. It throws Unavailable if the thread cannot be started. */
    void execute(Runnable task) {
        execute(task, URGENT);
    }

    /** Runs a task when the loop next wakes, or soon if a test of that time holds once the task is queued. */
    void execute(Runnable task, LongPredicate isUrgent) {
        if (!offer(task, isUrgent)) {
            unlessRunning(task, () -> start(task));
        }
    }

    /** Runs a task soon. Without a thread it runs here, as the loop then has no request or connection. */
    void resume(Runnable task) {
        resume(task, URGENT);
    }

    void resume(Runnable task, LongPredicate isUrgent) {
        if (!offer(task, isUrgent)) {
            unlessRunning(task, task);
        }
    }

    /** Returns a timer to {@link #execute}, so that the task which sets a first timer is retried too. */
    Timer unscheduled(long time, Runnable task) {
        return new Timer(time, task);
    }

    /** Runs a task that may block on another thread, even if the process cannot start one. */
    void offload(Helpers.Kind kind, Runnable task) {
        if (wakeups.isOnLoop()) {
            helpers.run(kind, task);
            return;
        }
        try {
            execute(() -> helpers.run(kind, task));
        } catch (TicketingException.Unavailable e) {
            task.run(); // The loop has no thread, so this is the application's.
        }
    }

    /** Runs the application's code, which may block, on another thread. */
    void callback(Runnable task) {
        offload(Helpers.Kind.CALLBACK, task);
    }

    /** Makes every thread exit once the loop is idle. A late release can still start the loop again. */
    void close() {
        resume(() -> isClosed = true);
    }

    /**
     * Runs a task after the timers and tasks that are due. Only the loop's own tasks call this, like the
     * methods below.
     */
    void afterwards(Runnable task) {
        afterwards.add(task);
    }

    /** Sets a timer that fires only after the input that has arrived by then has been read. */
    Timer schedule(long time, Runnable task) {
        return add(timers, time, task);
    }

    /** Sets a timer that fires ahead of other work. */
    Timer alarm(long time, Runnable task) {
        return add(alarms, time, task);
    }

    void cancel(Timer timer) {
        if (timer == null) {
            return;
        }
        timer.isCancelled = true;
        if (timer.isWaiting()) {
            timer.queue.remove(timer);
            timer.queue = null;
        }
    }

    /** Advances a connection whenever its channel is ready. */
    SelectionKey register(SocketChannel channel, Connection connection) throws IOException {
        connection.sequence = sequence;
        sequence++;
        return channel.register(inbox.selector, SelectionKey.OP_CONNECT, connection);
    }

    /** Runs a task on another thread, or returns false if the process cannot start one. */
    boolean spawn(Runnable task) {
        return helpers.spawn(task);
    }

    private Timer add(TreeSet<Timer> queue, long time, Runnable task) {
        var timer = new Timer(time, task);
        timer.queue = queue;
        timer.sequence = sequence;
        sequence++;
        queue.add(timer);
        return timer;
    }

    private boolean offer(Runnable task, LongPredicate isUrgent) {
        Inbox current = inbox;
        return current != null && current.offer(task, isUrgent);
    }

    /** The monitor keeps a thread from starting meanwhile. A running loop never takes it. */
    private synchronized void unlessRunning(Runnable task, Runnable action) {
        if (!offer(task, URGENT)) {
            action.run();
        }
    }

    private void start(Runnable first) {
        helpers = new Helpers(host.threads());
        try {
            helpers.startReserves();
            startThread(new Inbox(), first);
        } catch (IOException | OutOfMemoryError e) {
            helpers.close();
            throw new TicketingException.Unavailable("this process cannot start the client's thread: " + e);
        }
    }

    /** Other threads see the inbox only once it has a thread, so a failure strands none of their tasks. */
    private void startThread(Inbox own, Runnable first) {
        try {
            own.offer(first, URGENT);
            host.threads().newThread(() -> Uptime.keepOpenDuring(() -> run(own))).start();
        } catch (OutOfMemoryError e) {
            own.close();
            throw e;
        }
        inbox = own;
    }

    private void run(Inbox own) {
        // The next thread may start as soon as the inbox refuses tasks.
        Helpers ownHelpers = helpers;
        inbox = own;
        wakeups.loop = Thread.currentThread();
        boolean isRunning = true;
        while (isRunning) {
            try {
                isRunning = turn(own);
            } catch (IOException | RuntimeException | Error e) {
                // Tickets depend on this thread, so it outlives any one task.
                report(e);
            }
        }
        own.close();
        ownHelpers.close();
    }

    /** Returns false to exit. */
    private boolean turn(Inbox own) throws IOException {
        long now = now();
        retryFailed(now);
        boolean isWaking = wakeups.flush();
        long next = Math.min(firstTime(timers), firstTime(alarms));
        if (failed != null) {
            next = Math.min(next, retryAt);
        }
        boolean hasTimers = failed != null || !timers.isEmpty() || !alarms.isEmpty();
        if (isWaking || hasTimers || own.hasTasks() || !afterwards.isEmpty()) {
            lingerUntil = now + LINGER_MS;
        } else if ((isClosed || now >= lingerUntil) && own.refuseIfEmpty()) {
            return false;
        }
        long latest = now + (isWaking ? Wakeups.DELAY_MS : MAX_WAIT_MS);
        // An exiting JVM waits 300 ms for any thread in native code, such as a selector's. A program usually
        // exits after a close, so a loop that then only waits for its next renewal parks instead.
        boolean parks = isClosed && !own.awaitsResponse();
        own.select(now, afterwards.isEmpty() ? Math.min(latest, next) : now, parks);
        advanceConnections(own);
        do {
            soundAlarms();
        } while (fire(timers, now));
        own.runTasks();
        while (!afterwards.isEmpty()) {
            afterwards.remove().run();
        }
        return true;
    }

    private void retryFailed(long now) {
        if (failed == null || now < retryAt) {
            return;
        }
        retryAt = now + RETRY_MS;
        Timer next = failed;
        failed = null;
        while (next != null) {
            Timer timer = next;
            next = timer.nextFailed;
            timer.run();
        }
    }

    private void advanceConnections(Inbox own) {
        for (var keys = own.selector.selectedKeys().iterator(); keys.hasNext();) {
            var connection = (Connection) keys.next().attachment();
            keys.remove();
            soundAlarms();
            connection.advance();
        }
    }

    private void report(Throwable failure) {
        try {
            callback(() -> Transport.LOG.log(System.Logger.Level.ERROR, "internal error", failure));
        } catch (RuntimeException | Error e) {
            // The heap is probably full, so the message is lost.
        }
    }

    private static long firstTime(TreeSet<Timer> queue) {
        return queue.isEmpty() ? Call.NEVER : queue.first().time;
    }

    private void soundAlarms() {
        long now = now();
        while (fire(alarms, now)) {
            continue;
        }
    }

    private static boolean fire(TreeSet<Timer> queue, long now) {
        if (firstTime(queue) > now) {
            return false;
        }
        Timer timer = queue.first();
        queue.remove(timer);
        timer.queue = null;
        timer.run();
        return true;
    }
}
