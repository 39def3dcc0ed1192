// Usage: java Lock.java KEY WAIT_SECONDS WORK_SECONDS
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.UUID;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

public class Lock {
    static final double LEASE = 15;
    static final double STEP_BUDGET = 1; // The longest that one step of work may take.
    static final HttpClient CLIENT = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    // The JDK has no JSON API. In an application, replace `field` and `quote` with your JSON library.
    record Reply(boolean ok, double sent, String json) {
        String field(String name) {
            var matcher = Pattern.compile("\"" + name + "\":\\s*\"?([^\",}]*)").matcher(json);
            return matcher.find() ? matcher.group(1) : "unknown";
        }

        double remaining() {
            return sent + Double.parseDouble(field("waited")) + Double.parseDouble(field("valid_for")) - now();
        }
    }

    static String quote(String text) {
        return text.chars().mapToObj("\\u%04x"::formatted).collect(Collectors.joining("", "\"", "\""));
    }

    static double now() {
        return System.nanoTime() / 1e9;
    }

    // Repeats a request until its outcome is definite or `until` has passed.
    static Reply post(String operation, double wait, double until, String... fields) throws InterruptedException {
        double waitUntil = now() + wait;
        for (double sent = now(); sent < until; sent = now()) {
            wait = Math.max(0, waitUntil - sent);
            var body = "{" + String.join(",", fields) + (wait > 0 ? ",\"wait\":" + wait : "") + "}";
            var request = HttpRequest.newBuilder(URI.create(System.getenv("TICKETING_URL") + "/v1/" + operation))
                    .header("Authorization", "Bearer " + System.getenv().getOrDefault("TICKETING_SECRET", ""))
                    .timeout(Duration.ofMillis((long) Math.ceil(1000 * Math.min(wait + 4, until - sent))))
                    .POST(HttpRequest.BodyPublishers.ofString(body));
            try {
                var response = CLIENT.send(request.build(), HttpResponse.BodyHandlers.ofString());
                var reply = new Reply(response.statusCode() == 200, sent, response.body());
                if (reply.ok() || reply.field("definite").equals("true")) return reply;
            } catch (IOException error) {
                System.err.println(operation + ": " + error);
            }
            Thread.sleep(200);
        }
        return new Reply(false, 0, "{}");
    }

    static int run(String name, double wait, double work) throws InterruptedException {
        var key = "\"key\":" + quote(name);
        var id = "\"request_id\":\"" + UUID.randomUUID() + "\"";
        var lease = "\"lease\":" + LEASE;
        var reply = post("acquire", wait, now() + wait + 5, key, id, lease);
        if (!reply.ok()) {
            if (!reply.field("code").equals("locked")) post("cancel", 0, now() + 10, id);
            System.err.println("not acquired: " + reply.field("code"));
            return 75;
        }
        var token = reply.field("token");
        var hold = key + ",\"token\":" + token;
        try {
            for (double end = now() + work; now() < end; ) {
                if (reply.remaining() < LEASE * 2 / 3) reply = post("renew", 0, now() + LEASE, hold, id, lease);
                if (!reply.ok() || reply.remaining() < STEP_BUDGET) {
                    System.err.println("lock lost");
                    return 80;
                }
                System.out.println("working with token " + token);
                Thread.sleep(200);
            }
            return 0;
        } finally {
            post("release", 0, now() + 10, hold);
        }
    }

    public static void main(String[] args) throws InterruptedException {
        System.exit(run(args[0], Double.parseDouble(args[1]), Double.parseDouble(args[2])));
    }
}
