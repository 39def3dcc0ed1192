package ticketing;

import java.io.IOException;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** What a client's configuration implies about its service. */
final class Expectations {
    private static final Path SYSTEM_DIRECTORY = Path.of("/etc/ticketing");
    /** The client files of {@code cluster init}, also where a copy of their whole directory puts them. */
    private static final List<String> FILES =
            List.of("client.toml", "client.env", "env", "client/client.toml");

    /** There are several URLs. */
    private final boolean expectsCluster;
    /** The URL is only the default, and a secret is set. */
    private final boolean expectsSecret;

    /** Throws if the URL is only the default, and there is a sign of another server. */
    Expectations(Config config, Map<String, String> env) {
        boolean isDefault = config.urls == null;
        if (isDefault) {
            Optional<String> sign = findVariable(env).or(() -> findFile(env));
            if (sign.isPresent()) {
                throw new IllegalArgumentException(refuseDefault(sign.get()));
            }
        }
        List<String> urls = config.baseUrls();
        expectsCluster = !urls.stream().allMatch(urls.get(0)::equalsIgnoreCase);
        expectsSecret = isDefault && (config.secretFile != null || !config.secret.isEmpty());
    }

    /** Describes how a {@code Ticketing-Service} header contradicts an expectation, or returns null. */
    String findMismatch(Url url, String service) {
        if (expectsCluster && lists(service, "standalone")) {
            return "the URL list has several entries, but the server at " + url.text() + " is standalone and "
                    + "shares its locks with no other; list one entry, or only the nodes of one cluster";
        }
        if (expectsSecret && lists(service, "no-secret")) {
            return refuseDefault("a secret is set that this server does not ask for");
        }
        return null;
    }

    private static boolean lists(String service, String word) {
        return !service.isEmpty() && List.of(service.split("[, \t]+")).contains(word);
    }

    private static String refuseDefault(String sign) {
        return "refusing the default URL " + Config.DEFAULT_URL + ", because " + sign
                + "; to choose the servers, " + Config.HOW_TO_SET_URLS;
    }

    private static Optional<String> findVariable(Map<String, String> env) {
        for (String url : Config.urlsIn(env).orElse(List.of())) {
            if (!url.replaceAll("/+$", "").equalsIgnoreCase(Config.DEFAULT_URL)) {
                return Optional.of("TICKETING_URL is set, which only Config.fromEnv() reads");
            }
        }
        return List.of("TICKETING_SERVERS", "TICKETING_ADMIN_SERVERS").stream()
                .filter(name -> !env.getOrDefault(name, "").isEmpty())
                .map(name -> name + " is set, which this library does not read")
                .findFirst();
    }

    private static Optional<String> findFile(Map<String, String> env) {
        return directories(env).stream()
                .flatMap(directory -> FILES.stream().map(directory::resolve))
                .flatMap(path -> describe(path).stream())
                .findFirst();
    }

    private static Optional<String> describe(Path path) {
        try {
            Files.readAttributes(path, BasicFileAttributes.class, LinkOption.NOFOLLOW_LINKS);
            return Optional.of(path + " exists, which this library does not read");
        } catch (AccessDeniedException e) {
            // Switching users can keep the previous user's HOME, so only the system's directory counts.
            if (path.getParent().equals(SYSTEM_DIRECTORY)) {
                return Optional.of(SYSTEM_DIRECTORY + " exists and is not readable");
            }
            return Optional.empty();
        } catch (IOException | SecurityException e) {
            return Optional.empty();
        }
    }

    private static List<Path> directories(Map<String, String> env) {
        var directories = new ArrayList<Path>();
        addIfAbsolute(directories, env.getOrDefault("XDG_CONFIG_HOME", ""), "ticketing");
        String home = env.getOrDefault("HOME", System.getProperty("user.home"));
        addIfAbsolute(directories, home, ".config/ticketing");
        directories.add(SYSTEM_DIRECTORY);
        return directories;
    }

    private static void addIfAbsolute(List<Path> directories, String base, String child) {
        try {
            Path directory = Path.of(base, child);
            if (directory.isAbsolute()) {
                directories.add(directory);
            }
        } catch (InvalidPathException e) {
            // The JVM's file name encoding cannot represent the variable, so it cannot look there.
        }
    }
}
