package ticketing;

import com.sun.management.UnixOperatingSystemMXBean;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.lang.management.MemoryType;
import java.lang.ref.Reference;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.stream.Stream;

/** The program that clients/soak.py runs. It exits with 1 at the first wrong result. */
final class Soak {
    private static final int TASKS = 32;
    private static final int KEYS = 16;
    private static final long SECOND = 1_000_000_000;
    private static final long HEAP_SLACK = 1 << 20;
    private static final LockOptions OPTIONS =
            new LockOptions().lease(Duration.ofSeconds(2)).waitFor(Duration.ofSeconds(20));
    private static final Map<String, Integer> TALLY = new ConcurrentSkipListMap<>();
    /** The highest token whose work has started, for each key. */
    private static final AtomicLongArray LATEST = new AtomicLongArray(KEYS);

    private final Thread thread = Thread.currentThread();
    private final ThreadLocalRandom random = ThreadLocalRandom.current();
    private final int key = random.nextInt(KEYS);
    private boolean hasReturned;
    private boolean isCancelled;
    private Ticket held;
    private boolean sawLoss;
    private Exception thrown;

    private record Usage(int threads, long descriptors, long heap) {
        static Usage measure() {
            // The serial collector compacts fully only every fourth time.
            for (int count = 0; count < 4; count++) {
                System.gc();
            }
            long heap = ManagementFactory.getMemoryPoolMXBeans().stream()
                    .filter(pool -> pool.getType() == MemoryType.HEAP)
                    .mapToLong(pool -> pool.getCollectionUsage().getUsed()).sum();
            var system = (UnixOperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
            return new Usage(Thread.getAllStackTraces().size(), system.getOpenFileDescriptorCount(), heap);
        }

        boolean exceeds(Usage start) {
            return threads > start.threads || descriptors > start.descriptors
                    || heap > start.heap + HEAP_SLACK;
        }
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Logger logger = Logger.getLogger("ticketing");
        logger.setFilter(entry -> {
            check(entry.getLevel() != Level.SEVERE, "the client logged " + entry.getThrown());
            return false;
        });
        // The JDK keeps some descriptors and classes from its first connection and its first random id.
        try (var first = new Client(Config.fromEnv())) {
            first.holders(UUID.randomUUID().toString());
        }
        Thread.sleep(1000);
        Usage start = Usage.measure();
        var client = new Client(Config.fromEnv());
        run(client, new AtomicInteger(Integer.parseInt(args[0])));
        System.out.println("idle");
        System.in.read();
        client.close();
        Usage end = Usage.measure();
        for (int tries = 0; end.exceeds(start); tries++) {
            check(tries < 50, "started with " + start + ", but ended with " + end);
            Thread.sleep(100);
            end = Usage.measure();
        }
        Reference.reachabilityFence(client);
        Reference.reachabilityFence(logger);
        check(TALLY.keySet().containsAll(List.of("succeeded", "cancelled", "failed", "lost")),
                "a result never occurred: " + TALLY);
        System.out.println(TALLY + ", from " + start + " to " + end);
    }

    private static void run(Client client, AtomicInteger left) throws InterruptedException {
        var timer = Executors.newSingleThreadScheduledExecutor();
        var tasks = Stream.generate(() -> new Thread(() -> {
            while (left.getAndDecrement() > 0) {
                TALLY.merge(new Soak().call(client, timer), 1, Integer::sum);
            }
        })).limit(TASKS).toList();
        tasks.forEach(Thread::start);
        for (Thread task : tasks) {
            task.join();
        }
        timer.shutdownNow();
    }

    private String call(Client client, ScheduledExecutorService timer) {
        if (random.nextInt(4) == 0) {
            // From microseconds to 130 ms, which covers every stage.
            timer.schedule(this::cancel, random.nextLong(2L << random.nextInt(17)), TimeUnit.MICROSECONDS);
        }
        Exception error = null;
        try {
            client.runWithLock("soak/" + key, OPTIONS, this::work);
        } catch (IOException | InterruptedException | TicketingException e) {
            error = e;
        }
        synchronized (this) {
            hasReturned = true;
            check(!Thread.interrupted() || isCancelled, "the call left its thread interrupted");
        }
        check(held == null || held.remaining().isZero() && held.lost().isDone(), "a ticket is still live");
        if (error instanceof TicketingException.Lost) {
            check(error.getCause() == thrown, "the loss dropped " + thrown);
            return "lost";
        }
        check(!sawLoss, "a loss was reported as " + error);
        check(held == null || error == thrown, "the work threw " + thrown + ", but the call " + error);
        if (error instanceof InterruptedException) {
            check(isCancelled, "an interruption came from nowhere");
            return "cancelled";
        }
        if (error instanceof TicketingException.Locked || error instanceof TicketingException.Unavailable
                || error instanceof TicketingException.Indeterminate
                || error instanceof TicketingException.InsufficientLease) {
            return error.getClass().getSimpleName();
        }
        check(!(error instanceof TicketingException), "unexpected " + error);
        return error == null ? "succeeded" : "failed";
    }

    private synchronized void cancel() {
        if (!hasReturned) {
            isCancelled = true;
            thread.interrupt();
        }
    }

    private void work(Ticket ticket) throws IOException, InterruptedException {
        held = ticket;
        LATEST.accumulateAndGet(key, ticket.token(), Math::max);
        try {
            if (random.nextInt(200) == 0) {
                outlastTheLease(ticket);
            }
            Thread.sleep(random.nextInt(3));
            if (random.nextInt(10) == 0) {
                throw new IOException("the work failed");
            }
        } catch (IOException | InterruptedException e) {
            thrown = e;
            throw e;
        } finally {
            sawLoss = ticket.loss().isPresent();
        }
    }

    /** Once the hold has ended, as the ticket or a later holder shows, only the signal ends the work. */
    private void outlastTheLease(Ticket ticket) throws InterruptedException {
        for (long start = System.nanoTime(); System.nanoTime() - start < SECOND * 5 / 2;) {
            if (ticket.lost().isDone() || LATEST.get(key) > ticket.token()) {
                Thread.sleep(10_000);
                check(false, "work was not signalled after its hold ended");
            }
            Thread.sleep(10);
        }
    }

    private static void check(boolean condition, String failure) {
        if (!condition) {
            System.err.println("soak: " + failure);
            Runtime.getRuntime().halt(1);
        }
    }
}
