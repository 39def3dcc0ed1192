package ticketing;

import com.google.gson.Gson;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.FutureTask;

/** Lets {@code ticketing-conformance client --http} drive this client. See conformance/HTTP.md. */
final class Shim {
    private static final Gson GSON = new Gson();
    private static final PrintStream OUT = new PrintStream(System.out, true, StandardCharsets.UTF_8);
    private static final Map<Long, Ticket> TICKETS = new ConcurrentHashMap<>();
    private static final Map<Long, Thread> THREADS = new HashMap<>();
    private static Client client;

    private final JsonObject command;

    private Shim(String line) {
        command = JsonParser.parseString(line).getAsJsonObject();
    }

    public static void main(String[] args) throws Exception {
        warmUp();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            var shim = new Shim(line);
            if (List.of("open", "remaining", "cancel").contains(shim.text("do").orElseThrow())) {
                shim.run();
            } else {
                Thread thread = Transport.daemon(shim::run);
                THREADS.put(shim.number("id"), thread);
                thread.start();
            }
        }
    }

    /** Loads the classes of a request. On a busy machine, that would make the first request time out. */
    private static void warmUp() throws Exception {
        try (var server = new MockServer(); var first = new Client(server.config())) {
            Transport.daemon(new FutureTask<>(() -> {
                while (true) {
                    var request = server.next();
                    if (request.operation().equals("release")) {
                        request.respondIfOpen(200, "{'released': true}");
                    } else {
                        request.respondIfOpen(200, "{'token': 7, 'waited': 0, 'valid_for': 250, "
                                + "'request_id': '" + request.field("request_id") + "'}");
                    }
                }
            })).start();
            first.acquire("k", new LockOptions().waitFor(LockOptions.MAX_WAIT)).release();
        }
    }

    private void run() {
        try {
            switch (text("do").orElseThrow()) {
                case "open" -> open();
                case "acquire" -> acquire();
                case "remaining" -> respond("remaining",
                        Map.of("remaining_ms", TICKETS.get(number("of")).remaining().toMillis()));
                case "release" -> respond(name(TICKETS.get(number("of")).release().name()), Map.of());
                case "watch" -> watch();
                case "require" -> require();
                case "once" -> once();
                case "cancel" -> {
                    THREADS.get(number("of")).interrupt();
                    respond("cancelled", Map.of());
                }
                case "close" -> {
                    client.close();
                    respond("closed", Map.of());
                }
                default -> System.exit(89);
            }
        } catch (InterruptedException e) {
            respond("cancelled", Map.of());
        } catch (IllegalArgumentException e) {
            respond("invalid", Map.of("detail", e.getMessage()));
        } catch (TicketingException.Locked e) {
            var blocker = e.blocker().map(b -> Map.of("key", b.key(), "holders", b.holders(),
                    "token", Long.toUnsignedString(b.token().orElse(0)), "label", b.label()));
            respond("timeout", Map.of("detail", e.getMessage(), "blocker", blocker.orElse(Map.of())));
        } catch (TicketingException e) {
            respond(name(e.getClass().getSimpleName()), Map.of("detail", e.getMessage()));
        }
    }

    private void open() {
        var config = new Config().urls(GSON.fromJson(command.get("addresses"), String[].class))
                .secret(text("secret").orElse(""))
                .secretFile(text("secret_file").map(Path::of).orElse(null))
                .caFile(text("ca_file").map(Path::of).orElse(null));
        client = new Client(duration("poll_ms").map(config::poll).orElse(config));
        respond("opened", Map.of());
    }

    private void acquire() throws InterruptedException {
        var options = new LockOptions().waitFor(duration("wait_ms").orElseThrow())
                .lease(duration("lease_ms").orElseThrow())
                .minWorkBudget(duration("min_work_budget_ms").orElseThrow())
                .label(text("label").orElse(""));
        options = duration("max_hold_ms").map(options::maxHold).orElse(options);
        options = text("limit").map(Integer::parseInt).map(options::limit).orElse(options);
        options = text("shared").orElse("").equals("true") ? options.shared() : options;
        var keys = text("key").map(List::of)
                .orElseGet(() -> List.of(GSON.fromJson(command.get("keys"), String[].class)));
        Ticket ticket = client.acquire(keys, options);
        TICKETS.put(number("id"), ticket);
        respond("ticket", Map.of("token", Long.toUnsignedString(ticket.token()), "slot", ticket.slot(),
                "remaining_ms", ticket.remaining().toMillis()));
        ticket.lost().thenAccept(loss -> {
            if (loss != Loss.CLOSED) {
                respond("lost", Map.of("reason", name(loss.name())));
            }
        });
    }

    private void require() {
        if (!text("feature").orElseThrow().equals("jobs")) {
            System.exit(89);
        }
        respond("supported", Map.of());
    }

    private void once() throws InterruptedException {
        var options = new OnceOptions(new LockOptions().lease(duration("lease_ms").orElseThrow()));
        options = text("at_most_once").orElse("").equals("true") ? options.atMostOnce() : options;
        options = duration("expect_next_ms").map(options::expectNext).orElse(options);
        try {
            var result = client.once(text("key").orElseThrow(), number("number"), options, ticket -> {
                respond("started", Map.of());
                // test_once.py kills the process during the work.
                if (text("hang").isPresent()) {
                    Thread.sleep(Long.MAX_VALUE);
                }
                if (text("fail").isPresent()) {
                    throw new ArithmeticException(text("fail").orElseThrow());
                }
                return ticket;
            });
            respond(name(result.status().name()), Map.of());
        } catch (ArithmeticException e) {
            respond("failed", Map.of());
        }
    }

    private void watch() throws InterruptedException {
        for (Watch watch = client.watch(text("key").orElseThrow()); true;) {
            KeyState state = watch.next();
            var holders = state.holders().stream().map(h -> Map.of("token", Long.toUnsignedString(h.token()),
                    "slot", h.slot(), "limit", h.limit(), "label", h.label()));
            respond("holders", Map.of("holders", holders.toList(), "waiting", state.waiting()));
        }
    }

    private Optional<String> text(String field) {
        return Optional.ofNullable(command.get(field)).map(JsonElement::getAsString);
    }

    private Optional<Duration> duration(String field) {
        return text(field).map(Long::parseLong).map(Duration::ofMillis);
    }

    private long number(String field) {
        return command.get(field).getAsLong();
    }

    private static String name(String identifier) {
        return identifier.replaceAll("([a-z])([A-Z])", "$1_$2").toLowerCase(Locale.ROOT);
    }

    private void respond(String result, Map<String, Object> fields) {
        var response = new HashMap<>(fields);
        response.put("id", number("id"));
        response.put("result", result);
        OUT.println(GSON.toJson(response));
    }
}
