package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** No request goes to the default URL, whose port may belong to any program. */
class ExpectationsTest extends Fixture {
    private static final String OPEN = "standalone, no-secret";
    private static final String SERVERS = "TICKETING_SERVERS";

    @TempDir
    Path home;

    private Expectations create(Config config, String variable, String value) {
        return new Expectations(config, Map.of("HOME", home.toString(), variable, value));
    }

    private String mismatch(Config config, String header) {
        return create(config, SERVERS, "").findMismatch(Url.parse(config.baseUrls().get(0)), header);
    }

    private void assertRefused(String sign, String variable, String value) {
        var error = assertThrows(IllegalArgumentException.class, () -> create(new Config(), variable, value));
        assertContains(sign, error.getMessage());
        assertContains("set TICKETING_URL and use Config.fromEnv()", error.getMessage());
    }

    private static void assertContains(String part, String message) {
        assertTrue(message.contains(part), message);
    }

    private MockServer.Exchange expectAtStandalone(String operation) throws InterruptedException {
        MockServer.Exchange exchange = server.expect(operation);
        exchange.http().getResponseHeaders().add("Ticketing-Service", "new, standalone");
        return exchange;
    }

    private void assertSeveralRefused(Future<?> call) {
        String message = failure(IllegalArgumentException.class, call).getMessage();
        assertTrue(message.matches(".*several entries.*/a is standalone.*list one entry.*"), message);
    }

    private void confirmCancel(MockServer.Exchange acquire) throws Exception {
        MockServer.Exchange cancel = expectAtStandalone("cancel");
        assertEquals(acquire.node(), cancel.node());
        assertEquals(acquire.field("request_id"), cancel.field("request_id"));
        cancel.respond(200, "{'cancelled': 'hold'}");
    }

    @Test
    void acquireRefusesAStandaloneServerAmongSeveralAndLeavesNothingThere() throws Exception {
        List<Callable<?>> calls = List.of(
                () -> client.tryAcquire("k", DEFAULTS),
                () -> client.withLock("k", DEFAULTS.waitFor(LockOptions.MAX_WAIT), ticket -> fail()),
                () -> client.once("k", 1, new OnceOptions(), ticket -> fail()),
                () -> client.lock("k", DEFAULTS).tryLock(),
                () -> {
                    client.runAsLeader("k", DEFAULTS, ticket -> fail());
                    return null;
                });
        for (Callable<?> task : calls) {
            Future<?> pending = call(task);
            MockServer.Exchange acquire = expectAtStandalone("acquire");
            acquire.grant("7", 30);
            confirmCancel(acquire);
            assertSeveralRefused(pending);
            for (String code : List.of("still_waiting", "unavailable")) {
                pending = call(task);
                acquire = expectAtStandalone("acquire");
                acquire.respond(409, "{'code': '" + code + "', 'definite': false}");
                confirmCancel(acquire);
                assertSeveralRefused(pending);
            }
            for (var refusal : Map.of(409, "locked", 401, "unauthorized").entrySet()) {
                pending = call(task);
                expectAtStandalone("acquire").refuse(refusal.getKey(), refusal.getValue());
                assertSeveralRefused(pending);
            }
        }
    }

    @Test
    void queryOrWatchRefusesAStandaloneServerAmongSeveral() throws Exception {
        Watch watch = client.watch("k");
        List<Callable<?>> calls = List.of(() -> client.holders("k"), watch::next, watch::nextOrStale);
        for (Callable<?> task : calls) {
            Future<?> pending = call(task);
            expectAtStandalone("watch").respond(200, "{'version': '1', 'holders': []}");
            assertSeveralRefused(pending);
        }
    }

    @Test
    void oneEntryARepeatedEntryAndAClusterAreAccepted() {
        assertNull(mismatch(new Config().urls("http://localhost"), OPEN));
        assertNull(mismatch(new Config().urls("http://a", "http://A/"), OPEN));
        assertNull(mismatch(new Config().urls("http://a", "http://b"), "no-secret"));
    }

    @Test
    void defaultUrlIsRefusedAtAnySignOfAnotherConfiguration() throws Exception {
        assertRefused("TICKETING_SERVERS is set", SERVERS, "locks.example");
        Path file = Files.createDirectories(home.resolve(".config/ticketing")).resolve("client.toml");
        Files.createFile(file);
        assertRefused(file + " exists", SERVERS, "");
        assertNotNull(create(new Config().urls(Config.DEFAULT_URL), SERVERS, "locks.example"));
    }

    @Test
    void unreadUrlVariableIsRefusedUnlessItNamesTheDefault() {
        String variable = "TICKETING_URL";
        String urls = Config.DEFAULT_URL + ",https://locks.example";
        assertRefused("TICKETING_URL is set", variable, urls);
        assertNotNull(create(Config.from(Map.of(variable, urls)), variable, urls));
        assertNotNull(create(new Config(), variable, " HTTP://127.0.0.1:5280/,"));
        assertNotNull(create(new Config(), variable, ""));
    }

    @Test
    void defaultServerThatDoesNotAskForTheSecretIsRefused() {
        var withSecret = new Config().secret("secret");
        assertContains("does not ask for", mismatch(withSecret, OPEN));
        assertNull(mismatch(new Config(), OPEN));
        assertNull(mismatch(withSecret, "standalone"));
        assertNull(mismatch(withSecret.urls(Config.DEFAULT_URL), OPEN));
    }
}
