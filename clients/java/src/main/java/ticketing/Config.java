package ticketing;

import static ticketing.LockOptions.check;

import java.io.BufferedInputStream;
import java.io.FileInputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The settings of a {@link Client}. Each method returns a modified copy. */
public final class Config {
    static final String DEFAULT_URL = "http://127.0.0.1:5280";
    static final String HOW_TO_SET_URLS = "call Config.urls, or set TICKETING_URL and use Config.fromEnv()";

    /** Null selects the default. */
    List<String> urls;
    String secret = "";
    Path secretFile;
    Path caFile;
    long pollSeconds = 10;

    /**
     * Creates the settings for a local server without a secret. Unless {@link #urls} is set, a client refuses
     * them if there is a sign of another server.
     */
    public Config() { }

    /**
     * Reads {@code TICKETING_URL} (separated by commas or whitespace), {@code TICKETING_SECRET},
     * {@code TICKETING_SECRET_FILE} and {@code TICKETING_TLS_CA}. A client refuses a {@code TICKETING_URL}
     * that is set but empty, unless {@link #urls} replaces it.
     */
    public static Config fromEnv() {
        return from(System.getenv());
    }

    static Config from(Map<String, String> env) {
        Function<String, Optional<String>> read =
                name -> Optional.ofNullable(env.get("TICKETING_" + name)).filter(value -> !value.isEmpty());
        var config = new Config();
        config.urls = urlsIn(env).orElse(null);
        return config.secret(read.apply("SECRET").orElse(""))
                .secretFile(read.apply("SECRET_FILE").map(Path::of).orElse(null))
                .caFile(read.apply("TLS_CA").map(Path::of).orElse(null));
    }

    /** Returns the entries of {@code TICKETING_URL}, if it is set. */
    static Optional<List<String>> urlsIn(Map<String, String> env) {
        return Optional.ofNullable(env.get("TICKETING_URL"))
                .map(list -> Stream.of(list.split("[,\\s]+")).filter(url -> !url.isEmpty()).toList());
    }

    /**
     * Sets the URL of one standalone server or load balancer, or those of the nodes of one cluster. With
     * several, a call that reaches a standalone server throws {@link IllegalArgumentException}.
     */
    public Config urls(String... values) {
        return with(copy -> copy.urls = List.of(values));
    }

    /** Sets the shared secret, or a secret from the server's credentials file. */
    public Config secret(String value) {
        return with(copy -> copy.secret = value);
    }

    /** Sets a file with the secret. The client reads it again when a server refuses the secret. */
    public Config secretFile(Path value) {
        return with(copy -> copy.secretFile = value);
    }

    /** Sets a PEM file of the CAs to trust instead of the JVM's. */
    public Config caFile(Path value) {
        return with(copy -> copy.caFile = value);
    }

    /** Sets the longest that one request waits, from 1 to 20 s. The default is 10 s. */
    public Config poll(Duration value) {
        return with(copy -> copy.pollSeconds = LockOptions.seconds("poll", value, 1, 20));
    }

    private Config with(Consumer<Config> change) {
        var copy = new Config();
        copy.urls = urls;
        copy.secret = secret;
        copy.secretFile = secretFile;
        copy.caFile = caFile;
        copy.pollSeconds = pollSeconds;
        change.accept(copy);
        return copy;
    }

    List<String> baseUrls() {
        if (urls == null) {
            check(caFile == null, "a CA file is set, but the default URL " + DEFAULT_URL + " does not use "
                    + "https; to give the https URL of each server's listen-http address, "
                    + HOW_TO_SET_URLS);
            return List.of(DEFAULT_URL);
        }
        check(!urls.isEmpty(), "the list of URLs is empty; if it comes from TICKETING_URL, list the servers "
                + "there or unset it");
        var bases = new ArrayList<String>();
        for (String url : urls) {
            // The text stays out of the message because it may contain a password.
            check(url.matches("(?i)https?://[^/@?#][^@?#]*") && Url.parse(url) != null,
                    "URL " + (bases.size() + 1) + " must have the form http[s]://HOST[:PORT][/PATH]");
            check(Url.parse(url).port() <= 65_535, "the port of " + url + " is out of range");
            check(caFile == null || Url.parse(url).isSecure(),
                    "a CA file is set, but " + url + " is not https");
            bases.add(url.replaceAll("/+$", ""));
        }
        return bases;
    }

    SSLContext sslContext() {
        if (caFile == null) {
            try {
                return SSLContext.getDefault();
            } catch (GeneralSecurityException e) {
                throw new IllegalArgumentException("cannot load the JVM's TLS settings: " + e, e);
            }
        }
        try (var file = new FileInputStream(caFile.toFile())) {
            // Without the buffer, some JDKs seek in the file, which fails on a pipe.
            byte[] content = new BufferedInputStream(file).readAllBytes();
            var store = KeyStore.getInstance(KeyStore.getDefaultType());
            store.load(null, null);
            for (var certificate : CaFile.parse(content)) {
                store.setCertificateEntry("ca" + store.size(), certificate);
            }
            var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(store);
            var context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            return context;
        } catch (IOException e) {
            throw new IllegalArgumentException("cannot read the CA file: " + e.getMessage(), e);
        } catch (GeneralSecurityException e) {
            String message = "cannot read the CA file " + caFile + ": " + e.getMessage();
            throw new IllegalArgumentException(message, e);
        }
    }

    String readSecret() {
        String value = secret;
        if (secretFile != null) {
            check(secret.isEmpty(), "set either a secret or a secret file, not both");
            try (var input = new BufferedInputStream(new FileInputStream(secretFile.toFile()))) {
                value = new String(input.readNBytes(4099), StandardCharsets.UTF_8)
                        .replaceFirst("\r?\n\\z", "");
            } catch (IOException e) {
                throw new IllegalArgumentException("cannot read the secret file: " + e.getMessage(), e);
            }
            check(!value.isEmpty(), "the secret file " + secretFile + " is empty");
        }
        check(!value.startsWith("\ufeff"), "the secret starts with a byte order mark (BOM); remove it");
        // This precedes the line breaks, which a UTF-16 file also seems to have inside.
        check(value.matches("[ -~\r\n]{0,4096}"), "the secret must be at most 4096 printable ASCII "
                + "characters, and a secret file must be UTF-8");
        check(!value.endsWith("\n") && !value.endsWith("\r"), "the secret ends with a line break; remove it");
        check(!value.contains("\n") && !value.contains("\r"), "the secret has a line break inside, which no "
                + "HTTP header can carry; use a secret of one line");
        return value;
    }
}
