package ticketing;

import java.nio.charset.StandardCharsets;

/** Writes the members of a JSON object. Serializing a map with Gson would dominate a batched request. */
final class Fields {
    private final StringBuilder text = new StringBuilder(160);

    /** Adds a field, unless its value is null. The name needs no escapes. */
    Fields add(String name, Object value) {
        if (value instanceof String string && isPlain(string)) {
            start(name).append('"').append(string).append('"');
        } else if (value != null) {
            start(name).append(Transport.GSON.toJson(value));
        }
        return this;
    }

    Fields add(String name, long value) {
        start(name).append(value);
        return this;
    }

    /** Returns the members without the braces around them. */
    byte[] bytes() {
        return text.toString().getBytes(StandardCharsets.UTF_8);
    }

    private StringBuilder start(String name) {
        return text.append(text.length() == 0 ? "\"" : ",\"").append(name).append("\":");
    }

    private static boolean isPlain(String string) {
        for (int index = 0; index < string.length(); index++) {
            char next = string.charAt(index);
            if (next < ' ' || next == '"' || next == '\\') {
                return false;
            }
        }
        return true;
    }
}
