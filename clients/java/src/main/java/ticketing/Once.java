package ticketing;

import static ticketing.LockOptions.check;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletionException;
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

    /** A result or an error that a later loss of the lock does not change. */
    private record Verdict<T>(OnceResult<T> result, TicketingException error) {
        OnceResult<T> get() {
            if (error != null) {
                throw error;
            }
            return result;
        }
    }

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
                ticket = scope.acquire(List.of(key), lock);
            } catch (TicketingException.Locked e) {
                return new OnceResult<>(
                        OnceResult.Status.RUNNING_ELSEWHERE, number, null, null, e.blocker().orElse(null));
            }
            Scope.Outcome<Verdict<T>> outcome = scope.run(ticket, held -> runHolding(held, work));
            Verdict<T> verdict = outcome.value() == null ? outcome.<E>get() : outcome.value();
            return verdict.get();
        }
    }

    private <E extends Exception> Verdict<T> runHolding(Ticket ticket, Client.Work<T, E> work)
            throws E, InterruptedException {
        Checkpoint checkpoint = read(ticket);
        if (checkpoint.number() >= number) {
            return alreadyDone(checkpoint);
        }
        throwIfInterrupted();
        throwIfPresent(ticket.signal());
        return options.isAtMostOnce ? claimAndRun(ticket, work) : record(ticket, runToEnd(ticket, work));
    }

    private Checkpoint read(Ticket ticket) throws InterruptedException {
        // A server without the route may be one node of a cluster that is being upgraded.
        var refusals = new AtomicInteger();
        Predicate<String> isFinal = code -> code.equals("not_found")
                ? refusals.incrementAndGet() >= session.transport.nodes.size() : Call.unlessBusy(code);
        Call call = ticket.advance(0, 0, isFinal);
        return checkpointOf(call, session.await(call, true), ticket);
    }

    /** Records the number, and then runs the work unless it has been signalled. */
    private <E extends Exception> Verdict<T> claimAndRun(Ticket ticket, Client.Work<T, E> work)
            throws E, InterruptedException {
        Call call = raise(ticket);
        Checkpoint checkpoint;
        try {
            checkpoint = checkpointOf(call, session.await(call, true), ticket);
            throwIfPresent(ticket.signal());
        } catch (InterruptedException | TicketingException e) {
            Reply reply = call.result.join();
            if (!call.inDoubt() && (reply == null || reply.code != null)) {
                throw e;
            }
            if (e instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            Exception cause = ticket.signal().<Exception>map(TicketingException.Lost::new).orElse(e);
            return failed(new TicketingException.NotRun(key, number, cause));
        }
        if (checkpoint.number() != number || checkpoint.token() != ticket.token()) {
            return alreadyDone(checkpoint);
        }
        T value = runToEnd(ticket, work);
        throwIfPresent(ticket.endWork());
        return finished(OnceResult.Status.RAN, value, checkpoint);
    }

    private <E extends Exception> T runToEnd(Ticket ticket, Client.Work<T, E> work)
            throws E, InterruptedException {
        var streamed = new ArrayList<Object>();
        T value = LazyResults.evaluate(work.run(ticket), streamed);
        Throwable failure = LazyResults.await(streamed.isEmpty() ? value : streamed, ticket::notifyFollowers);
        if (failure != null) {
            throw new CompletionException(failure);
        }
        return value;
    }

    /** Records work that has returned. An interruption no longer stops that, and stays pending. */
    private Verdict<T> record(Ticket ticket, T value) throws InterruptedException {
        // The work may have returned early because of an interruption, which the signal also causes.
        boolean isInterrupted = Thread.currentThread().isInterrupted();
        Optional<Loss> signal = ticket.endWork();
        if (signal.isPresent()) {
            return unrecorded(new TicketingException.Lost(signal.get()));
        }
        if (isInterrupted) {
            throwIfInterrupted();
        }
        try {
            Call call = raise(ticket);
            Checkpoint checkpoint = checkpointOf(call, session.await(call, false), ticket);
            return finished(OnceResult.Status.RAN, value, checkpoint);
        } catch (TicketingException e) {
            return unrecorded(e);
        }
    }

    private Call raise(Ticket ticket) {
        long time = Math.max(options.clock.instant().getEpochSecond(), 0);
        return ticket.advance(number, time, code -> !TRANSIENT.contains(code));
    }

    private Checkpoint checkpointOf(Call call, Reply reply, Ticket ticket) {
        if (reply == null) {
            throwIfPresent(ticket.loss());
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

    private Verdict<T> alreadyDone(Checkpoint checkpoint) {
        if (period != null && checkpoint.number() > period.highestAt(options.clock.instant())) {
            return failed(new TicketingException.ClockAhead(key, checkpoint));
        }
        return finished(OnceResult.Status.ALREADY_DONE, null, checkpoint);
    }

    private Verdict<T> unrecorded(TicketingException cause) {
        return failed(new TicketingException.Unrecorded(key, number, cause));
    }

    private Verdict<T> finished(OnceResult.Status status, T value, Checkpoint checkpoint) {
        return new Verdict<>(new OnceResult<>(status, number, value, checkpoint, null), null);
    }

    private Verdict<T> failed(TicketingException error) {
        return new Verdict<>(null, error);
    }

    private static void throwIfPresent(Optional<Loss> loss) {
        loss.ifPresent(reason -> {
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
