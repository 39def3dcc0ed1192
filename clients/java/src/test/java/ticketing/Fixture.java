package ticketing;

import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.net.InetAddress;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/** The clock advances only when a test advances it, so no request times out unexpectedly. */
@Timeout(60)
abstract class Fixture {
    static final LockOptions DEFAULTS = new LockOptions();

    final AtomicLong clock = new AtomicLong();
    final ExecutorService caller = Executors.newSingleThreadExecutor();
    /** Every thread that the client has created. */
    final List<Thread> threads = new CopyOnWriteArrayList<>();
    volatile boolean isAtThreadLimit;
    MockServer server;
    Client client;

    @BeforeEach
    void start() throws IOException {
        server = new MockServer();
        client = new Client(server.config(), host(InetAddress::getAllByName));
    }

    @AfterEach
    void stop() {
        caller.shutdownNow();
        server.close();
    }

    <T> Future<T> call(Callable<T> task) {
        return caller.submit(task);
    }

    Ticket hold(LockOptions options) throws Exception {
        var pending = call(() -> client.acquire("k", options));
        server.expect("acquire").grant("7", 30);
        return pending.get();
    }

    void confirmRelease() throws Exception {
        server.expect("release").respond(200, "{'released': true}");
    }

    void expectSilence() throws Exception {
        var sentinel = call(() -> client.holders("sentinel"));
        server.expect("watch").respond(200, "{'version': '1', 'holders': []}");
        sentinel.get();
    }

    static <T> T failure(Class<T> type, Future<?> future) {
        return assertInstanceOf(type, assertThrows(ExecutionException.class, future::get).getCause());
    }

    /** Returns the command that runs a class of the tests in its own JVM. */
    static ProcessBuilder java(Class<?> main, List<String> options, String... arguments) {
        var line = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/java", "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path")));
        line.addAll(options);
        line.add(main.getName());
        line.addAll(List.of(arguments));
        return new ProcessBuilder(line);
    }

    Host host(Host.Resolver resolver) {
        return new Host(clock::get, task -> {
            var thread = new Thread(task) {
                @Override
                public void start() {
                    if (isAtThreadLimit) {
                        throw new OutOfMemoryError("unable to create native thread");
                    }
                    super.start();
                }
            };
            thread.setDaemon(true);
            threads.add(thread);
            return thread;
        }, resolver);
    }

    void awaitThreads() throws InterruptedException {
        // The loop can start further threads until it has exited.
        for (int index = 0; index < threads.size(); index++) {
            threads.get(index).join();
        }
    }

    /**
     * Sets the clock once no thread is running code of {@code owner}, and the loop has processed the results.
     * The loop fires timers before it runs tasks, so a timeout could otherwise overtake a result. The work
     * must already have started, on a thread from {@link #host}.
     */
    void setClockAfterHelpers(Class<?> owner, long time) throws InterruptedException {
        for (Thread thread : threads) {
            await(() -> Arrays.stream(thread.getStackTrace())
                    .noneMatch(frame -> frame.getClassName().equals(owner.getName())));
        }
        CompletableFuture.runAsync(() -> clock.set(time), client.session.loop::execute).join();
    }

    /** Renews the only ticket, whose lease of 30 s has just started. */
    void renew(Ticket ticket) throws Exception {
        clock.addAndGet(10_000);
        server.expect("renew").grant("7", 30);
        await(() -> ticket.remaining().toMillis() == 29_950);
    }

    static void await(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) {
            Thread.sleep(5);
        }
    }

    /** Returns the next request, and meanwhile advances the clock through the client's pauses. */
    MockServer.Exchange afterPause(String operation) throws InterruptedException {
        while (!server.hasRequest()) {
            clock.addAndGet(5);
            Thread.sleep(10);
        }
        return server.expect(operation);
    }
}
