package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;

/** A caller can stop anywhere in the library, as a virtual thread does while every carrier is busy. */
class DescheduledCallerTest extends Fixture {
    /** A holder on a platform thread, in a JVM whose only carrier is taken from virtual callers. */
    static final class Holder {
        private static final long CONTENTION_NANOS = 200_000_000;

        public static void main(String[] args) throws Exception {
            var client = new Client(new Config().urls(args[0]));
            try {
                client.runWithLock("k", new LockOptions(), ticket -> {
                    occupyCarrier(ticket);
                    // This thread and the loop may now queue behind a virtual thread that cannot run.
                    for (int count = 0; count < 4; count++) {
                        Transport.daemon(() -> poll(ticket)).start();
                    }
                    poll(ticket);
                    System.out.println("working");
                    Thread.sleep(Long.MAX_VALUE);
                });
            } catch (TicketingException.Lost e) {
                System.out.println(e.reason());
            }
        }

        /** The carrier is taken as soon as the virtual caller blocks, or else once it has finished. */
        private static void occupyCarrier(Ticket ticket) throws Exception {
            var virtual = virtualThreads();
            var isOccupied = new CountDownLatch(1);
            Transport.daemon(() -> poll(ticket)).start();
            virtual.execute(() -> poll(ticket));
            virtual.submit(() -> {
                isOccupied.countDown();
                return new FileInputStream(FileDescriptor.in).read();
            });
            isOccupied.await();
        }

        private static void poll(Ticket ticket) {
            for (long start = System.nanoTime(); System.nanoTime() - start < CONTENTION_NANOS;) {
                ticket.remaining();
                ticket.lost().cancel(false);
            }
        }
    }

    /** A holder on a virtual thread, whose work blocks the only carrier until it has input. */
    static final class VirtualHolder {
        public static void main(String[] args) throws Exception {
            var client = new Client(new Config().urls(args[0]));
            var input = new FileInputStream(FileDescriptor.in);
            var call = virtualThreads().submit(() -> client.withLock("k", DEFAULTS, ticket -> input.read()));
            System.out.println(call.get());
        }
    }

    private static final List<String> ONE_CARRIER = List.of(
            "-Djdk.virtualThreadScheduler.parallelism=1", "-Djdk.virtualThreadScheduler.maxPoolSize=1");

    private final CompletableFuture<Void> mayContinue = new CompletableFuture<>();

    /** Stops at its first reading of the clock. */
    private final class StoppingThread extends Thread {
        final CountDownLatch stopped = new CountDownLatch(1);

        StoppingThread(Runnable task) {
            super(task);
            setDaemon(true);
        }
    }

    private static ExecutorService virtualThreads() throws ReflectiveOperationException {
        return (ExecutorService) Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null);
    }

    private long readClock() {
        if (Thread.currentThread() instanceof StoppingThread thread) {
            thread.stopped.countDown();
            mayContinue.join();
        }
        return clock.get();
    }

    @Test
    void callersThatStopInsideTheLibraryDelayNeitherRenewalNorTheSignal() throws Exception {
        client = new Client(server.config(), this::readClock);
        var working = new CompletableFuture<Ticket>();
        var pending = call(() -> client.withLock("k", DEFAULTS, ticket -> {
            working.complete(ticket);
            return new CompletableFuture<Void>().get();
        }));
        server.expect("acquire").grant("7", 30);
        Ticket ticket = working.get();
        var lost = ticket.lost();
        try {
            for (Consumer<Ticket> use : List.<Consumer<Ticket>>of(Ticket::remaining, Ticket::loss)) {
                var thread = new StoppingThread(() -> use.accept(ticket));
                thread.start();
                thread.stopped.await();
                renew(ticket);
            }
            clock.addAndGet(ofSeconds(30).toMillis());
            assertEquals(Loss.EXPIRED, lost.get());
            confirmRelease();
            failure(TicketingException.Lost.class, pending);
        } finally {
            mayContinue.complete(null);
        }
    }

    @Test
    void workThatBlocksEveryCarrierKeepsRenewing() throws Exception {
        assumeTrue(Runtime.version().feature() >= 21, "this JDK has no virtual threads");
        Process holder = java(VirtualHolder.class, ONE_CARRIER, server.config().urls.get(0))
                .redirectError(ProcessBuilder.Redirect.INHERIT).start();
        try {
            // Each reply but the last makes the next renewal due.
            server.expect("acquire").grant("7", 20);
            for (int validFor : List.of(20, 20, 20, 20, 30)) {
                server.expect("renew").grant("7", validFor);
            }
            holder.getOutputStream().close();
            confirmRelease();
            assertEquals("-1", call(holder.inputReader()::readLine).get());
        } finally {
            holder.destroyForcibly().waitFor();
        }
    }

    @Test
    void holderOnAPlatformThreadIsSignalledWhileEveryCarrierIsBusy() throws Exception {
        assumeTrue(Runtime.version().feature() >= 21, "this JDK has no virtual threads");
        Process holder = java(Holder.class, ONE_CARRIER, server.config().urls.get(0))
                .redirectError(ProcessBuilder.Redirect.INHERIT).start();
        try {
            var output = holder.inputReader();
            var working = call(output::readLine);
            // Each reply makes the next renewal due, until a rival takes the lock.
            server.expect("acquire").grant("7", 20);
            var request = server.next();
            while (request.operation().equals("renew")) {
                boolean isHeld = !working.isDone();
                request.respondIfOpen(isHeld ? 200 : 409, isHeld
                        ? "{'waited': 0, 'valid_for': 20}" : "{'code': 'not_held', 'definite': true}");
                request = server.next();
            }
            request.respondIfOpen(200, "{'released': false}");
            assertEquals("working", working.get());
            assertEquals("NOT_HELD", call(output::readLine).get());
        } finally {
            holder.destroyForcibly().waitFor();
        }
    }
}
