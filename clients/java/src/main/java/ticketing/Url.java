package ticketing;

import java.net.URI;

/**
 * The parts of a base URL.
 *
 * @param host a name, or an IP address without brackets
 * @param authority the value of the Host header
 * @param path the encoded prefix of every route
 */
record Url(String text, boolean isSecure, String host, int port, String authority, String path) {
    private static final String OCTET = "(25[0-5]|2[0-4]\\d|1?\\d?\\d)";

    /** Returns null if the text has no valid host. */
    static Url parse(String text) {
        URI uri = URI.create(URI.create(text).toASCIIString());
        // URI finds no host in a name with an underscore, which DNS and container networks allow.
        URI plain = URI.create(uri.toString().replace('_', 'x'));
        if (plain.getHost() == null) {
            return null;
        }
        String host = uri.getRawAuthority().substring(0, plain.getHost().length()).replaceAll("[\\[\\]]", "");
        boolean isSecure = uri.getScheme().equalsIgnoreCase("https");
        int defaultPort = isSecure ? 443 : 80;
        int port = plain.getPort() >= 0 ? plain.getPort() : defaultPort;
        return new Url(text, isSecure, host, port, uri.getRawAuthority(), uri.getRawPath());
    }

    /** Returns true if the host is an IP address, which needs no lookup. */
    boolean isLiteral() {
        return isLiteral(host);
    }

    static boolean isLiteral(String host) {
        return host.contains(":") || host.matches(OCTET + "(\\." + OCTET + "){3}");
    }
}
