package ticketing;

import java.util.EnumMap;
import java.util.Map;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * The threads for everything that may block, which the {@link Loop} must never run. Each task gets its own
 * thread. While the process cannot start one, tasks queue for the reserve thread of their kind.
 */
final class Helpers {
    /** Each kind has its own reserve, so that a blocked task delays no other kind. */
    enum Kind {
        /** Interrupting a thread, which waits for the channel that the thread is using to close. */
        INTERRUPT,
        /** The application's callbacks and log handlers. */
        CALLBACK,
        /** TLS handshakes and reads of the secret file, which a renewal may need. */
        AUTHENTICATION
    }

    private final ThreadFactory threads;
    /** It is private, so that the application's tasks cannot fill it. */
    private final ThreadPoolExecutor pool;
    /** Empty while the loop has no thread. Guarded by this object. */
    private final Map<Kind, ThreadPoolExecutor> reserves = new EnumMap<>(Kind.class);

    Helpers(ThreadFactory threads) {
        this.threads = threads;
        pool = new ThreadPoolExecutor(
                0, Integer.MAX_VALUE, 10, TimeUnit.SECONDS, new SynchronousQueue<>(), threads);
    }

    synchronized void startReserves() {
        for (Kind kind : Kind.values()) {
            var reserve = new ThreadPoolExecutor(
                    1, 1, 0, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), threads);
            reserves.put(kind, reserve);
            reserve.prestartCoreThread();
        }
    }

    /** Lets the reserves exit once they have run their tasks. */
    synchronized void stopReserves() {
        reserves.values().forEach(ThreadPoolExecutor::shutdown);
        reserves.clear();
    }

    /** Runs a task, or returns false if the process cannot start a thread for it. */
    boolean spawn(Runnable task) {
        try {
            pool.execute(task);
            return true;
        } catch (OutOfMemoryError e) {
            return false;
        }
    }

    /** Runs a task even if the process cannot start a thread. */
    void run(Kind kind, Runnable task) {
        if (!spawn(task) && !reserve(kind, task)) {
            task.run(); // The loop has no thread, so this is the application's.
        }
    }

    /** Makes each spawned thread exit as soon as it is idle. */
    void close() {
        pool.setKeepAliveTime(1, TimeUnit.NANOSECONDS);
    }

    private synchronized boolean reserve(Kind kind, Runnable task) {
        if (reserves.isEmpty()) {
            return false;
        }
        reserves.get(kind).execute(task);
        return true;
    }
}
