import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import ticketing.Client;
import ticketing.Config;
import ticketing.LockOptions;
import ticketing.Ticket;
import ticketing.TicketingException;

/** Elects one leader among its copies, and resigns on SIGTERM. */
public final class Leader {
    /** Takes the argument ADDRESS. */
    public static void main(String[] args) {
        String address = args[0];
        var campaigner = Thread.currentThread();
        var resigned = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            campaigner.interrupt();
            resigned.join();
        }));
        try (var client = new Client(Config.fromEnv())) {
            new Thread(() -> follow(client, address)).start();
            var options = new LockOptions().label(address).lease(Duration.ofSeconds(15));
            client.campaign("leader", options, ticket -> lead(ticket, address));
        } catch (InterruptedException e) {
            System.err.println("shutting down");
        } finally {
            resigned.complete(null);
        }
    }

    private static void lead(Ticket ticket, String address) throws InterruptedException {
        System.out.println(address + " leads with token " + ticket.token());
        try {
            Thread.sleep(Long.MAX_VALUE);
        } finally {
            System.out.println(address + " stops with token " + ticket.token());
        }
    }

    /** Reports each leader. A real follower forwards its requests to the label. */
    private static void follow(Client client, String address) {
        try {
            for (var watch = client.watch("leader"); true;) {
                for (var leader : watch.next().holders()) {
                    System.out.println(address + " sees " + leader.label() + " with token " + leader.token());
                }
            }
        } catch (InterruptedException | TicketingException e) {
            System.err.println("stopped watching: " + e.getMessage());
        }
    }
}
