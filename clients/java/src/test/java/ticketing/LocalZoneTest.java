package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.time.Duration;
import java.time.ZoneId;
import java.util.ArrayList;
import java.util.List;
import java.util.TimeZone;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.DisabledOnOs;
import org.junit.jupiter.api.condition.OS;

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
    void programsOwnZoneIsValidUnlessItIsUnknown() throws IOException {
        expect("invalid", "UTC", "Asia/Tokio");
        expect("+08:00", "Asia/Tokio", "GMT+8");
        expect("+08:00", "Asia/Tokio", "", "GMT+8");
    }
}
