package ticketing;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Supplier;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;

/** Collects the client's warnings, and makes calls fail at exact times. */
abstract class WarningFixture extends Fixture {
    static final String SILENCE_HINT = "a silent node may be in quarantine after a crash, without a leader,"
            + " overloaded or not a Ticketing server; check its /readyz";

    final BlockingQueue<String> warnings = new LinkedBlockingQueue<>();
    private final Logger logger = Logger.getLogger("ticketing");
    private final List<Socket> reserved = new ArrayList<>();

    @BeforeEach
    void captureWarnings() throws Exception {
        Thread callerThread = call(Thread::currentThread).get();
        logger.setFilter(entry -> {
            // The clients of earlier tests may still be running.
            if (Thread.currentThread() == callerThread || threads.contains(Thread.currentThread())) {
                warnings.add(entry.getMessage());
            }
            return false;
        });
    }

    @AfterEach
    void restoreLogger() throws IOException {
        logger.setFilter(null);
        for (Socket socket : reserved) {
            socket.close();
        }
    }

    void connect(String... urls) {
        client = new Client(new Config().urls(urls), host(InetAddress::getAllByName));
    }

    String url(String node) {
        return "http://127.0.0.1:" + server.port() + "/" + node;
    }

    /** Returns a URL that refuses connections. */
    String deadUrl() throws IOException {
        var socket = new Socket();
        reserved.add(socket);
        socket.bind(new InetSocketAddress("127.0.0.1", 0));
        return "http://127.0.0.1:" + socket.getLocalPort();
    }

    <T> T onLoop(Supplier<T> task) {
        return CompletableFuture.supplyAsync(task, client.session.loop::execute).join();
    }

    /** Also wakes the loop. */
    void setClock(long time) {
        onLoop(() -> clock.getAndSet(time));
    }

    /** Starts a query without a deadline. */
    Call query() {
        var payload = new Call.Payload(new Fields().add("key", "k"), Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request("watch", isRetry -> payload, Reply::hasState, Call::unlessBusy);
        return new Call(client.session.transport, request, 0, Call.NEVER);
    }

    void awaitFailure(Call call, String text) throws InterruptedException {
        await(() -> onLoop(call::describeFailure).contains(text));
    }

    /** Cancels a call as its caller would, and returns its failures. */
    String giveUp(Call call) {
        call.abort();
        call.result.join();
        return call.describeFailure();
    }

    /** Makes a call that fails at the nodes a and b, with a detail that names the time, and gives it up. */
    void failAt(long time) throws Exception {
        setClock(time);
        Call call = query();
        server.expect("watch").respond(500, "{'code': 'internal', 'definite': false, 'detail': 'first'}");
        server.expect("watch").respond(500,
                "{'code': 'internal', 'definite': false, 'detail': 'at " + time + " ms'}");
        awaitFailure(call, " ms");
        giveUp(call);
    }

    /** Closes the client, and returns every warning that it has logged. */
    List<String> allWarnings() throws InterruptedException {
        client.close();
        awaitThreads();
        return List.copyOf(warnings);
    }
}
