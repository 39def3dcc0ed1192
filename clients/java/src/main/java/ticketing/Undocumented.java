package ticketing;

import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import javax.net.ssl.SNIServerName;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.StandardConstants;

/**
 * Everything that relies on behaviour which the JDK does not document. Each method says what happens if that
 * behaviour changes. None of them decides whether a lock is released.
 */
final class Undocumented {
    private Undocumented() { }

    /**
     * Changes the case of the letters whose bits are set. The JVM caches each spelling of a name separately,
     * while DNS ignores case. Otherwise lookups return the cached addresses, and a holder that cannot reach
     * them warns, is signalled and lets its lease expire.
     */
    static String respell(String name, int spelling) {
        var result = new StringBuilder();
        int bits = spelling;
        for (char next : name.toCharArray()) {
            boolean isLetter = Character.isLetter(next);
            result.append(isLetter && bits % 2 == 1 ? (char) (next ^ 'a' ^ 'A') : next);
            if (isLetter) {
                bits /= 2;
            }
        }
        return result.toString();
    }

    /**
     * Returns true if a thread's stack shows a call of {@code System.exit}. Otherwise a job only warns that
     * the JVM is exiting, records nothing and lets its lease expire.
     */
    static boolean isExiting(Thread thread) {
        return Arrays.stream(thread.getStackTrace()).anyMatch(frame ->
                frame.getClassName().equals("java.lang.Runtime") && frame.getMethodName().equals("exit"));
    }

    /**
     * Sends a name that SNIHostName refuses. The JDK's provider takes any subclass of SNIServerName. Another
     * provider, such as Conscrypt, chooses the name itself, and a certificate for another name is refused.
     */
    static void offerServerName(SSLEngine engine, String name) {
        byte[] encoded = name.getBytes(StandardCharsets.US_ASCII);
        var serverName = new SNIServerName(StandardConstants.SNI_HOST_NAME, encoded) { };
        try {
            var parameters = engine.getSSLParameters();
            parameters.setServerNames(List.of(serverName));
            engine.setSSLParameters(parameters);
        } catch (ClassCastException | IllegalArgumentException e) {
            // The provider needs an SNIHostName.
        }
    }
}
