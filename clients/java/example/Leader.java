import java.time.Duration;
import ticketing.Client;
import ticketing.Config;
import ticketing.LockOptions;
import ticketing.Ticket;
import ticketing.TicketingException;

/** Elects one leader among its copies, and resigns on SIGTERM. */
public final class Leader {
    /** Takes the argument ADDRESS. */
    public static void main(String[] args) throws InterruptedException {
        String address = args[0];
        try (var client = new Client(Config.fromEnv())) {
            // Closing interrupts the leader, and waits for it to stop and release the lock.
            Runtime.getRuntime().addShutdownHook(new Thread(client::close));
            new Thread(() -> follow(client, address)).start();
            var options = new LockOptions().label(address).lease(Duration.ofSeconds(15));
            client.runAsLeader("leader", options, ticket -> lead(ticket, address));
        } catch (TicketingException.Closed e) {
            System.err.println("shutting down");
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
