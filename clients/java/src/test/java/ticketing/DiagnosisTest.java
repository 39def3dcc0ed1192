package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;

/** The causes and hints in errors and warnings. */
class DiagnosisTest extends WarningFixture {
    private static int count(String text, String message) {
        return message.split(Pattern.quote(text), -1).length - 1;
    }

    private static void assertHints(int silence, int url, String message) {
        var counts = List.of(count(SILENCE_HINT, message), count("check the URL's scheme and port", message));
        assertEquals(List.of(silence, url), counts, message);
    }

    @Test
    void hintAboutASilentNodeReplacesTheOneAboutTheUrl() throws Exception {
        connect(url("a"), deadUrl());
        var pending = call(() -> client.holders("k"));
        server.expect("watch");
        setClock(2000);
        assertHints(1, 0, warnings.take());
        afterPause("watch");
        setClock(5000);
        String message = failure(TicketingException.Unavailable.class, pending).getMessage();
        assertTrue(message.contains("/a: no response") && message.contains("ConnectException"), message);
        assertHints(1, 0, message);
    }

    @Test
    void warningHasTheHintAboutTheUrlUntilTheApiResponds() throws Exception {
        connect(url("a"));
        for (long time : new long[] {0, 2000}) {
            setClock(time);
            Call call = query();
            server.expect("watch").respond(403, "<html>");
            awaitFailure(call, "403");
            assertHints(0, 1, giveUp(call));
        }
        assertHints(0, 1, warnings.take());
        expectSilence();
        assertHints(0, 0, giveUp(query()));
    }

    @Test
    void nodeThatWasSentNothingIsNotSilent() throws Exception {
        try (var listener = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            connect("https://127.0.0.1:" + listener.getLocalPort());
            Call call = query();
            try (var connection = listener.accept()) {
                assertTrue(connection.getInputStream().read() >= 0);
                setClock(2000);
                String warning = warnings.take();
                assertFalse(warning.contains(SILENCE_HINT), warning);
                giveUp(call);
            }
        }
    }

    @Test
    void attemptThatTheDeadlineCutsShortLeavesItsNodeAsItWas() throws Exception {
        for (long deadline : new long[] {1000, 3000}) {
            connect(url("a"));
            clock.set(0);
            var pending = call(() -> client.watch("k").next(deadline));
            server.expect("watch");
            if (deadline > 2000) {
                setClock(2000);
                server.expect("watch");
            }
            setClock(deadline);
            String message = failure(TicketingException.Unavailable.class, pending).getMessage();
            assertEquals(deadline > 2000, message.contains(SILENCE_HINT), message);
        }
    }

    @Test
    void laterFailureOfANodeEndsItsSilence() throws Exception {
        connect(url("a"));
        Call call = query();
        server.expect("watch");
        setClock(2000);
        server.expect("watch").respond(403, "<html>");
        awaitFailure(call, "403");
        assertHints(0, 1, giveUp(call));
    }

    @Test
    void failedAcquireAndCancelShareOneHint() throws Exception {
        var pending = call(() -> client.acquire("k", DEFAULTS));
        server.expect("acquire");
        setClock(5000);
        server.expect("cancel");
        setClock(10_000);
        assertHints(1, 0, failure(TicketingException.Indeterminate.class, pending).getMessage());
    }

    @Test
    void silentNodeStaysListedAmongManyFailures() throws Exception {
        String last = deadUrl();
        connect(url("a"), deadUrl(), deadUrl(), deadUrl(), last);
        Call call = query();
        server.expect("watch");
        setClock(2000);
        awaitFailure(call, last + ": ");
        String message = giveUp(call);
        assertTrue(message.startsWith(url("a") + ": no response; "), message);
        assertEquals(4, count("http://", message), message);
        assertHints(1, 0, message);
    }
}
