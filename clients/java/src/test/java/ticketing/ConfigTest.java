package ticketing;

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
    void invisibleCharactersAroundASecretAreNamed(@TempDir Path directory) throws Exception {
        var causes = Map.of(
                "hunter2\n", "ends with a line break",
                "hunter2\r", "ends with a line break",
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
    void caFileWithoutUrlsNamesTheVariable() {
        var config = new Config().caFile(Path.of("ca.pem"));
        var error = assertThrows(IllegalArgumentException.class, config::baseUrls);
        assertTrue(error.getMessage().contains("TICKETING_URL and use Config.fromEnv()"));
    }

    @Test
    void environmentListsUrlsAndAnEmptyVariableIsUnset() {
        var config = Config.from(Map.of("TICKETING_URL", "http://a/, http://b",
                "TICKETING_SECRET", "s", "TICKETING_SECRET_FILE", ""));
        assertEquals(List.of("http://a", "http://b"), config.baseUrls());
        assertEquals("s", config.readSecret());
    }
}
