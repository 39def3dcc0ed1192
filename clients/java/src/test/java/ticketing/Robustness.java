package ticketing;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

/**
 * The worker for .ci/robustness. testing/testkit/tests/robustness/clients.py describes its input and
 * output.
 */
final class Robustness {
    private static final long STEP_NANOS = 50_000_000;
    private static final long HEARTBEAT_MILLIS = 20;
    private static final long MIN_PAUSE_NANOS = 80_000_000;
    private static final ScheduledExecutorService TIMER = Executors.newSingleThreadScheduledExecutor();
    private static final Map<Class<?>, String> FAILURES = Map.ofEntries(
            Map.entry(IOException.class, "failed"),
            Map.entry(InterruptedException.class, "cancelled"),
            Map.entry(TicketingException.Lost.class, "lost"),
            Map.entry(TicketingException.Auth.class, "unauthorized"),
            Map.entry(TicketingException.Locked.class, "refused"),
            Map.entry(TicketingException.Busy.class, "refused"),
            Map.entry(TicketingException.Unavailable.class, "refused"),
            Map.entry(TicketingException.InsufficientLease.class, "late"),
            Map.entry(TicketingException.Indeterminate.class, "indeterminate"),
            Map.entry(TicketingException.Unrecorded.class, "unrecorded"),
            Map.entry(TicketingException.NotRun.class, "not_run"));

    private final String id;
    private final String kind;
    private final List<String> keys;
    private final int limit;
    private final LockOptions options;
    private final long workNanos;
    private final long cancelMillis;
    private final long number;
    private final boolean fails;

    private Robustness(String... plan) {
        id = plan[0];
        kind = plan[1];
        keys = List.of(plan[2].split(","));
        limit = Integer.parseInt(plan[3]);
        options = new LockOptions().waitFor(millis(plan[4])).lease(millis(plan[5])).label(id);
        workNanos = millis(plan[6]).toNanos();
        cancelMillis = Long.parseLong(plan[7]);
        number = Long.parseLong(plan[8]);
        fails = plan[9].equals("fails");
    }

    public static void main(String[] args) throws IOException {
        new Thread(Robustness::recordPauses).start();
        var client = new Client(Config.fromEnv());
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            var call = new Robustness(line.split(" "));
            new Thread(() -> call.run(client)).start();
        }
    }

    private static Duration millis(String text) {
        return Duration.ofMillis(Long.parseLong(text));
    }

    private static void emit(String subject, String text) {
        String line = System.nanoTime() + " " + subject + " " + text + "\n";
        byte[] bytes = line.getBytes(StandardCharsets.UTF_8);
        System.out.write(bytes, 0, bytes.length);
    }

    private static void recordPauses() {
        long last = System.nanoTime();
        while (true) {
            try {
                Thread.sleep(HEARTBEAT_MILLIS);
            } catch (InterruptedException e) {
                return;
            }
            long now = System.nanoTime();
            if (now - last > MIN_PAUSE_NANOS) {
                emit(System.getenv("WORKER"), "paused " + last);
            }
            last = now;
        }
    }

    private void run(Client client) {
        if (cancelMillis > 0) {
            TIMER.schedule(Thread.currentThread()::interrupt, cancelMillis, TimeUnit.MILLISECONDS);
        }
        String result;
        try {
            result = call(client);
        } catch (IOException | InterruptedException | RuntimeException e) {
            result = FAILURES.getOrDefault(e.getClass(), "error " + e);
        }
        emit(id, "ended " + result);
    }

    private String call(Client client) throws IOException, InterruptedException {
        if (kind.equals("watch")) {
            watch(client.watch(keys.get(0)));
        }
        if (kind.equals("lock")) {
            return client.withLock(keys, options.limit(limit), this::work);
        }
        var job = kind.equals("once") ? new OnceOptions(options).atMostOnce() : new OnceOptions(options);
        return switch (client.once(keys.get(0), number, job, this::work).status()) {
            case RAN -> "ok";
            case ALREADY_DONE -> "already_done";
            case RUNNING_ELSEWHERE -> "refused";
        };
    }

    private void watch(Watch watch) throws InterruptedException {
        while (true) {
            var text = new StringBuilder("state");
            for (var holder : watch.next().holders()) {
                text.append(" " + holder.token() + ":" + holder.slot());
                text.append(":" + holder.limit() + ":" + holder.label());
            }
            emit(id, text.toString());
        }
    }

    private String work(Ticket ticket) throws IOException, InterruptedException {
        emit(id, "work " + ticket.token() + " " + ticket.slot());
        long end = System.nanoTime() + workNanos;
        try {
            do {
                emit(id, "write");
                TimeUnit.NANOSECONDS.sleep(Math.min(STEP_NANOS, end - System.nanoTime()));
            } while (System.nanoTime() < end);
        } catch (InterruptedException e) {
            emit(id, "done stopped");
            throw e;
        }
        emit(id, fails ? "done failed" : "done succeeded");
        if (fails) {
            throw new IOException("the work failed");
        }
        return "ok";
    }
}
