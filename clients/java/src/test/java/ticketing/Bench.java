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

/**
 * Measures pairs of an acquire and a release. Its arguments are {@code ticketing HOST:PORT}. For each input
 * line {@code TASKS SECONDS}, it prints the pairs per second and the process's CPU time per pair.
 */
final class Bench {
    private static final LockOptions OPTIONS = new LockOptions().waitFor(Duration.ofSeconds(10));

    private Bench() { }

    public static void main(String[] args) throws Exception {
        LockOptions.check(args.length == 2 && args[0].equals("ticketing"), "usage: ticketing HOST:PORT");
        var system = (OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
        var threads = Executors.newCachedThreadPool(Transport::daemon);
        var input = new Scanner(System.in).useLocale(Locale.ROOT);
        try (var client = new Client(new Config().urls("http://" + args[1]))) {
            while (input.hasNext()) {
                int tasks = input.nextInt();
                long length = (long) (input.nextDouble() * 1e9);
                long cpu = system.getProcessCpuTime();
                long start = System.nanoTime();
                Callable<Long> task = () -> runUntil(client, start + length);
                long pairs = 0;
                for (var count : threads.invokeAll(Collections.nCopies(tasks, task))) {
                    pairs += count.get();
                }
                double rate = pairs * 1e9 / (System.nanoTime() - start);
                double micros = (system.getProcessCpuTime() - cpu) / 1e3 / pairs;
                System.out.println(
                        String.format(Locale.ROOT, "{\"rate\": %.1f, \"cpu_us\": %.2f}", rate, micros));
            }
        }
    }

    private static long runUntil(Client client, long end) throws InterruptedException {
        String key = "bench/" + UUID.randomUUID();
        long pairs = 0;
        do {
            Ticket.Release result = client.acquire(key, OPTIONS).release();
            if (result != Ticket.Release.RELEASED) {
                throw new IllegalStateException("a release was " + result);
            }
            pairs++;
        } while (System.nanoTime() - end < 0);
        return pairs;
    }
}
