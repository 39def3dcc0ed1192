package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.ZoneId;
import java.util.ArrayList;
import java.util.List;
import java.util.TimeZone;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.DisabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

/** A JVM finds its zone once, so each case runs in its own. */
@DisabledOnOs(OS.WINDOWS)
class LocalZoneTest {
    /** Prints the zone of a daily job. An argument sets the default zone first. */
    static final class Daily {
        public static void main(String[] args) {
            if (args.length > 0) {
                TimeZone.getDefault();
                TimeZone.setDefault(TimeZone.getTimeZone(args[0]));
            }
            // These never depend on the local zone.
            Period.of(Duration.ofHours(1), null);
            Period.of(Duration.ofDays(1), ZoneId.of("GMT"));
            System.out.println(zoneOf(null) + " " + zoneOf(ZoneId.systemDefault()));
        }

        private static String zoneOf(ZoneId zone) {
            try {
                return Period.of(Duration.ofDays(1), zone).zone().normalized().getId();
            } catch (IllegalArgumentException e) {
                return "invalid";
            }
        }
    }

    static ProcessBuilder java(Class<?> main, List<String> options, String... arguments) {
        var line = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/java", "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path")));
        line.addAll(options);
        line.add(main.getName());
        line.addAll(List.of(arguments));
        return new ProcessBuilder(line);
    }

    private static void expect(String zone, String variable, String option, String... arguments)
            throws IOException {
        var builder = java(Daily.class, List.of("-Duser.timezone=" + option), arguments);
        builder.environment().put("TZ", variable);
        try (var output = builder.redirectError(ProcessBuilder.Redirect.INHERIT).start().inputReader()) {
            assertEquals(zone + " " + zone, output.readLine(), "TZ=" + variable + " " + option);
        }
    }

    @Test
    void variableThatTheJvmFollowsIsValid() throws IOException {
        expect("Z", "utc", "");
        expect("Z", "UTC0", "");
        expect("Asia/Tokyo", ":Asia/Tokyo", "");
        expect("+05:30", "IST-5:30", "");
    }

    @Test
    void variableThatTheJvmReplacesIsInvalid() throws IOException {
        for (String variable : List.of("Asia/Tokio", "GMT+8", "CET-1CEST,M3.5.0,M10.5.0/3", "/missing",
                "/usr/share/zoneinfo/Europe/Berlin")) {
            expect("invalid", variable, "");
        }
    }

    @Test
    void abbreviationIsValidOnlyIfItIsAnIanaName() throws IOException {
        expect("invalid", "BST", "");
        expect("invalid", ":IST", "");
        expect("invalid", "UTC", "PST");
        expect("invalid", "UTC", "", "CST");
        expect("CET", "CET", "");
        expect("-01:00", "Etc/GMT+1", "");
        // Newer JDKs map this name to a region with the same offset.
        expect(TimeZone.getTimeZone("EST").toZoneId().normalized().getId(), "EST", "");
    }

    /** Compiles Berlin's rules, as they would be if its clocks stopped changing in 2026. */
    private static String amendedBerlin(Path directory, String format) throws Exception {
        Path source = Files.writeString(directory.resolve("source"), """
                Rule EU 1996 max - Mar lastSun 1:00u 1:00 S
                Rule EU 1996 max - Oct lastSun 1:00u 0 -
                Zone Amended 1:00 EU CE%sT 2026 Jul
                2:00 - EET
                """);
        var zic = new ProcessBuilder("/usr/sbin/zic", "-b", format, "-d", directory + "", source + "");
        assertEquals(0, zic.start().waitFor());
        return directory.resolve("Amended").toString();
    }

    @Test
    void zoneWithOtherRulesInTheSystemsDataIsValidAndWarnsOnce(@TempDir Path directory) throws Exception {
        var warnings = new ArrayList<String>();
        Logger logger = Logger.getLogger("ticketing");
        logger.setFilter(entry -> entry.getMessage().contains("zone") && !warnings.add(entry.getMessage()));
        try {
            for (String format : List.of("fat", "slim")) {
                String file = amendedBerlin(directory, format);
                assertTrue(LocalZone.followsSetting(TimeZone.getTimeZone("Europe/Berlin"), file));
                for (String other : List.of("UTC", "GMT+01:00", "Europe/London")) {
                    assertFalse(LocalZone.followsSetting(TimeZone.getTimeZone(other), file), other);
                }
            }
            // Here the JVM has the newer data: Almaty was at UTC+6 until 2024.
            Path older = Files.writeString(directory.resolve("older"), "\n<+06>-6\n");
            assertTrue(LocalZone.followsSetting(TimeZone.getTimeZone("Asia/Almaty"), older.toString()));
        } finally {
            logger.setFilter(null);
        }
        assertEquals(1, warnings.size());
        assertTrue(warnings.get(0).matches(".*Europe/Berlin.*update the JDK.*"), warnings.get(0));
    }

    /** Acts like a JVM that has another name for its fallback. */
    static final class RenamedFallback {
        public static void main(String[] args) {
            System.setProperty("user.timezone", "Etc/UTC");
            Period.of(Duration.ofDays(1), null);
        }
    }

    @Test
    void fallbackThatIsNotRecognizedCausesAWarning() throws IOException {
        for (String variable : List.of("Asia/Tokio", "UTC")) {
            var builder = java(RenamedFallback.class, List.of()).redirectErrorStream(true);
            builder.environment().put("TZ", variable);
            try (var output = builder.start().getInputStream()) {
                String log = new String(output.readAllBytes(), StandardCharsets.UTF_8);
                assertEquals(!variable.equals("UTC"), log.contains("Etc/UTC instead of " + variable), log);
            }
        }
    }

    @Test
    void equalZoneIsCheckedIfTheDefaultHasNoIdentity() {
        ZoneId cached = ZoneId.of("Asia/Tokyo");
        assertFalse(Undocumented.isSystemDefault(ZoneId.of("Asia/Tokyo"), () -> cached));
        assertTrue(Undocumented.isSystemDefault(cached, () -> ZoneId.of("Asia/Tokyo")));
    }

    @Test
    void programsOwnZoneIsValidUnlessItIsUnknown() throws IOException {
        expect("invalid", "UTC", "Asia/Tokio");
        expect("+08:00", "Asia/Tokio", "GMT+8");
        expect("+08:00", "Asia/Tokio", "", "GMT+8");
    }
}
