package ticketing;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Objects;

/** The label of a holder that has set none. */
final class DefaultLabel {
    private static final int MAX_HOST_LENGTH = 100;
    /** It is computed at its first use, which may wait for DNS and so must not be on the client's threads. */
    static final String TEXT = of(hostName(), ProcessHandle.current().pid());

    private DefaultLabel() { }

    static String of(String host, long pid) {
        String start = host.substring(0, Math.min(host.length(), MAX_HOST_LENGTH));
        return start.replaceAll("[^!-~]", "?") + " pid " + pid;
    }

    /** Prefers the kernel's name, because the JDK's needs a DNS lookup. */
    private static String hostName() {
        try {
            Path file = Path.of("/proc/sys/kernel/hostname");
            return Files.exists(file) ? Files.readString(file).strip()
                    : InetAddress.getLocalHost().getHostName();
        } catch (IOException e) {
            return Objects.requireNonNullElse(System.getenv("HOSTNAME"), "unknown-host");
        }
    }
}
