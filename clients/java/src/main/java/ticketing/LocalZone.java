package ticketing;

import static ticketing.LockOptions.check;

import java.io.File;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.time.zone.ZoneRules;
import java.util.Objects;
import java.util.Optional;
import java.util.TimeZone;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Checks the JVM's zone against the settings that it came from. For a setting that it does not know, the JVM
 * silently uses a fixed offset, whose id starts with GMT. It also never reads the rules in /etc/localtime.
 */
final class LocalZone {
    private static final String OPTION = "-Duser.timezone=";
    private static final Path SYSTEM_FILE = Path.of("/etc/localtime");
    private static final Pattern UTC = Pattern.compile("(?i)((Etc/)?(UTC|GMT)|Z)?");
    /** A POSIX rule: a name, the time to add to get UTC, and any daylight saving. */
    private static final Pattern RULE =
            Pattern.compile("(?:[A-Za-z]{3,}|<[^>]+>)([+-]?)(\\d{1,2})(?::(\\d\\d))?([A-Za-z<].*)?");

    private LocalZone() { }

    /** Throws if other programs on this host, which follow TZ or else /etc/localtime, use another zone. */
    static void verify() {
        TimeZone zone = TimeZone.getDefault();
        // The JVM sets this property to the id that it has found. TimeZone.setDefault does not.
        String id = System.getProperty("user.timezone");
        if (id == null || !TimeZone.getTimeZone(id).getID().equals(zone.getID())) {
            return;
        }
        String option = option();
        String variable = System.getenv("TZ");
        boolean isFallback = id.startsWith("GMT");
        if (!option.isEmpty()) {
            require(!isFallback || id.equals(option) || UTC.matcher(option).matches() && id.equals("GMT"),
                    OPTION + option, zone);
        } else if (variable == null) {
            // Any other id was set by the program, or comes from Windows.
            boolean isFromSystem = File.separatorChar == '/' && (isFallback || isSystemId(id));
            require(!isFromSystem || followsSetting(zone, SYSTEM_FILE.toString()), SYSTEM_FILE, zone);
        } else if (isFallback || variable.isEmpty() && isSystemId(id)) {
            require(followsSetting(zone, variable.replaceFirst("^:", "")), "TZ=" + variable, zone);
        }
    }

    private static void require(boolean isFollowed, Object setting, TimeZone zone) {
        check(isFollowed, "the JVM uses the time zone " + zone.getID() + ", which is not that of " + setting
                + "; use an IANA name such as Europe/Berlin in TZ, or in OnceOptions.zone");
    }

    private static boolean followsSetting(TimeZone zone, String value) {
        if (UTC.matcher(value).matches()) {
            return follows(zone, "UTC0");
        }
        if (!value.startsWith("/")) {
            return follows(zone, value);
        }
        // A system without its file, such as an empty container, runs on UTC.
        Path file = Path.of(value);
        return follows(zone, lastLine(file).orElse(file.equals(SYSTEM_FILE) ? "UTC0" : ""));
    }

    /** Compares a zone with a POSIX rule, in a year that is past every announced change. */
    private static boolean follows(TimeZone zone, String rule) {
        Matcher parts = RULE.matcher(rule);
        if (!parts.matches()) {
            return false;
        }
        int minutes = Integer.parseInt(parts.group(2)) * 60
                + Integer.parseInt(Objects.requireNonNullElse(parts.group(3), "0"));
        int standard = minutes * (parts.group(1).equals("-") ? 60 : -60);
        ZoneRules rules = zone.toZoneId().getRules();
        int january = rules.getOffset(Instant.parse("2100-01-15T00:00:00Z")).getTotalSeconds();
        int july = rules.getOffset(Instant.parse("2100-07-15T00:00:00Z")).getTotalSeconds();
        boolean hasDaylightSaving = parts.group(4) != null;
        return (january == standard || july == standard) && hasDaylightSaving == (january != july);
    }

    /** Returns the JVM's last zone option, because the JVM overwrites the property if it is unknown. */
    private static String option() {
        try {
            return ManagementFactory.getRuntimeMXBean().getInputArguments().stream()
                    .filter(argument -> argument.startsWith(OPTION))
                    .reduce((earlier, later) -> later).orElse(OPTION).substring(OPTION.length());
        } catch (NoClassDefFoundError e) {
            return ""; // The runtime image lacks java.management.
        }
    }

    private static boolean isSystemId(String id) {
        try {
            return lastLine(Path.of("/etc/timezone")).equals(Optional.of(id))
                    || Files.readSymbolicLink(SYSTEM_FILE).endsWith(id);
        } catch (IOException e) {
            return false;
        }
    }

    /** Returns the last line of a file, which in a zone file is its POSIX rule. */
    private static Optional<String> lastLine(Path file) {
        try {
            String text = Files.readString(file, StandardCharsets.ISO_8859_1).stripTrailing();
            return Optional.of(text.substring(text.lastIndexOf('\n') + 1));
        } catch (IOException e) {
            return Optional.empty();
        }
    }
}
