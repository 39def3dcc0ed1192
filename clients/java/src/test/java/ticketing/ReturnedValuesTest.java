package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Runs the Java column of conformance/vectors/returned.txt. */
class ReturnedValuesTest {
    @TestFactory
    Stream<DynamicTest> everyShapeHasItsOutcome() throws IOException {
        var rows = Files.readAllLines(Path.of("../../conformance/vectors/returned.txt")).stream()
                .map(line -> line.replaceFirst("#.*", "").strip()).filter(line -> !line.isEmpty())
                .map(line -> line.split(" +")).filter(row -> !row[3].equals("-")).toList();
        assertFalse(rows.isEmpty());
        return rows.stream().flatMap(row -> Stream.of(test(row, false), test(row, true)));
    }

    private static DynamicTest test(String[] row, boolean isJob) {
        String name = row[0] + (isJob ? " in a job" : "");
        return DynamicTest.dynamicTest(name, () -> {
            var run = new Run();
            run.start();
            try {
                assertTimeoutPreemptively(Duration.ofSeconds(60), () -> run.check(row[0], row[3], isJob));
            } catch (AssertionError e) {
                throw new AssertionError(name, e); // Surefire does not print the name of a dynamic test.
            } finally {
                run.shapes.close();
                run.client.close();
                run.stop();
            }
        });
    }

    private static final class Run extends Fixture {
        final Shapes shapes = new Shapes();
        private final CompletableFuture<Ticket> working = new CompletableFuture<>();

        void check(String shape, String outcome, boolean isJob) throws Exception {
            Object value = shapes.build(shape);
            Future<?> result = begin(value, isJob);
            boolean succeeds = List.of("returned", "waited").contains(outcome);
            if (isJob) {
                var report = server.expect("advance");
                assertAwaited(outcome);
                assertEquals(succeeds, !report.body().has("result"), "the job is recorded");
                report.respond(200, "{'number': 1, 'token': 7, 'label': '', 'due': 0}");
            }
            if (!outcome.equals("expires")) {
                var release = server.expect("release");
                assertAwaited(outcome);
                release.respond(200, "{'released': true}");
            }
            switch (outcome) {
                case "returned", "waited" -> assertSame(value, result.get());
                case "failed" -> failure(CompletionException.class, result);
                case "refused" -> assertRefusal(result, "wrap it in an object");
                case "expires" -> {
                    assertRefusal(result, "the lease is left to expire");
                    assertAwaited(outcome);
                    assertEquals(Duration.ZERO, working.get().remaining());
                    clock.addAndGet(15_000);
                    expectSilence();
                }
                default -> throw new AssertionError("unknown outcome " + outcome);
            }
            assertFalse(shapes.isConsumed);
            assertEquals(succeeds ? shapes.streams : 0, shapes.openStreams);
        }

        private Future<?> begin(Object value, boolean isJob) throws Exception {
            Client.Work<Object, RuntimeException> work = ticket -> {
                working.complete(ticket);
                return value;
            };
            var result = call(() -> isJob ? client.once("k", 1, new OnceOptions(), work).value().orElse(null)
                    : client.withLock("k", DEFAULTS, work));
            server.expect("acquire").grant("7", 30);
            if (isJob) {
                server.expect("advance").respond(200, "{'number': 0, 'token': 0, 'label': '', 'due': 0}");
            }
            return result;
        }

        private void assertAwaited(String outcome) {
            shapes.pending.forEach(future -> assertEquals(!outcome.equals("returned"), future.isDone()));
        }

        private static void assertRefusal(Future<?> result, String text) {
            String message = failure(IllegalArgumentException.class, result).getMessage();
            assertTrue(message.contains(text), message);
        }
    }
}
