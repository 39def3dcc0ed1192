package ticketing;

import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.concurrent.ThreadFactory;
import java.util.function.LongSupplier;

/** The services of the operating system that tests replace. The clock gives monotonic milliseconds. */
record Host(LongSupplier clock, ThreadFactory threads, Resolver resolver) {
    interface Resolver {
        InetAddress[] resolve(String name) throws UnknownHostException;
    }

    Host(LongSupplier clock) {
        this(clock, Transport::daemon, InetAddress::getAllByName);
    }
}
