package ticketing;

/** Notices that the JVM exits during a job's work, because no {@code finally} block then runs. */
final class ExitHook {
    private final Thread hook;

    /** Watches the work on the current thread. */
    ExitHook(Reporter reporter) {
        Thread worker = Thread.currentThread();
        hook = Transport.daemon(() -> reporter.exiting(Undocumented.isExiting(worker)));
        unlessExiting(() -> Runtime.getRuntime().addShutdownHook(hook));
    }

    void remove() {
        unlessExiting(() -> Runtime.getRuntime().removeShutdownHook(hook));
    }

    /** Returns true once the shutdown hooks have started, which is when the JVM refuses to remove one. */
    static boolean isJvmExiting() {
        try {
            Runtime.getRuntime().removeShutdownHook(Transport.daemon(() -> { }));
            return false;
        } catch (IllegalStateException e) {
            return true;
        } catch (SecurityException e) {
            return false;
        }
    }

    private static void unlessExiting(Runnable change) {
        try {
            change.run();
        } catch (IllegalStateException | SecurityException e) {
            // The hooks have started or are forbidden, which is no reason to fail the job.
        }
    }
}
