package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.FileInputStream;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.StringTokenizer;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.Flow;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** Builds one shape of conformance/vectors/returned.txt, and owns its parts. */
final class Shapes {
    /** A future that ends only once the client waits for it, and then on another thread. */
    private final class Pending extends CompletableFuture<Object> {
        private final Consumer<Pending> ending;

        Pending(Consumer<Pending> ending) {
            this.ending = ending;
            pending.add(this);
        }

        @Override
        public CompletableFuture<Object> whenComplete(BiConsumer<? super Object, ? super Throwable> action) {
            executor.schedule(() -> ending.accept(this), 20, TimeUnit.MILLISECONDS);
            return super.whenComplete(action);
        }
    }

    final List<CompletableFuture<?>> pending = new ArrayList<>();
    int streams;
    int openStreams;
    boolean isConsumed;
    private final ScheduledExecutorService executor = Executors.newSingleThreadScheduledExecutor();
    private final List<AutoCloseable> resources = new ArrayList<>();

    Object build(String shape) throws Exception {
        var tokens = new StringTokenizer(shape + ";", "(,);", true);
        return parse(tokens, ";").get(0);
    }

    void close() throws Exception {
        executor.shutdownNow();
        for (AutoCloseable resource : resources) {
            resource.close();
        }
    }

    /** Parses the shapes up to a closing token. */
    private List<Object> parse(StringTokenizer tokens, String end) throws Exception {
        var values = new ArrayList<>();
        String next;
        do {
            String name = tokens.nextToken();
            next = tokens.nextToken();
            if (next.equals("(")) {
                values.add(wrap(name, parse(tokens, ")")));
                next = tokens.nextToken();
            } else {
                values.add(atom(name));
            }
        } while (next.equals(","));
        assertEquals(end, next);
        return values;
    }

    private Object wrap(String name, List<Object> items) {
        return switch (name) {
            case "list" -> items;
            case "set" -> new HashSet<>(items);
            case "tuple" -> items.toArray();
            case "cycle" -> {
                items.add(items);
                yield items;
            }
            case "map" -> Map.of("key", items.get(0));
            case "object" -> Optional.of(items.get(0));
            case "future" -> new Pending(future -> future.complete(items.get(0)));
            case "done" -> CompletableFuture.completedFuture(items.get(0));
            default -> throw new AssertionError("unknown wrapper " + name);
        };
    }

    private Object atom(String name) throws Exception {
        return switch (name) {
            case "value" -> "value";
            case "null" -> null;
            case "iterator" -> Stream.of(1).peek(item -> consume()).iterator();
            case "file" -> {
                var file = new FileInputStream("pom.xml");
                resources.add(file);
                yield file;
            }
            case "failure" -> new Pending(future -> future.completeExceptionally(new IOException()));
            case "cancelled" -> {
                var future = new CompletableFuture<>();
                future.cancel(false);
                yield future;
            }
            case "periodic" -> executor.scheduleAtFixedRate(this::consume, 1, 1, TimeUnit.HOURS);
            case "lazy" -> Stream.of(1).peek(item -> consume()).onClose(open());
            case "endless" -> Stream.generate(() -> 1).peek(item -> consume()).onClose(open());
            case "adapter" -> IntStream.of(1).peek(item -> consume()).onClose(open());
            case "async_lazy" -> (Flow.Publisher<?>) subscriber -> consume();
            case "foreign_stream" -> Proxy.newProxyInstance(getClass().getClassLoader(),
                    new Class<?>[] {Stream.class}, (proxy, method, values) -> {
                        throw new AssertionError("the client called " + method);
                    });
            case "process" -> process();
            case "ended_process" -> process().destroyForcibly().onExit().get();
            case "process_and_exit" -> {
                Process process = process();
                var exit = new Pending(future -> future.complete(process.destroyForcibly().onExit().join()));
                yield List.of(process, exit);
            }
            case "thread" -> {
                var end = new CompletableFuture<>();
                resources.add(() -> end.complete(null));
                yield started(end::join);
            }
            case "ended_thread" -> {
                Thread thread = started(() -> { });
                thread.join();
                yield thread;
            }
            case "new_thread" -> new Thread(this::consume);
            default -> throw new AssertionError("unknown atom " + name);
        };
    }

    private void consume() {
        isConsumed = true;
    }

    /** Counts a stream, and returns its close handler. */
    private Runnable open() {
        streams++;
        openStreams++;
        return () -> openStreams--;
    }

    private Process process() throws IOException {
        Process process = new ProcessBuilder("cat").start();
        resources.add(() -> process.destroyForcibly().waitFor());
        return process;
    }

    private static Thread started(Runnable task) {
        Thread thread = Transport.daemon(task);
        thread.start();
        return thread;
    }
}
