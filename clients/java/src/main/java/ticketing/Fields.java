package ticketing;

import com.google.gson.stream.JsonWriter;
import java.io.IOException;
import java.io.Writer;
import java.util.ArrayList;
import java.util.List;

/** The fields of a request, which Gson's streaming writer encodes. */
final class Fields {
    /** A part of a JSON object. */
    private interface Member {
        void write(JsonWriter json) throws IOException;
    }

    /** Replaces {@code StringWriter}, which takes a lock for each of Gson's many small writes. */
    private static final class Text extends Writer {
        final StringBuilder builder = new StringBuilder(160);

        @Override
        public void write(int character) {
            builder.append((char) character);
        }

        @Override
        public void write(String text, int start, int length) {
            if (length == text.length()) {
                builder.append(text); // Only a whole string is copied in bulk.
            } else {
                builder.append(text, start, start + length);
            }
        }

        @Override
        public void write(char[] text, int start, int length) {
            builder.append(text, start, length);
        }

        @Override
        public void flush() { }

        @Override
        public void close() { }
    }

    private final List<Member> members = new ArrayList<>();

    /** Returns the body of a batch whose operations are already encoded. */
    static String encodeBatch(boolean isPatient, List<String> operations) {
        return encodeObject(json -> {
            if (isPatient) {
                json.name("patient").value(true);
            }
            json.name("operations").beginArray();
            for (String operation : operations) {
                json.jsonValue(operation);
            }
            json.endArray();
        });
    }

    /** Adds a field, unless its value is null. */
    Fields add(String name, String value) {
        return value == null ? this : add(json -> json.name(name).value(value));
    }

    Fields add(String name, long value) {
        return add(json -> json.name(name).value(value));
    }

    Fields add(String name, boolean value) {
        return add(json -> json.name(name).value(value));
    }

    Fields add(String name, List<String> values) {
        return add(json -> Transport.GSON.toJson(values, List.class, json.name(name)));
    }

    /** Returns the body of a request to the operation's own route. */
    String encode() {
        return encodeObject(this::write);
    }

    /** Returns an element of a batch. */
    String encodeAs(String operation) {
        return encodeObject(json -> write(json.name("op").value(operation)));
    }

    private Fields add(Member member) {
        members.add(member);
        return this;
    }

    private void write(JsonWriter json) throws IOException {
        for (Member member : members) {
            member.write(json);
        }
    }

    private static String encodeObject(Member content) {
        var text = new Text();
        try (var json = new JsonWriter(text)) {
            json.beginObject();
            content.write(json);
            json.endObject();
        } catch (IOException e) {
            throw new AssertionError("a StringBuilder cannot fail", e);
        }
        return text.builder.toString();
    }
}
