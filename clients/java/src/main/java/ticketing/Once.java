package ticketing;

import static ticketing.LockOptions.check;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Predicate;

/** One call to {@link Client#once} or {@link Client#oncePer}: a scoped call around a checkpoint. */
final class Once<T> {
    static final long MAX_NUMBER = (1L << 53) - 1;
    private static final Set<String> TRANSIENT = Set.of("busy", "storage_failed", "not_found");
    private static final String DEFAULT_LABEL = hostName() + ":" + ProcessHandle.current().pid();

    private final Session session;
    private final String key;
    private final long number;
    /** Null if the caller chose the number. */
    private final Period period;
    private final OnceOptions options;
    /** Once this or {@link #verdict} is set, a loss of the lock changes nothing. */
    private OnceResult<T> result;
    private TicketingException verdict;

    Once(Session session, String key, long number, Period period, OnceOptions options) {
        check(number >= 1 && number <= MAX_NUMBER, "the number must be from 1 to 2^53 - 1, not " + number);
        check(period != null || options.zone == null && options.scheduled == null,
                "a zone or a scheduled time needs a period; use oncePer");
        this.session = session;
        this.key = key;
        this.number = number;
        this.period = period;
        this.options = options;
    }

    static <T> Once<T> per(Session session, String key, Period period, OnceOptions options) {
        Instant now = options.clock.instant();
        long number = period.numberAt(Objects.requireNonNullElse(options.scheduled, now));
        check(number >= 1, "the period of " + period.seconds() + " s must start after 1970");
        check(options.scheduled == null || number <= period.highestAt(now), "the scheduled time "
                + options.scheduled + " is more than a period ahead of this host's clock, " + now);
        return new Once<>(session, key, number, period, options);
    }

    <E extends Exception> OnceResult<T> run(Client.Work<T, E> work) throws E, InterruptedException {
        Objects.requireNonNull(work, "work");
        LockOptions lock = options.lock.label.isEmpty() ? options.lock.label(DEFAULT_LABEL) : options.lock;
        try (var scope = new Scope(session)) {
            Ticket ticket;
            try {
                ticket = Acquisition.acquire(session, List.of(key), lock, Call.NEVER, true);
            } catch (TicketingException.Locked e) {
                return new OnceResult<>(
                        OnceResult.Status.RUNNING_ELSEWHERE, number, null, null, e.blocker().orElse(null));
            }
            scope.run(ticket, held -> result = runHolding(held, work));
        } catch (TicketingException.Lost e) {
            if (result == null) {
                throw verdict == null ? e : verdict;
            }
        }
        return result;
    }

    private <E extends Exception> OnceResult<T> runHolding(Ticket ticket, Client.Work<T, E> work)
            throws E, InterruptedException {
        Checkpoint checkpoint = read(ticket);
        if (checkpoint.number() >= number) {
            return alreadyDone(checkpoint);
        }
        throwIfInterrupted();
        if (options.isAtMostOnce) {
            checkpoint = claim(ticket);
            if (checkpoint.number() != number || checkpoint.token() != ticket.token()) {
                return alreadyDone(checkpoint);
            }
        } else {
            throwIfLost(ticket);
        }
        T value = work.run(ticket);
        if (options.isAtMostOnce) {
            throwIfLost(ticket);
        } else {
            checkpoint = record(ticket);
        }
        return new OnceResult<>(OnceResult.Status.RAN, number, value, checkpoint, null);
    }

    private OnceResult<T> alreadyDone(Checkpoint checkpoint) {
        if (period != null && checkpoint.number() > period.highestAt(options.clock.instant())) {
            throw decide(new TicketingException.ClockAhead(key, checkpoint));
        }
        return new OnceResult<>(OnceResult.Status.ALREADY_DONE, number, null, checkpoint, null);
    }

    private Checkpoint read(Ticket ticket) throws InterruptedException {
        // A server without the route may be one node of a cluster that is being upgraded.
        var untried = new AtomicInteger(session.transport.urls.size());
        Predicate<String> isFinal =
                code -> code.equals("not_found") ? untried.decrementAndGet() <= 0 : Call.unlessBusy(code);
        Call call = ticket.advance(0, 0, isFinal);
        return checkpointOf(call, session.await(call, true), ticket);
    }

    /** Records the number before the work, and returns only while the ticket is still valid. */
    private Checkpoint claim(Ticket ticket) throws InterruptedException {
        Call call = raise(ticket);
        try {
            Checkpoint checkpoint = checkpointOf(call, session.await(call, true), ticket);
            throwIfLost(ticket);
            return checkpoint;
        } catch (InterruptedException | TicketingException e) {
            Reply reply = call.result.join();
            if (!call.inDoubt() && (reply == null || reply.code != null)) {
                throw e;
            }
            if (e instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            throw decide(new TicketingException.NotRun(key, number, e));
        }
    }

    /** Records work that has returned. An interruption no longer stops that, and stays pending. */
    private Checkpoint record(Ticket ticket) throws InterruptedException {
        // The work may have returned early because of an interruption, which a loss also causes.
        if (Thread.currentThread().isInterrupted() && ticket.loss().isEmpty()) {
            throwIfInterrupted();
        }
        try {
            Call call = raise(ticket);
            return checkpointOf(call, session.await(call, false), ticket);
        } catch (TicketingException e) {
            throw decide(new TicketingException.Unrecorded(key, number, e));
        }
    }

    private Call raise(Ticket ticket) {
        long time = Math.max(options.clock.instant().getEpochSecond(), 0);
        return ticket.advance(number, time, code -> !TRANSIENT.contains(code));
    }

    private Checkpoint checkpointOf(Call call, Reply reply, Ticket ticket) {
        if (reply == null) {
            throwIfLost(ticket);
            throw session.transport.unavailable(call.lastFailure);
        }
        if (reply.code == null) {
            return reply.checkpoint();
        }
        throw switch (reply.code) {
            case "not_held" -> new TicketingException.Lost(Loss.NOT_HELD);
            case "not_found" -> new TicketingException.Unsupported(
                    "the server has no checkpoints; upgrade it to 0.1.4 or later");
            default -> reply.exception();
        };
    }

    private TicketingException decide(TicketingException error) {
        verdict = error;
        return error;
    }

    private static void throwIfLost(Ticket ticket) {
        ticket.loss().ifPresent(reason -> {
            throw new TicketingException.Lost(reason);
        });
    }

    private static void throwIfInterrupted() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
    }

    /** Prefers the kernel's name, because the JDK's needs a DNS lookup. */
    private static String hostName() {
        try {
            Path file = Path.of("/proc/sys/kernel/hostname");
            String name = Files.exists(file) ? Files.readString(file).strip()
                    : InetAddress.getLocalHost().getHostName();
            return name.substring(0, Math.min(name.length(), 100)).replaceAll("[^!-~]", "?");
        } catch (IOException e) {
            return Objects.requireNonNullElse(System.getenv("HOSTNAME"), "unknown-host");
        }
    }
}
