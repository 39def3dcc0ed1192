package ticketing;

import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/**
 * Looks up one host name, by one thread at a time. The JVM caches an answer for 30 s, which can outlast a
 * lease, and only a JVM-wide setting changes that. As a best effort, each lookup after the first changes
 * the case of some letters. A name with fewer than five letters runs out of spellings.
 */
final class Lookup {
    /** Outlasts that cache at one lookup a second, and bounds the entries that this class adds to it. */
    private static final int SPELLINGS = 64;

    private final Host.Resolver resolver;
    private final String host;
    private int spelling;

    Lookup(Host.Resolver resolver, String host) {
        this.resolver = resolver;
        this.host = host;
    }

    /** Returns at least one address. It blocks, unless the host is an IP address. */
    List<InetAddress> next() throws UnknownHostException {
        String name = Undocumented.respell(host, spelling);
        spelling = (spelling + 1) % SPELLINGS;
        if (name.equals(host) || Url.isLiteral(host)) {
            return List.of(resolver.resolve(host));
        }
        List<InetAddress> pinned = readHostsFile();
        if (!pinned.isEmpty()) {
            return pinned;
        }
        try {
            return List.of(resolver.resolve(name));
        } catch (UnknownHostException e) {
            return List.of(resolver.resolve(host)); // The application's resolver may not ignore case.
        }
    }

    /** Neither musl nor the JDK's own reader would find another spelling there, and DNS may differ. */
    private List<InetAddress> readHostsFile() {
        Path file = Path.of(System.getProperty("jdk.net.hosts.file", "/etc/hosts"));
        var found = new ArrayList<InetAddress>();
        try {
            for (String line : Files.readAllLines(file, StandardCharsets.ISO_8859_1)) {
                String[] fields = line.split("#", 2)[0].strip().split("\\s+");
                boolean namesHost = Arrays.stream(fields).skip(1).anyMatch(host::equalsIgnoreCase);
                if (namesHost && Url.isLiteral(fields[0])) {
                    found.add(InetAddress.getByName(fields[0]));
                }
            }
        } catch (IOException e) {
            // Not every system has the file.
        }
        return found;
    }
}
