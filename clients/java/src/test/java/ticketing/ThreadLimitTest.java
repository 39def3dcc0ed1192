package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.gson.Gson;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

/** Runs a holder in a process whose RLIMIT_NPROC really prevents new threads. */
@EnabledOnOs(OS.LINUX)
class ThreadLimitTest extends Fixture {
    /** The holder, which reports each step on a line. */
    static final class Holder {
        public static void main(String[] args) throws Exception {
            try (var client = new Client(new Config().urls(args[0]))) {
                var callback = new CompletableFuture<Loss>();
                try {
                    client.runWithLock("k", new LockOptions(), ticket -> {
                        ticket.lost().thenAccept(callback::complete);
                        System.out.println("working");
                        System.in.read();
                        System.out.println(canStartThread());
                        Thread.sleep(Long.MAX_VALUE);
                    });
                } catch (TicketingException.Lost e) {
                    System.out.println(e.reason() + " " + callback.get() + " " + canStartThread());
                }
                System.in.read();
                client.campaign("k", new LockOptions(), ticket -> System.out.println("leading"));
            }
        }

        private static boolean canStartThread() {
            try {
                new Thread().start();
                return true;
            } catch (OutOfMemoryError e) {
                return false;
            }
        }
    }

    /** The limit does not apply to root. */
    private static Process start(String... command) throws IOException {
        var line = new ArrayList<>(List.of(command));
        if (System.getProperty("user.name").equals("root")) {
            line.addAll(0, List.of("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"));
        }
        return new ProcessBuilder(line).redirectError(ProcessBuilder.Redirect.INHERIT).start();
    }

    private static void setLimit(Process holder, String limit) throws Exception {
        assertEquals(0, start("prlimit", "--pid=" + holder.pid(), "--nproc=" + limit + ":").waitFor());
        holder.getOutputStream().write(0);
        holder.getOutputStream().flush();
    }

    /** Returns a copy that any user can read. */
    private static String copy(String source, Path directory, String name) throws Exception {
        String copy = directory.resolve(name).toString();
        assertEquals(0, new ProcessBuilder("cp", "-RL", source, copy).start().waitFor());
        assertEquals(0, new ProcessBuilder("chmod", "-R", "a+rX", directory.toString()).start().waitFor());
        return copy;
    }

    private static String copyClasses(Path directory) throws Exception {
        var entries = new ArrayList<String>();
        for (Class<?> type : List.of(Client.class, Holder.class, Gson.class)) {
            String source = Path.of(type.getProtectionDomain().getCodeSource().getLocation().toURI()) + "";
            entries.add(copy(source, directory, type.getSimpleName()));
        }
        return String.join(":", entries);
    }

    /** Copies the JDK if the holder's user cannot read it, as in root's home directory. */
    private static String javaHome(Path directory) throws Exception {
        String home = System.getProperty("java.home");
        return start("test", "-x", home).waitFor() == 0 ? home : copy(home, directory, "jdk");
    }

    @Test
    void holderRenewsLearnsOfItsLossAndRecovers(@TempDir Path directory) throws Exception {
        Process holder = start(javaHome(directory) + "/bin/java", "-Xlog:disable",
                "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
                "-cp", copyClasses(directory), Holder.class.getName(), server.config().urls.get(0));
        try {
            var output = holder.inputReader();
            server.expect("acquire").grant("7", 20);
            assertEquals("working", output.readLine());
            String limit = Files.readString(Path.of("/proc/self/limits"))
                    .replaceFirst("(?s).*Max processes +(\\S+).*", "$1");
            setLimit(holder, "1");
            assertEquals("false", output.readLine());
            // Each reply makes the next renewal due. A slow reply only causes more copies.
            var request = server.next();
            for (int count = 0; request.operation().equals("renew"); count++) {
                boolean isHeld = count < 3;
                request.respondIfOpen(isHeld ? 200 : 409, isHeld
                        ? "{'waited': 0, 'valid_for': 20}" : "{'code': 'not_held', 'definite': true}");
                request = server.next();
            }
            request.respondIfOpen(200, "{'released': false}");
            assertEquals("NOT_HELD NOT_HELD false", output.readLine());
            setLimit(holder, limit);
            do {
                request = server.next();
            } while (!request.operation().equals("acquire"));
            request.grant("9", 30);
            assertEquals("leading", output.readLine());
        } finally {
            holder.destroyForcibly().waitFor();
        }
    }
}
