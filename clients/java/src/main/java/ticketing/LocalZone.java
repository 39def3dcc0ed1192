package ticketing;

import static ticketing.LockOptions.check;

import java.io.File;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.time.ZoneId;
import java.time.zone.ZoneRules;
import java.util.List;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.TimeZone;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Checks the JVM's zone against the settings that it came from. For a setting that it does not know, the JVM
 * silently uses a fixed offset. It also never reads the rules in /etc/localtime, but has its own copy.
 */
final class LocalZone {
    private static final String OPTION = "-Duser.timezone=";
    private static final String ADVICE =
            "use an IANA name such as Europe/Berlin in TZ, or in OnceOptions.zone";
    /** The JVM's other short ids are its own: it reads BST as Bangladesh. */
    private static final List<String> IANA_SHORT_IDS = List.of("EST", "HST", "MST");
    private static final Path SYSTEM_FILE = Path.of("/etc/localtime");
    private static final Pattern UTC = Pattern.compile("(?i)((Etc/)?(UTC|GMT)|Z)?");
    /** A POSIX rule: a name, the time to add to get UTC, and any daylight saving. */
    private static final Pattern RULE =
            Pattern.compile("(?:[A-Za-z]{3,}|<[^>]+>)([+-]?)(\\d{1,2})(?::(\\d\\d))?([A-Za-z<].*)?");
    /** January and July of a year that is past every announced change. */
    private static final List<Instant> FUTURE =
            List.of(Instant.parse("2100-01-15T00:00:00Z"), Instant.parse("2100-07-15T00:00:00Z"));
    /** The same for a year that every supported JDK knows, whatever the age of its zone data. */
    private static final List<Instant> PAST =
            List.of(Instant.parse("2021-01-15T00:00:00Z"), Instant.parse("2021-07-15T00:00:00Z"));
    private static final AtomicBoolean HAS_WARNED = new AtomicBoolean();

    private LocalZone() { }

    /** Throws if other programs on this host, which follow TZ or else /etc/localtime, use another zone. */
    static void verify() {
        TimeZone zone = TimeZone.getDefault();
        check(!ZoneId.SHORT_IDS.containsKey(zone.getID()) || IANA_SHORT_IDS.contains(zone.getID()),
                "the JVM's time zone " + zone.getID() + " is an ambiguous abbreviation; " + ADVICE);
        // The JVM sets this property to the id that it has found. TimeZone.setDefault does not.
        String id = System.getProperty("user.timezone");
        if (id == null || !TimeZone.getTimeZone(id).getID().equals(zone.getID())) {
            return;
        }
        String option = option();
        String variable = System.getenv("TZ");
        boolean isFallback = Undocumented.isFallbackZone(id);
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
        if (!isFallback && File.separatorChar == '/' && zone.toZoneId().getRules().isFixedOffset()) {
            String setting = variable == null ? SYSTEM_FILE.toString() : variable.replaceFirst("^:", "");
            warnUnlessFollowed(zone, option.isEmpty() ? setting : option);
        }
    }

    /** A fixed offset is either the program's choice, or a fallback that this class has not recognized. */
    private static void warnUnlessFollowed(TimeZone zone, String setting) {
        if (!setting.endsWith(zone.getID()) && !followsSetting(zone, setting)) {
            warnOnce("the JVM uses the time zone " + zone.getID() + " instead of " + setting
                    + "; pass the scheduler's zone in OnceOptions.zone");
        }
    }

    private static void warnOnce(String message) {
        if (!HAS_WARNED.getAndSet(true)) {
            Transport.LOG.log(System.Logger.Level.WARNING, message);
        }
    }

    private static void require(boolean isFollowed, Object setting, TimeZone zone) {
        check(isFollowed, "the JVM uses the time zone " + zone.getID() + ", which is not that of " + setting
                + "; " + ADVICE);
    }

    static boolean followsSetting(TimeZone zone, String value) {
        if (UTC.matcher(value).matches()) {
            return follows(zone, "UTC0", FUTURE);
        }
        if (!value.startsWith("/")) {
            return follows(zone, value, FUTURE);
        }
        Path file = Path.of(value);
        try {
            return followsFile(zone, file);
        } catch (IOException e) {
            // A system without its file, such as an empty container, runs on UTC.
            return file.equals(SYSTEM_FILE) && follows(zone, "UTC0", FUTURE);
        }
    }

    /** A zone that agrees with a file only in the past is the same zone, from another release of the data. */
    private static boolean followsFile(TimeZone zone, Path file) throws IOException {
        byte[] content = Files.readAllBytes(file);
        String rule = lastLine(content);
        if (follows(zone, rule, FUTURE)) {
            return true;
        }
        ZoneRules rules = zone.toZoneId().getRules();
        boolean isSameZone = PAST.stream().allMatch(time -> {
            OptionalInt offset = ZoneFile.offsetAt(content, time);
            return offset.isEmpty() ? follows(zone, rule, PAST)
                    : offset.getAsInt() == rules.getOffset(time).getTotalSeconds();
        });
        if (isSameZone) {
            warnOnce("the JVM's rules for the time zone " + zone.getID() + " differ from those in " + file
                    + ", so a period may start at another time than the scheduler expects; if that is the "
                    + "system's zone, update the JDK or tzdata, whichever is older, and otherwise set TZ");
        }
        return isSameZone;
    }

    /** Compares a zone with a POSIX rule, in January and July of one year. */
    private static boolean follows(TimeZone zone, String rule, List<Instant> year) {
        Matcher parts = RULE.matcher(rule);
        if (!parts.matches()) {
            return false;
        }
        int minutes = Integer.parseInt(parts.group(2)) * 60
                + Integer.parseInt(Objects.requireNonNullElse(parts.group(3), "0"));
        int standard = minutes * (parts.group(1).equals("-") ? 60 : -60);
        ZoneRules rules = zone.toZoneId().getRules();
        int january = rules.getOffset(year.get(0)).getTotalSeconds();
        int july = rules.getOffset(year.get(1)).getTotalSeconds();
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
            Path names = Path.of("/etc/timezone");
            return Files.isRegularFile(names) && lastLine(Files.readAllBytes(names)).equals(id)
                    || Files.readSymbolicLink(SYSTEM_FILE).endsWith(id);
        } catch (IOException e) {
            return false;
        }
    }

    /** Returns the last line of a file, which in a zone file is its POSIX rule. */
    private static String lastLine(byte[] content) {
        String text = new String(content, StandardCharsets.ISO_8859_1).stripTrailing();
        return text.substring(text.lastIndexOf('\n') + 1);
    }
}
