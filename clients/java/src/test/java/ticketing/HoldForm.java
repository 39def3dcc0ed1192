package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.function.Consumer;
import org.junit.jupiter.api.function.Executable;

/** The documented ways to hold a lock. Each uses its own name as its key. */
enum HoldForm {
    TRY_WITH_RESOURCES, BARE_TICKET, TRY_ACQUIRE, KEY_SET_TICKET, SHARED_TICKET, SEMAPHORE_TICKET,
    LOCK, REENTRANT_LOCK, TRY_LOCK, SHARED_LOCK, SEMAPHORE_LOCK,
    WITH_LOCK, RUN_WITH_LOCK, KEY_SET_CALL, RETURNED_FUTURE,
    JOB, PERIODIC_JOB, AT_MOST_ONCE_JOB, LEADER, CAMPAIGN;

    private static final Executor NEW_THREAD = task -> Transport.daemon(task).start();

    List<String> keys() {
        return this == KEY_SET_TICKET || this == KEY_SET_CALL ? List.of(name(), "second") : List.of(name());
    }

    /** Returns the number of checkpoint requests that precede the work. */
    int advances() {
        return switch (this) {
            case JOB, PERIODIC_JOB -> 1;
            case AT_MOST_ONCE_JOB -> 2;
            default -> 0;
        };
    }

    /** Runs work during which the client closes, releases the lock, and checks how the close is reported. */
    void run(Client client, LockOptions options, Consumer<Ticket> work) throws Exception {
        String key = name();
        Client.Work<Object, RuntimeException> call = Client.withoutResult(work::accept);
        var job = new OnceOptions(options);
        Executable form = switch (this) {
            case TRY_WITH_RESOURCES -> () -> closing(client.acquire(key, options), work);
            case BARE_TICKET -> () -> releasing(client.acquire(key, options), work);
            case TRY_ACQUIRE -> () -> closing(client.tryAcquire(key, options).orElseThrow(), work);
            case KEY_SET_TICKET -> () -> closing(client.acquire(keys(), options), work);
            case SHARED_TICKET -> () -> closing(client.acquire(key, options.shared()), work);
            case SEMAPHORE_TICKET -> () -> closing(client.acquire(key, options.limit(5)), work);
            case LOCK -> () -> locking(client.lock(key, options), work);
            case REENTRANT_LOCK -> () -> reentering(client.lock(key, options), work);
            case TRY_LOCK -> () -> trying(client.lock(key, options), work);
            case SHARED_LOCK -> () -> locking(client.lock(key, options.shared()), work);
            case SEMAPHORE_LOCK -> () -> locking(client.lock(key, options.limit(5)), work);
            case WITH_LOCK -> () -> client.withLock(key, options, call);
            case RUN_WITH_LOCK -> () -> client.runWithLock(key, options, work::accept);
            case KEY_SET_CALL -> () -> client.withLock(keys(), options, call);
            case RETURNED_FUTURE -> () -> client.withLock(key, options,
                    ticket -> CompletableFuture.runAsync(() -> work.accept(ticket), NEW_THREAD));
            case JOB -> () -> client.once(key, 5, job, call);
            case PERIODIC_JOB -> () -> client.oncePer(key, Duration.ofMinutes(1), job, call);
            case AT_MOST_ONCE_JOB -> () -> client.once(key, 5, job.atMostOnce(), call);
            case LEADER -> () -> client.runAsLeader(key, options, work::accept);
            case CAMPAIGN -> () -> client.campaign(key, options, work::accept);
        };
        switch (this) {
            case JOB, PERIODIC_JOB -> assertThrows(TicketingException.Unrecorded.class, form);
            case LEADER, CAMPAIGN -> assertThrows(TicketingException.Closed.class, form);
            default -> assertEquals(Loss.CLOSED, assertThrows(TicketingException.Lost.class, form).reason());
        }
    }

    private static void closing(Ticket ticket, Consumer<Ticket> work) {
        try (ticket) {
            work.accept(ticket);
        }
    }

    private static void releasing(Ticket ticket, Consumer<Ticket> work) {
        work.accept(ticket);
        assertEquals(Ticket.Release.RELEASED, ticket.release());
        throw new TicketingException.Lost(ticket.loss().orElseThrow());
    }

    private static void locking(DistributedLock lock, Consumer<Ticket> work) {
        lock.lock();
        unlocking(lock, work);
    }

    private static void reentering(DistributedLock lock, Consumer<Ticket> work) {
        locking(lock, outer -> locking(lock, work));
    }

    private static void trying(DistributedLock lock, Consumer<Ticket> work) {
        assertTrue(lock.tryLock());
        unlocking(lock, work);
    }

    private static void unlocking(DistributedLock lock, Consumer<Ticket> work) {
        try {
            work.accept(lock.ticket());
        } finally {
            lock.unlock();
        }
    }
}
