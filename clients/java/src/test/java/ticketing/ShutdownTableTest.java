package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;
import java.util.logging.Logger;
import java.util.stream.Collectors;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Runs every {@link HoldForm} through every course of a shutdown, concurrently. The lease is 30 s. */
class ShutdownTableTest {
    private static final String STILL_HOLDS = "the client has closed, but still holds ";
    private static final Logger LOGGER = Logger.getLogger("ticketing");

    private final ExecutorService pool = Executors.newCachedThreadPool(Transport::daemon);
    private final List<Cell> cells = new CopyOnWriteArrayList<>();
    private final long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(120);

    private enum Course { CLOSE, SHORT_OUTAGE, LATE_RELEASE, MAXIMUM_HOLD }

    @TestFactory
    List<DynamicTest> lockRenewsUntilItIsReleased() {
        LOGGER.setFilter(entry -> {
            cells.forEach(cell -> cell.collect(entry.getMessage()));
            return false;
        });
        var tests = new ArrayList<DynamicTest>();
        Future<List<String>> exit = pool.submit(ShutdownTableTest::exitWithoutARelease);
        for (HoldForm form : HoldForm.values()) {
            for (Course course : Course.values()) {
                var cell = new Cell(form);
                cells.add(cell);
                tests.add(start(form + ", " + course, () -> cell.run(course)));
            }
            tests.add(start(form + ", EXIT", () -> {
                assertEquals(1, exit.get().stream().filter(stillHolds(form)::equals).count());
                return null;
            }));
        }
        return tests;
    }

    @AfterEach
    void stop() {
        pool.shutdownNow();
        LOGGER.setFilter(null);
    }

    private DynamicTest start(String name, Callable<Void> cell) {
        Future<Void> result = pool.submit(cell);
        return DynamicTest.dynamicTest(name, () -> {
            try {
                result.get(deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
            } catch (ExecutionException | TimeoutException e) {
                throw new AssertionError(name, e); // Surefire does not print the name of a dynamic test.
            }
        });
    }

    private static String stillHolds(HoldForm form) {
        return STILL_HOLDS + form.keys().stream().collect(Collectors.joining("\", \"", "\"", "\""))
                + "; each lock renews until it is released, so release even a lost ticket";
    }

    /** Returns the warnings of {@link Exiting}, once it has exited by itself. */
    private static List<String> exitWithoutARelease() throws Exception {
        try (var server = new MockServer()) {
            List<String> operations = server.acceptEverything();
            Process process = Fixture.java(Exiting.class, List.of(), server.config().urls.get(0)).start();
            try {
                assertEquals(0, process.waitFor(), () -> process.errorReader().lines().toList().toString());
                assertFalse(operations.contains("release"));
                return process.inputReader().lines().toList();
            } finally {
                process.destroyForcibly();
            }
        }
    }

    /** Closes a client under each form, whose work hangs on a daemon thread, and returns from main. */
    static final class Exiting {
        public static void main(String[] args) throws Exception {
            var warnings = new LinkedBlockingQueue<String>();
            LOGGER.setFilter(entry -> {
                if (entry.getMessage().startsWith(STILL_HOLDS)) {
                    warnings.add(entry.getMessage());
                }
                return false;
            });
            var clock = new AtomicLong();
            var pool = Executors.newCachedThreadPool(Transport::daemon);
            var closes = new ArrayList<Future<?>>();
            for (HoldForm form : HoldForm.values()) {
                var client = new Client(new Config().urls(args[0]), clock::get);
                var working = new CompletableFuture<Ticket>();
                pool.submit(() -> {
                    form.run(client, Fixture.DEFAULTS, ticket -> {
                        working.complete(ticket);
                        new CompletableFuture<Void>().join();
                    });
                    return null;
                });
                Ticket ticket = working.get();
                closes.add(pool.submit(client::close));
                ticket.lost().get();
            }
            clock.set(5000);
            for (Future<?> close : closes) {
                close.get();
                System.out.println(warnings.take());
            }
        }
    }

    /** One form and one course, with its own client, server and clock. */
    private static final class Cell extends WarningFixture {
        private final HoldForm form;
        private final CompletableFuture<Ticket> working = new CompletableFuture<>();
        private final CompletableFuture<Void> mayReturn = new CompletableFuture<>();
        private Ticket ticket;

        Cell(HoldForm form) {
            this.form = form;
        }

        /** Keeps this client's warnings about the locks that it holds or has lost. */
        void collect(String warning) {
            boolean isAboutLocks = warning.startsWith(STILL_HOLDS) || warning.contains("lost");
            if (isAboutLocks && threads.contains(Thread.currentThread())) {
                warnings.add(warning);
            }
        }

        Void run(Course course) throws Exception {
            start();
            try {
                var options = course == Course.MAXIMUM_HOLD ? DEFAULTS.maxHold(ofSeconds(35)) : DEFAULTS;
                var pending = begin(options);
                closeUnderWork();
                switch (course) {
                    case CLOSE -> renewAt(10_000);
                    case SHORT_OUTAGE -> renewThroughAnOutage();
                    case LATE_RELEASE -> renewForTwoLeases();
                    case MAXIMUM_HOLD -> reachTheMaximumHold();
                }
                assertEquals(Duration.ZERO, ticket.remaining());
                assertEquals(Optional.of(Loss.CLOSED), ticket.loss());
                mayReturn.complete(null);
                confirmRelease();
                pending.get();
                awaitThreads();
                assertEquals(List.of(), allWarnings());
                assertFalse(server.hasRequest());
                return null;
            } finally {
                mayReturn.complete(null);
                stop();
            }
        }

        private Future<?> begin(LockOptions options) throws Exception {
            var pending = call(() -> {
                form.run(client, options, held -> {
                    working.complete(held);
                    mayReturn.join();
                });
                return null;
            });
            server.expect("acquire").accept();
            for (int count = 0; count < form.advances(); count++) {
                server.expect("advance").accept();
            }
            ticket = working.get();
            return pending;
        }

        private void closeUnderWork() throws Exception {
            var closing = new Thread(client::close);
            closing.start();
            assertEquals(Loss.CLOSED, ticket.lost().get());
            if (form.advances() > 0) {
                // A job reports its stop. The clock must not time that out before the response is read.
                server.expect("advance").accept();
                await(() -> onLoop(client.session.transport.nodes::idleConnections) > 0);
            }
            setClock(5000);
            closing.join();
            assertEquals(stillHolds(form), warnings.take());
        }

        private void renewAt(long time) throws Exception {
            setClock(time);
            server.expect("renew").accept();
            await(() -> ticket.validUntil() == time + 29_950);
            assertTrue(ticket.isRenewing());
        }

        /** One node closes the connection, and the other is silent. */
        private void renewThroughAnOutage() throws Exception {
            setClock(10_000);
            server.expect("renew").http().close();
            server.expect("renew");
            renewAt(12_000);
        }

        private void renewForTwoLeases() throws Exception {
            for (long time = 10_000; time <= 60_000; time += 10_000) {
                renewAt(time);
            }
        }

        private void reachTheMaximumHold() throws Exception {
            renewAt(10_000);
            setClock(35_000);
            String loss = "the closed client has lost its lock on \"" + form + "\": MAX_HOLD";
            assertEquals(loss, warnings.take());
            assertFalse(ticket.isRenewing());
        }
    }
}
