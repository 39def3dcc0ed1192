package ticketing;

import java.io.FileOutputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;

/** Runs each number of a range once, and logs it. Arguments: PREFIX FIRST LAST LOGFILE [--at-most-once]. */
final class OnceWorker {
    private OnceWorker() { }

    public static void main(String[] args) throws Exception {
        var lock = new LockOptions().lease(Duration.ofSeconds(3)).waitFor(Duration.ofSeconds(30));
        var options = new OnceOptions(lock);
        options = List.of(args).contains("--at-most-once") ? options.atMostOnce() : options;
        try (var client = new Client(Config.fromEnv()); var log = new FileOutputStream(args[3], true)) {
            for (long number = Long.parseLong(args[1]); number <= Long.parseLong(args[2]); number++) {
                while (!attempt(client, args[0], number, options, log)) {
                    Thread.sleep(100);
                }
            }
        }
    }

    private static boolean attempt(Client client, String key, long number, OnceOptions options,
            FileOutputStream log) throws Exception {
        OnceResult<Long> result;
        try {
            result = client.once(key, number, options, ticket -> {
                append(log, "start", number, ticket.token());
                Thread.sleep(20);
                append(log, "end", number, ticket.token());
                return ticket.token();
            });
        } catch (TicketingException e) {
            System.err.println("number " + number + ": " + e.getMessage());
            return false;
        }
        switch (result.status()) {
            case RAN -> append(log, "ran", number, result.value().orElseThrow());
            case ALREADY_DONE -> append(log, "done", number, result.checkpoint().orElseThrow().number());
            default -> {
                return false;
            }
        }
        return true;
    }

    private static void append(FileOutputStream log, String event, long number, long value)
            throws IOException {
        String line = event + " " + number + " " + Long.toUnsignedString(value) + " java\n";
        log.write(line.getBytes(StandardCharsets.US_ASCII));
    }
}
