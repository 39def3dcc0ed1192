package ticketing;

import java.util.ArrayList;
import java.util.List;

/**
 * Explains why a call has no final response. It keeps the latest failure of several nodes, so that an address
 * that nobody serves does not hide the real cause. It belongs to one {@link Call}.
 */
final class Diagnosis {
    static final String NO_RESPONSE = "no response";
    /** In one message. */
    private static final int MAX_FAILURES = 4;
    private static final String SILENCE_HINT = " (a silent node may be in quarantine after a crash, without a"
            + " leader, overloaded or not a Ticketing server; check its /readyz)";
    private static final String URL_HINT =
            " (check the URL's scheme and port against the server's listen-http)";

    /** A node is silent if its attempt was sent, and timed out. */
    private record NodeFailure(Node node, String text, boolean isSilent) { }

    /** Oldest first. */
    private final List<NodeFailure> failures = new ArrayList<>();
    /** The description while no node has failed. */
    private String fallback = NO_RESPONSE;

    /** Replaces a node's failure. At the limit, a silent node stays listed, because the hint refers to it. */
    void record(Node node, String cause, boolean isSilent) {
        failures.removeIf(failure -> failure.node() == node);
        if (failures.size() == MAX_FAILURES) {
            var dropped = failures.stream().filter(failure -> !failure.isSilent()).findFirst();
            failures.remove(dropped.orElse(failures.get(0)));
        }
        failures.add(new NodeFailure(node, node + ": " + cause, isSilent));
    }

    /** Notes why the call has made no attempt. */
    void recordUnsent(String cause) {
        fallback = cause;
    }

    boolean isSilent(Node node) {
        return failures.stream().anyMatch(failure -> failure.node() == node && failure.isSilent());
    }

    /**
     * Lists the failures, and says what to check.
     *
     * @param isReached whether the API has ever responded
     */
    String describe(boolean isReached) {
        List<String> texts = failures.stream().map(NodeFailure::text).toList();
        String causes = texts.isEmpty() ? fallback : String.join("; ", texts);
        return causes + hint(causes, isReached);
    }

    /** Leaves one hint, at the end, in a message that describes several calls. */
    static String withOneHint(String message) {
        for (String hint : List.of(SILENCE_HINT, URL_HINT)) {
            if (message.contains(hint)) {
                return message.replace(SILENCE_HINT, "").replace(URL_HINT, "") + hint;
            }
        }
        return message;
    }

    private String hint(String causes, boolean isReached) {
        if (failures.stream().anyMatch(NodeFailure::isSilent)) {
            return SILENCE_HINT;
        }
        boolean hasNamedCause = causes.contains(Transport.BUSY) || causes.contains("SSLHandshakeException");
        return isReached || hasNamedCause ? "" : URL_HINT;
    }
}
