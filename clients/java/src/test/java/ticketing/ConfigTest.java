package ticketing;

import static java.nio.charset.StandardCharsets.UTF_16;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ConfigTest {
    @Test
    void invalidSettingsAreRefusedWithoutShowingSecrets() {
        var base = new Config();
        for (Config config : List.of(
                base.urls(),
                base.urls("127.0.0.1:5280"),
                base.urls("http://my_host.test:port"),
                base.urls("http://my_host.test:65536"),
                base.urls("http://user:hunter2@127.0.0.1:1"),
                base.secret("hunter2\n"),
                base.secret("hunter2").secretFile(Path.of("pom.xml")),
                base.secretFile(Path.of("missing")),
                base.urls("https://127.0.0.1:1").caFile(Path.of("pom.xml")))) {
            var error = assertThrows(IllegalArgumentException.class, () -> new Client(config));
            assertFalse(error.getMessage().contains("hunter2"));
        }
    }

    @Test
    void invisibleCharactersInASecretAreNamed(@TempDir Path directory) throws Exception {
        var causes = Map.of(
                "hunter2\n", "ends with a line break",
                "hunter2\r", "ends with a line break",
                "hunter\n2", "line break inside",
                "hunter\r\n2", "line break inside",
                "h\0\r\0\n\0", "must be UTF-8",
                "\ufeffhunter2", "starts with a byte order mark");
        for (String secret : causes.keySet()) {
            Path file = Files.writeString(directory.resolve("secret"), secret + "\r\n");
            for (Config config : List.of(new Config().secret(secret), new Config().secretFile(file))) {
                var error = assertThrows(IllegalArgumentException.class, () -> new Client(config));
                assertTrue(error.getMessage().contains(causes.get(secret)), error.getMessage());
            }
        }
    }

    @Test
    void unreadableCaFileNamesTheFormat(@TempDir Path directory) throws Exception {
        String pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for (byte[] content : List.of(pem.getBytes(UTF_16), new byte[0])) {
            var config = new Config().caFile(Files.write(directory.resolve("ca.pem"), content));
            var error = assertThrows(IllegalArgumentException.class, config::sslContext);
            assertTrue(error.getMessage().contains("must be PEM in UTF-8"), error.getMessage());
        }
    }

    @Test
    void schemeMayBeInUpperCase() {
        var config = new Config().urls("HTTPS://a").caFile(Path.of("ca.pem"));
        Url url = Url.parse(config.baseUrls().get(0));
        assertTrue(url.isSecure());
        assertEquals(443, url.port());
        assertFalse(Url.parse(new Config().urls("HTTP://a").baseUrls().get(0)).isSecure());
        assertThrows(IllegalArgumentException.class, config.urls("HTTP://a")::baseUrls);
    }

    @Test
    void environmentMayListUrlsOnSeparateLines() {
        var config = Config.from(Map.of("TICKETING_URL", "http://a\nhttp://b,\r\n\thttp://c\n"));
        assertEquals(List.of("http://a", "http://b", "http://c"), config.baseUrls());
    }

    @Test
    void emptyUrlVariableIsRefusedUnlessItIsReplaced() {
        for (String list : List.of("", " \n", ",")) {
            var config = Config.from(Map.of("TICKETING_URL", list));
            var error = assertThrows(IllegalArgumentException.class, config::baseUrls);
            assertTrue(error.getMessage().contains("is empty; if it comes from TICKETING_URL"));
            assertEquals(List.of("http://a"), config.urls("http://a").baseUrls());
        }
        assertEquals(List.of(Config.DEFAULT_URL), Config.from(Map.of()).baseUrls());
    }

    @Test
    void caFileWithoutUrlsNamesTheVariable() {
        var config = new Config().caFile(Path.of("ca.pem"));
        var error = assertThrows(IllegalArgumentException.class, config::baseUrls);
        assertTrue(error.getMessage().contains("TICKETING_URL and use Config.fromEnv()"));
    }

    @Test
    void environmentListsUrlsAndAnEmptySecretFileIsUnset() {
        var config = Config.from(Map.of("TICKETING_URL", "http://a/, http://b",
                "TICKETING_SECRET", "s", "TICKETING_SECRET_FILE", ""));
        assertEquals(List.of("http://a", "http://b"), config.baseUrls());
        assertEquals("s", config.readSecret());
    }
}
