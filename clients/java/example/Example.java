import java.time.Duration;
import ticketing.Client;
import ticketing.Config;
import ticketing.LockOptions;
import ticketing.Ticket;
import ticketing.TicketingException;

/** Works under a lock. */
public final class Example {
    /** Takes the arguments KEY WAIT_SECONDS WORK_SECONDS [LIMIT]. */
    public static void main(String[] args) throws InterruptedException {
        var options = new LockOptions()
                .waitFor(Duration.ofSeconds(Long.parseLong(args[1])))
                .lease(Duration.ofSeconds(15))
                .limit(args.length > 3 ? Integer.parseInt(args[3]) : 1);
        try (var client = new Client(Config.fromEnv())) {
            client.runWithLock(args[0], options, ticket -> work(ticket, Long.parseLong(args[2])));
        } catch (TicketingException e) {
            System.err.println(e.getMessage());
            System.exit(e instanceof TicketingException.Lost ? 80 : 75);
        }
    }

    /** A loss of the lock interrupts the sleep. */
    private static void work(Ticket ticket, long seconds) throws InterruptedException {
        long end = System.nanoTime() + Duration.ofSeconds(seconds).toNanos();
        while (System.nanoTime() - end < 0) {
            System.out.println("working in slot " + ticket.slot() + " with token " + ticket.token());
            Thread.sleep(200);
        }
    }
}
