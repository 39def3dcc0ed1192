package ticketing;

import static java.time.Duration.ofDays;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class ReporterTest extends Fixture {
    private static final String OLD = "{'number': 4, 'token': 3, 'label': ''}";
    private static final String DUE = "{'number': 4, 'token': 3, 'label': '', 'due': 0, 'failure': null}";
    private static final String RECORDED = "{'number': 5, 'token': 7, 'label': '', 'due': 0}";

    private final Logger logger = Logger.getLogger("ticketing");
    private final BlockingQueue<String> log = new LinkedBlockingQueue<>();

    /** Runs a job whose work exits the JVM. */
    static final class Exiting {
        public static void main(String[] args) throws Exception {
            new Client(new Config().urls(args[0])).once("k", 5, new OnceOptions(), ticket -> {
                System.exit(0);
                return null;
            });
        }
    }

    /** Runs a job whose own stack does not show that the JVM is exiting. */
    static final class ExitingElsewhere {
        public static void main(String[] args) throws Exception {
            new Client(new Config().urls(args[0])).once("k", 5, new OnceOptions(), ticket -> {
                new Thread(() -> System.exit(0)).start();
                return new CompletableFuture<>().get();
            });
        }
    }

    /** Runs a job that finishes during the JVM's shutdown, with the hook that REFERENCE.md shows. */
    static final class Draining {
        public static void main(String[] args) {
            var client = new Client(new Config().urls(args[0]));
            var executor = Executors.newSingleThreadExecutor();
            Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                try (client) {
                    executor.shutdown();
                    executor.awaitTermination(25, TimeUnit.SECONDS);
                } catch (InterruptedException e) {
                    Thread.currentThread().interrupt();
                }
            }));
            executor.submit(() -> client.once("k", 5, new OnceOptions(), ticket -> {
                System.out.println("working");
                return System.in.read();
            }));
        }
    }

    @BeforeEach
    void captureLog() {
        logger.setFilter(entry -> !log.add(entry.getLevel() + " " + entry.getMessage()));
    }

    @AfterEach
    void restoreLogger() {
        logger.setFilter(null);
    }

    private OnceOptions options(LockOptions lock) {
        return new OnceOptions(lock, false, null, null, null, () -> Instant.ofEpochMilli(clock.get()));
    }

    private Future<OnceResult<Object>> start(OnceOptions options, String checkpoint,
            Client.Work<Object, Exception> work) throws Exception {
        var pending = call(() -> client.once("k", 5, options, work));
        answerRead(checkpoint);
        return pending;
    }

    private void answerRead(String checkpoint) throws Exception {
        server.expect("acquire").grant("7", 30);
        var read = server.expect("advance");
        assertFalse(read.body().has("due"));
        read.respond(200, checkpoint);
    }

    private MockServer.Exchange expectReport(String result, String reason, String due) throws Exception {
        var report = server.expect("advance");
        var fields = Stream.of("number", "result", "reason", "due")
                .map(name -> report.body().has(name) ? report.field(name) : null);
        assertEquals(Arrays.asList("5", result, reason, due), fields.toList());
        return report;
    }

    private void confirmFailure(String reason) throws Exception {
        expectReport("failure", reason, null).respond(200, DUE);
        confirmRelease();
    }

    @Test
    void failureIsReportedByItsClassBeforeTheRelease() throws Exception {
        var error = new StackOverflowError("hunter2");
        var thrown = start(options(DEFAULTS), DUE, ticket -> {
            throw error;
        });
        confirmFailure("java.lang.StackOverflowError");
        assertSame(error, failure(Error.class, thrown));
        var future = CompletableFuture.failedFuture(new IOException("hunter2"));
        var returned = start(options(DEFAULTS), DUE, ticket -> future);
        confirmFailure("java.io.IOException");
        failure(CompletionException.class, returned);
    }

    @Test
    void reasonIsCutBetweenCharacters() {
        String letter = Character.toString(0x10400);
        assertEquals("x" + letter.repeat(31), Reporter.truncate("x" + letter.repeat(40)));
    }

    @Test
    void stoppedWorkIsAFailure() throws Exception {
        var interrupted = start(options(DEFAULTS), DUE, ticket -> {
            Thread.currentThread().interrupt();
            return 1;
        });
        confirmFailure("stopped");
        failure(InterruptedException.class, interrupted);
        var late = start(options(DEFAULTS.maxHold(ofSeconds(1))), DUE, ticket -> clock.addAndGet(1000));
        confirmFailure("stopped");
        failure(TicketingException.Unrecorded.class, late);
        var closed = start(options(DEFAULTS), DUE, ticket -> {
            new Thread(client::close).start();
            return new CompletableFuture<>().get();
        });
        confirmFailure("stopped");
        assertEquals(Loss.CLOSED, failure(TicketingException.Lost.class, closed).reason());
    }

    @Test
    void unansweredReportWarnsAfterFiveSecondsAndChangesNoResult() throws Exception {
        // The maximum hold passes during the report.
        var options = options(DEFAULTS.maxHold(ofSeconds(1)));
        var failed = start(options, DUE, ticket -> {
            throw new IOException();
        });
        expectReport("failure", "java.io.IOException", null);
        clock.addAndGet(5000);
        confirmRelease();
        failure(IOException.class, failed);
        awaitLog("WARNING the failure of number 5 of k may not be recorded");

        var ran = start(options.atMostOnce(), DUE, ticket -> 1);
        expectReport("start", null, null).respond(200, RECORDED);
        expectReport(null, null, null).refuse(503, "storage_failed");
        confirmRelease();
        assertEquals(OnceResult.Status.RAN, ran.get().status());
        awaitLog("WARNING the success of number 5 of k may not be recorded: storage_failed");
    }

    private void awaitLog(String start) throws InterruptedException {
        String line;
        do {
            line = log.take();
        } while (line.contains("retrying"));
        assertTrue(line.startsWith(start), line);
    }

    @Test
    void hangingWorkIsReportedAtItsMaximumHold() throws Exception {
        var hang = new CompletableFuture<Void>();
        var pending = start(options(DEFAULTS.maxHold(ofSeconds(1))), DUE, ticket -> {
            clock.addAndGet(1000);
            ticket.remaining();
            return hang.join();
        });
        expectReport("failure", "stopped", null).respond(200, DUE);
        hang.complete(null);
        confirmRelease();
        failure(TicketingException.Unrecorded.class, pending);
    }

    @Test
    void hangingWorkIsAWarningWhenItsLeaseExpires() throws Exception {
        var hang = new CompletableFuture<Void>();
        var pending = start(options(DEFAULTS), DUE, ticket -> {
            clock.addAndGet(ofHours(1).toMillis());
            ticket.remaining();
            return hang.join();
        });
        expectReport("failure", "stopped", null).refuse(409, "not_held");
        awaitLog("WARNING the failure of number 5 of k may not be recorded: not_held");
        hang.complete(null);
        confirmRelease();
        failure(TicketingException.Unrecorded.class, pending);
    }

    @Test
    void workThatReturnedInTimeIsNoFailureIfItsRecordOutlastsTheTicket() throws Exception {
        var pending = start(options(DEFAULTS.maxHold(ofSeconds(1))), DUE, ticket -> 1);
        expectReport(null, null, null);
        clock.addAndGet(1000);
        confirmRelease();
        failure(TicketingException.Unrecorded.class, pending);
    }

    @Test
    void everyReportCountsItsDueTimeFromNow() throws Exception {
        var options = options(DEFAULTS).expectNext(ofHours(1));
        var started = start(options.atMostOnce(), DUE, ticket -> clock.addAndGet(3000));
        var read = server.expect("advance");
        assertEquals(List.of("0", "3600"), List.of(read.field("number"), read.field("due")));
        read.respond(200, DUE);
        expectReport("start", null, "3600").respond(200, RECORDED);
        expectReport(null, null, "3603").respond(200, RECORDED);
        confirmRelease();
        assertEquals(OnceResult.Status.RAN, started.get().status());
        var plain = start(options, DUE.replace("'due': 0", "'due': 9"), ticket -> clock.addAndGet(3000));
        expectReport(null, null, "3606").respond(200, RECORDED);
        confirmRelease();
        assertEquals(OnceResult.Status.RAN, plain.get().status());
    }

    @Test
    void expectNextNeedsAValidDurationAndANewServer() throws Exception {
        for (Duration invalid : List.of(Duration.ZERO, ofSeconds(-1), ofMillis(1500), ofDays(20_000))) {
            assertThrows(IllegalArgumentException.class, () -> new OnceOptions().expectNext(invalid));
        }
        var pending = start(new OnceOptions().expectNext(ofHours(1)), OLD, ticket -> {
            throw new AssertionError("the work ran");
        });
        confirmRelease();
        failure(TicketingException.Unsupported.class, pending);
    }

    @Test
    void onlyAnExactRepeatIsSilent() throws Exception {
        for (String checkpoint : List.of(RECORDED, RECORDED.replace('5', '9'))) {
            var pending = start(new OnceOptions(), checkpoint, ticket -> 1);
            confirmRelease();
            assertEquals(OnceResult.Status.ALREADY_DONE, pending.get().status());
        }
        client.close();
        assertEquals(List.of("INFO number 5 of k is skipped, because the higher number 9 is recorded"),
                List.copyOf(log));
    }

    @Test
    void exitThatTheStackDoesNotShowWarnsAndLetsTheLeaseExpire() throws Exception {
        String url = server.config().urls.get(0);
        Process process = java(ExitingElsewhere.class, List.of(), url).start();
        try {
            answerRead(DUE);
            assertEquals(0, process.waitFor());
            var lines = process.errorReader().lines().toList();
            assertTrue(lines.stream().anyMatch(line -> line.contains("5 of k is still running")));
            expectSilence();
        } finally {
            process.destroyForcibly();
        }
    }

    @Test
    void jobThatAShutdownHookDrainsIsRecordedAndNotCalledDoubtful() throws Exception {
        Process process = java(Draining.class, List.of(), server.config().urls.get(0)).start();
        try {
            answerRead(DUE);
            assertEquals("working", process.inputReader().readLine());
            process.toHandle().destroy();
            var notices = process.errorReader().lines().filter(line -> line.startsWith("ticketing:"));
            String notice = notices.findFirst().orElseThrow();
            assertTrue(notice.endsWith("its result is recorded if a shutdown hook waits for it"), notice);
            process.getOutputStream().close();
            expectReport(null, null, null).respond(200, RECORDED);
            confirmRelease();
            assertEquals(143, process.waitFor());
        } finally {
            process.destroyForcibly();
        }
    }

    @Test
    void systemExitWarnsAndIsAFailure() throws Exception {
        Process process = java(Exiting.class, List.of(), server.config().urls.get(0)).start();
        try {
            answerRead(DUE);
            expectReport("failure", "System.exit", null).respond(200, DUE);
            assertEquals(0, process.waitFor());
            var lines = process.errorReader().lines().toList();
            assertTrue(lines.stream().anyMatch(line -> line.contains("5 of k called System.exit")));
        } finally {
            process.destroyForcibly();
        }
    }
}
