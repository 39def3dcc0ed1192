package ticketing;

import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static ticketing.OnceResult.Status.ALREADY_DONE;
import static ticketing.OnceResult.Status.RAN;
import static ticketing.OnceResult.Status.RUNNING_ELSEWHERE;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class OnceTest extends Fixture {
    private static final OnceOptions ONCE = new OnceOptions();
    private static final Instant TEN = Instant.parse("2026-03-02T10:00:00Z");

    private final AtomicInteger runs = new AtomicInteger();
    private final Client.Work<Integer, Exception> job = ticket -> runs.incrementAndGet();

    private static OnceOptions withClock(Instant now) {
        return new OnceOptions(DEFAULTS, false, null, null, null, () -> now);
    }

    private static void answer(MockServer.Exchange advance, long number, int token) throws IOException {
        advance.respond(200, "{'number': " + number + ", 'token': " + token
                + ", 'label': 'other\\u001b', 'time': 5}");
    }

    /** Starts number 42 with token 7, and answers the read with 41. */
    private Future<OnceResult<Integer>> start(OnceOptions options, Client.Work<Integer, Exception> work)
            throws Exception {
        var pending = call(() -> client.once("k", 42, options, work));
        server.expect("acquire").grant("7", 30);
        answer(server.expect("advance"), 41, 3);
        return pending;
    }

    @Test
    void periodsMatchTheVectors() throws Exception {
        var vectors = Files.readAllLines(Path.of("../../conformance/vectors/periods.txt")).stream()
                .filter(line -> !line.isEmpty() && !line.startsWith("#")).toList();
        assertFalse(vectors.isEmpty());
        for (String line : vectors) {
            String[] field = line.split(" ");
            Duration length = ofSeconds(Long.parseLong(field[1]));
            var period = Period.of(length, ZoneId.of(field[2]));
            var now = Instant.ofEpochMilli(Long.parseLong(field[3]));
            assertEquals(field[4] + " " + field[5], period.numberAt(now) + " " + period.highestAt(now), line);
            if (length.toSeconds() <= 3600) {
                assertEquals(period.numberAt(now), Period.of(length, null).numberAt(now), line);
                assertEquals(period.highestAt(now), Period.of(length, null).highestAt(now), line);
            } else {
                assertThrows(IllegalArgumentException.class, () -> Period.of(length, null), line);
            }
        }
    }

    @Test
    void invalidArgumentsSendNothing() throws Exception {
        for (Executable invalid : List.<Executable>of(
                () -> new OnceOptions(DEFAULTS.shared()),
                () -> new OnceOptions(DEFAULTS.limit(2)),
                () -> client.once("k", 0, ONCE, job),
                () -> client.once("k", 1L << 53, ONCE, job),
                () -> client.once("k", 1, ONCE.zone(ZoneOffset.UTC), job),
                () -> client.oncePer("k", Duration.ZERO, ONCE, job),
                () -> client.oncePer("k", ofMillis(1500), ONCE, job),
                () -> client.oncePer("k", ofHours(1), ONCE.at(Instant.MAX), job),
                () -> client.oncePer("k", ofHours(1), withClock(TEN).at(TEN.plusSeconds(7200)), job))) {
            assertThrows(IllegalArgumentException.class, invalid);
        }
        expectSilence();
    }

    @Test
    void periodOfOverAnHourNeedsAZone() throws Exception {
        for (Duration period : List.of(ofSeconds(3601), ofHours(24), ofHours(168))) {
            var error = assertThrows(IllegalArgumentException.class,
                    () -> client.oncePer("k", period, ONCE, job));
            assertTrue(error.getMessage().contains("needs a time zone: pass OnceOptions.zone, the same on"));
        }
        expectSilence();
    }

    /** Release 0.2.0 recorded these numbers without a zone option, on a host with the zone in TZ. */
    @Test
    void zoneOfTheHostsKeepsTheirCheckpoints() throws Exception {
        assertAlreadyDone("Europe/Berlin", 1751409000, 1751414400, 1751414400, 1751241600);
        assertAlreadyDone("Europe/Berlin", 1767223800, 1767225600, 1767225600, 1766966400);
        assertAlreadyDone("America/Los_Angeles", 1751409000, 1751378400, 1751328000, 1751241600);
        assertAlreadyDone("America/Los_Angeles", 1767223800, 1767189600, 1767139200, 1766966400);
    }

    private void assertAlreadyDone(String zone, long now, long twoHourly, long daily, long weekly)
            throws Exception {
        var options = withClock(Instant.ofEpochSecond(now)).zone(ZoneId.of(zone));
        var numbers = Map.of(ofHours(2), twoHourly, ofHours(24), daily, ofHours(168), weekly);
        for (Duration period : numbers.keySet()) {
            long number = numbers.get(period);
            var pending = call(() -> client.oncePer("k", period, options, job));
            server.expect("acquire").grant("7", 30);
            answer(server.expect("advance"), number, 3);
            confirmRelease();
            assertEquals(ALREADY_DONE, pending.get().status());
            assertEquals(number, pending.get().number());
        }
    }

    @Test
    void fiveLateHostsRunAnHourlyJobOnce() throws Exception {
        long stored = 0;
        for (int late : List.of(0, 1, 150, 420, 600)) {
            var pending = call(() -> client.oncePer("k", ofHours(1), withClock(TEN.plusSeconds(late)), job));
            server.expect("acquire").grant("7", 30);
            var request = server.next();
            for (; request.operation().equals("advance"); request = server.next()) {
                stored = Math.max(stored, Long.parseLong(request.field("number")));
                answer(request, stored, 7);
            }
            request.respond(200, "{'released': true}");
            assertEquals(late == 0 ? RAN : ALREADY_DONE, pending.get().status());
            assertEquals(TEN.getEpochSecond(), pending.get().number());
        }
        assertEquals(1, runs.get());
    }

    @Test
    void scheduledTimeSelectsThePeriodAndABusyKeyIsRunningElsewhere() throws Exception {
        var options = withClock(TEN.plusSeconds(3700)).at(TEN);
        var pending = call(() -> client.oncePer("k", ofHours(1), options, job));
        var request = server.expect("acquire");
        assertTrue(request.field("label").matches(".+ pid " + ProcessHandle.current().pid()));
        request.respond(409, "{'code': 'locked', 'definite': true, 'blocker': {'label': 'other'}}");
        var result = pending.get();
        assertEquals(List.of(RUNNING_ELSEWHERE, TEN.getEpochSecond(), "other"),
                List.of(result.status(), result.number(), result.blocker().orElseThrow().label()));
    }

    @Test
    void checkpointFromTheFutureIsAnError() throws Exception {
        var pending = call(() -> client.oncePer("k", ofHours(1), withClock(TEN), job));
        server.expect("acquire").grant("7", 30);
        answer(server.expect("advance"), TEN.getEpochSecond() + 3661, 3);
        confirmRelease();
        String message = failure(TicketingException.ClockAhead.class, pending).getMessage();
        assertTrue(message.matches(".*\"other\\?\".*ticketing checkpoints forget k.*"), message);
        assertTrue(message.contains("period or numbering has changed"), message);
    }

    @Test
    void recordIsRepeatedAndOutlivesAnInterruptionAndALoss() throws Exception {
        var pending = start(withClock(TEN), job);
        var first = server.expect("advance");
        assertEquals(List.of("42", "7", TEN.getEpochSecond() + ""),
                List.of(first.field("number"), first.field("token"), first.field("time")));
        caller.shutdownNow();
        first.respond(503, "{'code': 'unavailable', 'definite': false}");
        answer(afterPause("advance"), 42, 7);
        server.expect("release").respond(200, "{'released': false}");
        var checkpoint = new Checkpoint(42, 7, "other\u001b", Optional.of(Instant.ofEpochSecond(5)));
        assertEquals(List.of(RAN, Optional.of(1), Optional.of(checkpoint)),
                List.of(pending.get().status(), pending.get().value(), pending.get().checkpoint()));
    }

    @Test
    void failedOrInterruptedWorkRecordsNothing() throws Exception {
        var failed = start(ONCE, ticket -> {
            throw new TicketingException.Locked("another lock", null);
        });
        confirmRelease();
        failure(TicketingException.Locked.class, failed);
        var interrupted = start(ONCE, ticket -> {
            Thread.currentThread().interrupt();
            return 1;
        });
        confirmRelease();
        failure(InterruptedException.class, interrupted);
    }

    @Test
    void workWithoutAConfirmedRecordIsUnrecorded() throws Exception {
        var lost = start(ONCE, ticket -> (int) clock.addAndGet(30_000));
        confirmRelease();
        failure(TicketingException.Unrecorded.class, lost);
        var refused = start(ONCE, job);
        server.expect("advance").refuse(409, "not_held");
        confirmRelease();
        failure(TicketingException.Unrecorded.class, refused);
        var unanswered = start(new OnceOptions(DEFAULTS.maxHold(ofSeconds(1))), job);
        server.expect("advance");
        clock.addAndGet(1000);
        confirmRelease();
        failure(TicketingException.Unrecorded.class, unanswered);
    }

    @Test
    void atMostOnceStartsOnlyAfterItsOwnRecord() throws Exception {
        for (int token : List.of(3, 7)) {
            var pending = start(ONCE.atMostOnce(), job);
            var claim = server.expect("advance");
            assertEquals(0, runs.get());
            answer(claim, 42, token);
            confirmRelease();
            assertEquals(token == 7 ? RAN : ALREADY_DONE, pending.get().status());
        }
    }

    @Test
    void atMostOnceIsNotRunOnlyIfTheRecordIsInDoubt() throws Exception {
        var refused = start(ONCE.atMostOnce(), job);
        server.expect("advance").refuse(409, "not_held");
        confirmRelease();
        failure(TicketingException.Lost.class, refused);
        var doubted = start(ONCE.atMostOnce(), job);
        server.expect("advance").respond(502, "<html>");
        server.expect("advance").refuse(409, "not_held");
        confirmRelease();
        failure(TicketingException.NotRun.class, doubted);
        var interrupted = start(ONCE.atMostOnce(), job);
        server.expect("advance");
        caller.shutdownNow();
        confirmRelease();
        failure(TicketingException.NotRun.class, interrupted);
        assertEquals(0, runs.get());
    }

    @Test
    void refusalsAreTypedAndPrecedeTheWork() throws Exception {
        var types = Map.of("no_state_dir", TicketingException.NoStateDir.class,
                "too_many_checkpoints", TicketingException.TooManyCheckpoints.class,
                "unsupported", TicketingException.Unsupported.class,
                "storage_failed", TicketingException.Unavailable.class);
        for (var type : types.entrySet()) {
            var pending = call(() -> client.once("k", 1, ONCE, job));
            server.expect("acquire").grant("7", 30);
            server.expect("advance").refuse(409, type.getKey());
            confirmRelease();
            failure(type.getValue(), pending);
        }
        assertEquals(0, runs.get());
    }
}
