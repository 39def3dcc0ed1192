package ticketing;

import java.nio.ByteBuffer;
import java.time.Instant;
import java.util.OptionalInt;

/** Reads the table of transitions in a zone file (RFC 9636). The rule on its last line follows the table. */
final class ZoneFile {
    private static final int HEADER_BYTES = 44;
    private static final int COUNTS = 20;
    private static final int TRANSITION_COUNT = 32;
    /** The size of an entry in each table of the first, 32-bit part, in the order of the header's counts. */
    private static final int[] ENTRY_BYTES = {1, 1, 8, 5, 6, 1};
    private static final int TYPE_BYTES = 6;

    private ZoneFile() { }

    /** Returns the seconds ahead of UTC, or nothing if the table ends before that time or is damaged. */
    static OptionalInt offsetAt(byte[] content, Instant time) {
        var file = ByteBuffer.wrap(content);
        try {
            int header = HEADER_BYTES;
            for (int index = 0; index < ENTRY_BYTES.length; index++) {
                header += ENTRY_BYTES[index] * file.getInt(COUNTS + Integer.BYTES * index);
            }
            int count = file.getInt(header + TRANSITION_COUNT);
            int times = header + HEADER_BYTES;
            int types = times + Long.BYTES * count;
            int type = 0;
            for (int index = 0; index < count; index++) {
                if (file.getLong(times + Long.BYTES * index) > time.getEpochSecond()) {
                    return OptionalInt.of(file.getInt(types + count + TYPE_BYTES * type));
                }
                type = Byte.toUnsignedInt(file.get(types + index));
            }
            return OptionalInt.empty();
        } catch (IndexOutOfBoundsException e) {
            return OptionalInt.empty();
        }
    }
}
