package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;

/** A pause of the process can stop the loop after it has read its connections, and before it sends. */
class PauseTest extends Fixture {
    /** A task that stops the loop. */
    private static final class Pause implements Runnable {
        final CompletableFuture<Void> start = new CompletableFuture<>();
        final CompletableFuture<Void> end = new CompletableFuture<>();

        @Override
        public void run() {
            start.complete(null);
            end.join();
        }
    }

    @Test
    void connectionThatClosedDuringAPauseDoesNotHideABreak() throws Exception {
        Ticket ticket = hold(DEFAULTS);
        // The first pause puts the second and the release into one turn of the loop.
        var first = new Pause();
        client.session.loop.execute(first);
        first.start.get();
        var second = new Pause();
        client.session.loop.execute(second);
        var release = new FutureTask<>(ticket::release);
        Thread releasing = Transport.daemon(release);
        releasing.start();
        await(() -> releasing.getState() == Thread.State.WAITING);
        first.end.complete(null);
        second.start.get();

        var address = new InetSocketAddress("127.0.0.1", server.port());
        server.close();
        server = new MockServer(HttpServer.create(address, 0));
        clock.addAndGet(1000);
        second.end.complete(null);
        server.expect("release").respond(200, "{'released': false}");
        assertEquals(Ticket.Release.NOT_HELD, release.get());
    }
}
