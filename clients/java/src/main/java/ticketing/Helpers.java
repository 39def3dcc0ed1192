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
 *
 * <p>The executors have locks, so only the loop's thread submits tasks. Each such thread has its own helpers.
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
    private final Map<Kind, ThreadPoolExecutor> reserves = new EnumMap<>(Kind.class);

    Helpers(ThreadFactory threads) {
        this.threads = threads;
        pool = new ThreadPoolExecutor(
                0, Integer.MAX_VALUE, 10, TimeUnit.SECONDS, new SynchronousQueue<>(), threads);
    }

    void startReserves() {
        for (Kind kind : Kind.values()) {
            var reserve = new ThreadPoolExecutor(
                    1, 1, 0, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), threads);
            reserves.put(kind, reserve);
            reserve.prestartCoreThread();
        }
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
        if (!spawn(task)) {
            reserves.get(kind).execute(task);
        }
    }

    /** Lets the threads exit once they have run their tasks. */
    void close() {
        pool.shutdown();
        reserves.values().forEach(ThreadPoolExecutor::shutdown);
    }
}
