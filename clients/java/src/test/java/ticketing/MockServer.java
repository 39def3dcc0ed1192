package ticketing;

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;

/** A scripted server. Its nodes are the path prefixes a and b. */
final class MockServer implements AutoCloseable {
    /**
     * An operation that the test has to answer.
     *
     * @param results those of the operation's batch, which is answered with the last; null outside a batch
     */
    record Exchange(HttpExchange http, String node, String operation, JsonObject body, String[] results,
            int index, boolean isPatient) {
        String field(String name) {
            return body.get(name).getAsString();
        }

        /** Identifies the connection. */
        int port() {
            return http.getRemoteAddress().getPort();
        }

        /** Responds with JSON in which single quotes stand for double quotes. */
        void respond(int status, String json) throws IOException {
            if (results == null || !json.startsWith("{")) {
                respondToAll(status, json);
                return;
            }
            results[index] = status == 200 ? json : "{'status': " + status + ", " + json.substring(1);
            if (!Arrays.asList(results).contains(null)) {
                respondToAll(200, "{'results': [" + String.join(",", results) + "]}");
            }
        }

        void respondToAll(int status, String json) throws IOException {
            byte[] content = json.replace('\'', '"').getBytes(StandardCharsets.UTF_8);
            http.sendResponseHeaders(status, content.length);
            http.getResponseBody().write(content);
            http.close();
        }

        /** Responds to a copy that the client may have abandoned. */
        void respondIfOpen(int status, String json) {
            try {
                respond(status, json);
            } catch (IOException e) {
                http.close();
            }
        }

        void grant(String token, int validFor) throws IOException {
            String format = "{'token': %s, 'request_id': '%s', 'waited': 0, 'valid_for': %d}";
            respond(200, String.format(format, token, field("request_id"), validFor));
        }

        /** Responds as a server does for a free key with a lease of 30 s, and a job that is due. */
        void accept() throws IOException {
            switch (operation) {
                case "release" -> respond(200, "{'released': true}");
                case "advance" -> respond(200,
                        "{'number': " + field("number") + ", 'token': 7, 'label': '', 'due': 0}");
                default -> grant("7", 30);
            }
        }

        void refuse(int status, String code) throws IOException {
            respond(status, "{'code': '" + code + "', 'definite': true}");
        }
    }

    private final HttpServer server;
    private final BlockingQueue<Exchange> requests = new LinkedBlockingQueue<>();
    private Thread acceptor;

    MockServer() throws IOException {
        this(HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0));
    }

    MockServer(HttpServer server) {
        this.server = server;
        server.createContext("/", http -> {
            String[] path = http.getRequestURI().getPath().split("/");
            String body = new String(http.getRequestBody().readAllBytes(), StandardCharsets.UTF_8);
            var fields = JsonParser.parseString(body).getAsJsonObject();
            if (!path[3].equals("batch")) {
                requests.add(new Exchange(http, path[1], path[3], fields, null, 0, false));
                return;
            }
            var operations = fields.getAsJsonArray("operations");
            boolean isPatient = fields.has("patient") && fields.get("patient").getAsBoolean();
            var results = new String[operations.size()];
            for (int index = 0; index < results.length; index++) {
                var operation = operations.get(index).getAsJsonObject();
                String name = operation.get("op").getAsString();
                requests.add(new Exchange(http, path[1], name, operation, results, index, isPatient));
            }
        });
        server.start();
    }

    int port() {
        return server.getAddress().getPort();
    }

    Config config() {
        String base = "http://127.0.0.1:" + port();
        return new Config().urls(base + "/a", base + "/b");
    }

    boolean hasRequest() {
        return !requests.isEmpty();
    }

    Exchange next() throws InterruptedException {
        return requests.take();
    }

    Exchange expect(String operation) throws InterruptedException {
        Exchange exchange = next();
        if (!exchange.operation().equals(operation)) {
            throw new AssertionError("expected " + operation + ", but got " + exchange.operation());
        }
        return exchange;
    }

    /** Accepts every request until the server closes. The result collects their operations. */
    List<String> acceptEverything() {
        var operations = new CopyOnWriteArrayList<String>();
        acceptor = Transport.daemon(() -> {
            while (true) {
                try {
                    Exchange exchange = next();
                    operations.add(exchange.operation());
                    exchange.accept();
                } catch (IOException e) {
                    // The client has abandoned the request.
                } catch (InterruptedException e) {
                    return;
                }
            }
        });
        acceptor.start();
        return operations;
    }

    @Override
    public void close() {
        if (acceptor != null) {
            acceptor.interrupt();
        }
        server.stop(0);
    }
}
