package ticketing;

import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.UnknownHostException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

/** Host names. Other systems have only one loopback address. */
@EnabledOnOs(OS.LINUX)
class NameTest extends Fixture {
    private final AtomicInteger lookups = new AtomicInteger();
    private volatile List<String> addresses;
    /** It listens on the same port of 127.0.0.2. */
    private MockServer other;

    @BeforeEach
    void startOther() throws IOException {
        other = new MockServer(HttpServer.create(new InetSocketAddress("127.0.0.2", server.port()), 0));
    }

    @AfterEach
    void stopOther() {
        other.close();
    }

    private InetAddress[] lookUp() throws UnknownHostException {
        var found = new ArrayList<InetAddress>();
        for (String address : addresses) {
            found.add(InetAddress.getByName(address));
        }
        Collections.rotate(found, lookups.getAndIncrement());
        return found.toArray(InetAddress[]::new);
    }

    private void connect(String name, Host.Resolver resolver) {
        client = new Client(new Config().urls("http://" + name + ":" + server.port() + "/a"), host(resolver));
    }

    /** Takes a lease of 15 s at 127.0.0.2, whose first renewal then times out. */
    private Ticket holdUntilFrozen(String... laterAddresses) throws Exception {
        var pending = call(() -> client.acquire("k", DEFAULTS.lease(ofSeconds(15))));
        other.expect("acquire").grant("7", 15);
        Ticket ticket = pending.get();
        addresses = List.of(laterAddresses);
        clock.set(5000);
        other.expect("renew");
        clock.set(7000);
        return ticket;
    }

    private void expectRenewalsAtTheWorkingAddress(Ticket ticket) throws Exception {
        for (int count = 0; count < 4; count++) {
            var renewal = server.expect("renew");
            renewal.http().getResponseHeaders().add("Connection", "close");
            renewal.grant("7", 15);
            await(() -> ticket.remaining().toMillis() == 14_950);
            clock.addAndGet(5000);
        }
    }

    @Test
    void addressThatRefusesIsSkippedAndTheNameMayHaveAnUnderscore() throws Exception {
        addresses = List.of("127.0.0.3", "127.0.0.1");
        connect("my_locks.test", name -> lookUp());
        call(() -> client.acquire("k", DEFAULTS));
        var headers = server.expect("acquire").http().getRequestHeaders();
        assertEquals("my_locks.test:" + server.port(), headers.getFirst("Host"));
    }

    @Test
    void errorNamesTheFailureOfEachAddress() throws Exception {
        addresses = List.of("127.0.0.2", "127.0.0.1");
        connect("locks.test", name -> lookUp());
        var pending = call(() -> client.holders("k"));
        other.expect("watch").respond(403, "<html>");
        server.expect("watch");
        clock.set(5000);
        String message = failure(TicketingException.Unavailable.class, pending).getMessage();
        assertTrue(message.contains("(127.0.0.2): unexpected response to /v1/watch"), message);
        assertTrue(message.contains("(127.0.0.1): no response"), message);
    }

    @Test
    void frozenAddressIsLeftForGood() throws Exception {
        addresses = List.of("127.0.0.2", "127.0.0.1");
        connect("locks.test", name -> lookUp());
        expectRenewalsAtTheWorkingAddress(holdUntilFrozen("127.0.0.2", "127.0.0.1"));
    }

    @Test
    void leaseSurvivesAMoveThatTheJvmsCacheHides() throws Exception {
        addresses = List.of("127.0.0.2");
        Map<String, InetAddress[]> cache = new ConcurrentHashMap<>();
        connect("locks.test", name -> {
            cache.putIfAbsent(name, lookUp());
            return cache.get(name);
        });
        Ticket ticket = holdUntilFrozen("127.0.0.1");
        other.expect("renew");
        await(() -> lookups.get() == 2);
        setClockAfterHelpers(Endpoint.class, 9000);
        expectRenewalsAtTheWorkingAddress(ticket);
    }

    @Test
    void moveThatACacheHidesForEverySpellingIsALossWithoutARelease() throws Exception {
        addresses = List.of("127.0.0.2");
        InetAddress[] cached = lookUp();
        connect("locks.test", name -> cached);
        Ticket ticket = holdUntilFrozen("127.0.0.1");
        other.expect("renew");
        clock.set(15_000);
        assertEquals(Loss.EXPIRED, ticket.lost().get());
        call(() -> client.holders("sentinel"));
        String operation;
        do {
            operation = other.next().operation();
        } while (operation.equals("renew"));
        assertEquals("watch", operation);
    }

    @Test
    void jvmCachesEachSpellingSeparately() throws Exception {
        InetAddress cached = InetAddress.getByName("localhost");
        assertSame(cached, InetAddress.getByName("localhost"));
        InetAddress fresh = InetAddress.getByName(Undocumented.respell("localhost", 1));
        assertNotSame(cached, fresh);
        assertEquals(cached, fresh);
    }

    @Test
    void hostsFileOverridesDnsForEverySpelling(@TempDir Path directory) throws Exception {
        Path file = Files.writeString(directory.resolve("hosts"),
                "127.0.0.4 other.test # locks.test\n#\n127.0.0.5\talias.test locks.test\n");
        addresses = List.of("127.0.0.2");
        var lookup = new Lookup(name -> lookUp(), "locks.test");
        lookup.next();
        // The JDK has already read this property.
        System.setProperty("jdk.net.hosts.file", file.toString());
        try {
            assertEquals(List.of(InetAddress.getByName("127.0.0.5")), lookup.next());
        } finally {
            System.clearProperty("jdk.net.hosts.file");
        }
    }

    @Test
    void knownAddressesOutlastAFailingResolver() throws Exception {
        addresses = List.of("127.0.0.2", "127.0.0.1");
        connect("locks.test", name -> {
            if (lookups.get() > 0) {
                throw new UnknownHostException(name);
            }
            return lookUp();
        });
        expectRenewalsAtTheWorkingAddress(holdUntilFrozen());
    }
}
