package ticketing;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;

/**
 * Reports one run of a job, as JB-6 to JB-9 of conformance/JOBS.md specify.
 *
 * @param hasResults true if the server stores results and due times
 * @param report the best-effort report of the result, once it has started
 */
record Reporter(Session session, Ticket ticket, String key, long number, OnceOptions options,
        boolean hasResults, AtomicReference<CompletableFuture<Void>> report) {
    private static final int MAX_REASON_BYTES = 128;
    private static final String STOPPED = "stopped";
    private static final Set<String> TRANSIENT = Set.of("busy", "storage_failed");

    Reporter(Session session, Ticket ticket, String key, long number, OnceOptions options,
            boolean hasResults) {
        this(session, ticket, key, number, options, hasResults, new AtomicReference<>());
    }

    /**
     * Reports work as soon as it is told to stop, because it may outlast the hold. The returned task ends the
     * watch.
     */
    Runnable watchForStop() {
        var isWorking = new AtomicBoolean(true);
        if (hasResults) {
            ticket.lost().thenRun(() -> {
                if (isWorking.get()) {
                    start(STOPPED);
                }
            });
        }
        return () -> isWorking.set(false);
    }

    /** Starts to record the number: as a success, or with at-most-once as started. */
    Call raise() {
        Fields fields = fields(number);
        if (options.isAtMostOnce && hasResults) {
            fields.add("result", "start");
        }
        return ticket.advance(fields, number, code -> !TRANSIENT.contains(code));
    }

    /** Reports work that threw. */
    void threw(Throwable failure) {
        boolean isWrapper = failure instanceof CompletionException && failure.getCause() != null;
        Class<?> type = (isWrapper ? failure.getCause() : failure).getClass();
        boolean wasSignalled = ticket.endWork().isPresent();
        boolean wasStopped = wasSignalled || failure instanceof InterruptedException;
        finish(wasStopped ? STOPPED : type.getName());
    }

    /** Reports work that returned. If it was told to stop, it may have returned early, and has failed. */
    void returned(boolean wasStopped) {
        if (wasStopped && options.isAtMostOnce) {
            session.transport.log(this + " was told to stop, so it has failed and will not run again");
        }
        if (wasStopped) {
            finish(STOPPED);
        } else if (options.isAtMostOnce) {
            finish(null);
        }
    }

    /** Reports that the JVM is exiting during the work, which cannot return if it is the cause. */
    void exiting(boolean isCause) {
        // The shutdown hook of java.util.logging removes its handlers concurrently.
        System.err.println("ticketing: " + this + (isCause ? " called System.exit, which counts as a failure"
                : " is still running while the JVM shuts down; its result is recorded if a shutdown hook "
                        + "waits for it"));
        if (isCause && hasResults) {
            send("System.exit");
        }
    }

    @Override
    public String toString() {
        return describe(key, number);
    }

    static String describe(String key, long number) {
        return "number " + number + " of " + TicketingException.printable(key);
    }

    /** Returns the longest prefix that fits in a reason. */
    static String truncate(String text) {
        var bytes = ByteBuffer.allocate(MAX_REASON_BYTES);
        StandardCharsets.UTF_8.newEncoder().encode(CharBuffer.wrap(text), bytes, true);
        return StandardCharsets.UTF_8.decode(bytes.flip()).toString();
    }

    private void finish(String reason) {
        if (hasResults) {
            // The ticket ends first, so that a loss during the report cannot change the call's result.
            ticket.endAndNotify();
            send(reason);
        }
    }

    /** Sends a failure, or for null the success of a started run. It ignores interruption. */
    private void send(String reason) {
        session.join(start(reason));
    }

    private void warnUnlessRecorded(String reason, Session.Settled result) {
        if (result.reply() == null) {
            session.transport.log("the " + (reason == null ? "success" : "failure") + " of " + this
                    + " may not be recorded: " + result.failure());
        }
    }

    /** Starts the report of the result, unless it has started. */
    private CompletableFuture<Void> start(String reason) {
        var started = new CompletableFuture<Session.Settled>();
        if (report.compareAndSet(null, started.thenAccept(result -> warnUnlessRecorded(reason, result)))) {
            Fields fields = fields(number);
            if (reason != null) {
                fields.add("result", "failure").add("reason", truncate(reason));
            }
            session.settle("advance", fields, reply -> reply.hasCheckpoint(0)).thenAccept(started::complete);
        }
        return report.get();
    }

    /** Returns the fields of a success, or of a read for 0. Without a due time, they suit any server. */
    Fields fields(long reported) {
        long now = Math.max(options.clock.instant().getEpochSecond(), 0);
        Fields fields = ticket.credentials().add("number", reported).add("time", now);
        if (options.expectNext != null) {
            fields.add("due", now + options.expectNext.toSeconds());
        }
        return fields;
    }
}
