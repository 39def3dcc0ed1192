package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Optional;
import org.junit.jupiter.api.Test;

class WatchTest extends Fixture {
    private static final String FREE = "{'version': '1', 'holders': []}";

    @Test
    void watchReturnsOnlyChanges() throws Exception {
        Watch watch = client.watch("k");
        var states = call(() -> List.of(watch.next().holders(), watch.next().holders()));
        String held = "{'version': '1', 'holders': [{'token': 7, 'slot': 1, 'limit': 2, 'age': 3}]}";
        server.expect("watch").respond(200, held);
        server.expect("watch").respond(200, held);
        var request = server.expect("watch");
        assertEquals("1", request.field("version"));
        request.respond(200, "{'version': '2', 'holders': []}");
        var holder = new KeyState.Holder(7, 1, 2, "", ofSeconds(3), false);
        assertEquals(List.of(List.of(holder), List.of()), states.get());
    }

    @Test
    void frozenNodeDoesNotMakeTheViewStaleButAnOutageDoesOnce() throws Exception {
        Watch watch = client.watch("k");
        var first = call(watch::nextOrStale);
        server.expect("watch").respond(200, FREE);
        var free = Optional.of(first.get().orElseThrow());
        var stale = call(watch::nextOrStale);
        assertEquals("4", server.expect("watch").field("wait"));
        clock.addAndGet(6000);
        var retry = server.expect("watch");
        assertEquals("0", retry.field("wait"));
        clock.addAndGet(1000);
        retry.respond(200, FREE);
        assertEquals("4", server.expect("watch").field("wait"));
        clock.addAndGet(8999);
        server.expect("watch");
        assertFalse(stale.isDone());
        clock.addAndGet(1);
        assertEquals(Optional.empty(), stale.get());

        var recovered = call(watch::nextOrStale);
        assertEquals("0", server.expect("watch").field("wait"));
        clock.addAndGet(60_000);
        server.expect("watch").respond(200, FREE);
        assertEquals(free, recovered.get());
    }

    @Test
    void viewThatWasNeverConfirmedBecomesStale() throws Exception {
        var stale = call(client.watch("k")::nextOrStale);
        server.expect("watch");
        clock.addAndGet(9000);
        assertEquals(Optional.empty(), stale.get());
    }

    @Test
    void slowCallerIsNotToldThatTheViewIsStale() throws Exception {
        Watch watch = client.watch("k");
        for (String version : List.of("1", "2")) {
            var state = call(watch::nextOrStale);
            server.expect("watch").respond(200, FREE.replace("1", version));
            assertTrue(state.get().isPresent());
            clock.addAndGet(60_000);
        }
    }
}
