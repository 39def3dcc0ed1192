package ticketing;

import com.sun.management.OperatingSystemMXBean;
import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.Collections;
import java.util.Locale;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.function.Function;

/**
 * Measures lock operations. Its arguments are {@code ticketing|scoped|job|semaphore|watch HOST:PORT}. For
 * each input line {@code TASKS SECONDS}, it prints the operations per second and the CPU time of each.
 */
final class Bench {
    private static final LockOptions OPTIONS = new LockOptions().waitFor(Duration.ofSeconds(10));

    /** The work of one task. */
    interface Operation {
        /** Runs one operation. The numbers rise from 1. */
        void run(long number) throws InterruptedException;
    }

    private Bench() { }

    public static void main(String[] args) throws Exception {
        LockOptions.check(args.length == 2, "usage: SYSTEM HOST:PORT");
        try (var client = new Client(new Config().urls("http://" + args[1]))) {
            serve(key -> prepare(client, args[0], key));
        }
    }

    /** Answers the input lines. Each task runs the operation that {@code prepare} returns for its key. */
    static void serve(Function<String, Operation> prepare) throws Exception {
        var system = (OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
        var threads = Executors.newCachedThreadPool(Transport::daemon);
        var input = new Scanner(System.in).useLocale(Locale.ROOT);
        while (input.hasNext()) {
            int tasks = input.nextInt();
            long length = (long) (input.nextDouble() * 1e9);
            long cpu = system.getProcessCpuTime();
            long start = System.nanoTime();
            Callable<Long> task = () -> runUntil(prepare.apply("bench/" + UUID.randomUUID()), start + length);
            long total = 0;
            for (var count : threads.invokeAll(Collections.nCopies(tasks, task))) {
                total += count.get();
            }
            double rate = total * 1e9 / (System.nanoTime() - start);
            double micros = (system.getProcessCpuTime() - cpu) / 1e3 / total;
            System.out.printf(Locale.ROOT, "{\"rate\": %.1f, \"cpu_us\": %.2f}%n", rate, micros);
        }
    }

    private static Operation prepare(Client client, String name, String key) {
        return switch (name) {
            case "ticketing" -> number -> expect(Ticket.Release.RELEASED,
                    client.acquire(key, OPTIONS).release());
            case "scoped" -> scoped(client, key, new LockOptions());
            case "job" -> number -> expect(OnceResult.Status.RAN,
                    client.once(key, number, new OnceOptions(), ticket -> null).status());
            case "semaphore" -> scoped(client, key, new LockOptions().limit(5));
            case "watch" -> watched(client, key);
            default -> throw new IllegalArgumentException("unknown system " + name);
        };
    }

    private static Operation scoped(Client client, String key, LockOptions options) {
        return number -> client.withLock(key, options, ticket -> null);
    }

    private static Operation watched(Client client, String key) {
        Watch watch = client.watch(key);
        return number -> {
            Ticket ticket = client.acquire(key, OPTIONS);
            expect(1, watch.next().holderCount());
            expect(Ticket.Release.RELEASED, ticket.release());
            expect(0, watch.next().holderCount());
        };
    }

    static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new IllegalStateException("expected " + expected + ", but got " + actual);
        }
    }

    private static long runUntil(Operation operation, long end) throws InterruptedException {
        long count = 0;
        do {
            count++;
            operation.run(count);
        } while (System.nanoTime() - end < 0);
        return count;
    }
}
