package ticketing;

import java.util.Map;

/** Follows the holders of a key. It uses no resources between calls, and is not thread-safe. */
public final class Watch {
    private final Session session;
    private final String key;
    private String version;

    Watch(Session session, String key) {
        LockOptions.checkKey(key);
        this.session = session;
        this.key = key;
    }

    /**
     * Returns the current state on the first call, and then waits until the holders change. It may skip
     * intermediate states. It retries during an outage, until the thread is interrupted or the client closes.
     */
    public KeyState next() throws InterruptedException {
        return next(Call.NEVER);
    }

    KeyState next(long deadline) throws InterruptedException {
        var copy = version == null ? new Call.Copy(Map.of("key", key), Call.RESPONSE_TIMEOUT_MS)
                : new Call.Copy(Map.of("key", key, "version", version, "wait", session.pollSeconds),
                        session.pollSeconds * 1000 + Call.RESPONSE_TIMEOUT_MS);
        var request = new Call.Request("watch", isRetry -> copy, Reply::hasState, Call::unlessBusy);
        while (true) {
            var call = new Call(session.transport, request);
            Reply reply = session.run(call, deadline);
            session.checkOpen();
            if (reply == null) {
                throw session.transport.unavailable(call.lastFailure);
            }
            if (reply.code != null) {
                throw reply.exception();
            }
            if (!reply.version.equals(version)) {
                version = reply.version;
                return reply.state();
            }
        }
    }
}
