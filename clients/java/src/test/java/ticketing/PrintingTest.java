package ticketing;

import static org.junit.jupiter.api.Assertions.assertFalse;

import java.util.List;
import org.junit.jupiter.api.Test;

class PrintingTest extends Fixture {
    @Test
    void publicTypesPrintNoSecretOrRequestId() throws Exception {
        Config config = server.config().secret("hunter2");
        try (var secured = new Client(config)) {
            var pending = call(() -> secured.acquire("k", DEFAULTS));
            var acquire = server.expect("acquire");
            acquire.grant("7", 30);
            Ticket ticket = pending.get();
            var refused = call(() -> secured.acquire("other", DEFAULTS));
            var second = server.expect("acquire");
            second.refuse(409, "locked");
            var error = failure(TicketingException.Locked.class, refused);

            String printed = List.of(config, secured, ticket, ticket.lost(), error).toString();
            for (String text : List.of("hunter2", acquire.field("request_id"), second.field("request_id"))) {
                assertFalse(printed.contains(text), printed);
            }
            var release = call(ticket::release);
            confirmRelease();
            release.get();
        }
    }
}
