package ticketing;

import java.util.Arrays;

/** Notices that the JVM exits during a job's work, because no {@code finally} block then runs. */
final class ExitHook {
    private final Thread hook;

    /** Watches the work on the current thread. */
    ExitHook(Reporter reporter) {
        Thread worker = Thread.currentThread();
        hook = Transport.daemon(() -> reporter.exiting(isExiting(worker)));
        unlessExiting(() -> Runtime.getRuntime().addShutdownHook(hook));
    }

    void remove() {
        unlessExiting(() -> Runtime.getRuntime().removeShutdownHook(hook));
    }

    private static boolean isExiting(Thread thread) {
        return Arrays.stream(thread.getStackTrace()).anyMatch(frame ->
                frame.getClassName().equals("java.lang.Runtime") && frame.getMethodName().equals("exit"));
    }

    private static void unlessExiting(Runnable change) {
        try {
            change.run();
        } catch (IllegalStateException | SecurityException e) {
            // The hooks have started or are forbidden, which is no reason to fail the job.
        }
    }
}
