package ticketing;

import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.charset.StandardCharsets;

/** The milliseconds since the host started, including the time for which it was suspended. */
final class Uptime {
    private static final String PATH = "/proc/uptime";
    private static final int MAX_BYTES = 64;
    private static final ThreadLocal<RandomAccessFile> KEPT_OPEN = new ThreadLocal<>();

    private Uptime() { }

    /**
     * Keeps the file open for this thread while a task runs. Opening or closing any file takes a lock that
     * the whole JVM shares.
     */
    static void keepOpenDuring(Runnable task) {
        try {
            KEPT_OPEN.set(new RandomAccessFile(PATH, "r"));
        } catch (IOException | SecurityException e) {
            // Not every system has the file.
        }
        try {
            task.run();
        } finally {
            Connection.closeQuietly(KEPT_OPEN.get());
            KEPT_OPEN.remove();
        }
    }

    /** Without /proc, every forward jump of the wall clock counts as a suspension. */
    static long read() {
        RandomAccessFile kept = KEPT_OPEN.get();
        try (var opened = kept == null ? new RandomAccessFile(PATH, "r") : null) {
            return parse(kept == null ? opened : kept);
        } catch (IOException e) {
            return System.currentTimeMillis();
        }
    }

    private static long parse(RandomAccessFile file) throws IOException {
        byte[] line = new byte[MAX_BYTES];
        file.seek(0);
        String text = new String(line, 0, file.read(line), StandardCharsets.US_ASCII);
        return (long) (Double.parseDouble(text.split(" ")[0]) * 1000);
    }
}
