package org.example.plumeria;

import static org.example.plumeria.Support.run;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

/** Runs the samples of the Java page. Those that begin with an annotation belong to Spring or JUnit. */
class SamplesTest {
    private static final String PAGE = "docs/clients/java.md";

    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @Test
    void theSamplesForOtherModelsOfConcurrencyArePartOfTests() throws Exception {
        String tests = Files.readString(Path.of("../kotlintest/src/test/kotlin/CoroutinesTest.kt"))
                + Files.readString(Path.of("src/test/java/org/example/plumeria/FormsTest.java"));
        Matcher reactor = Pattern.compile("`(Mono\\..*?)`").matcher(Files.readString(Path.of("../../..", PAGE)));
        assertTrue(reactor.find());
        String method = Checkout.samples(PAGE, "java").stream()
                .filter(sample -> sample.startsWith("static"))
                .findFirst()
                .orElseThrow();
        for (String sample : List.of(Checkout.samples(PAGE, "kotlin").getFirst(), reactor.group(1), method)) {
            assertTrue(tests.replaceAll("\\s", "").contains(sample.replaceAll("\\s", "")), sample);
        }
    }

    @Test
    void theSamplesOfTheGuideRun(@TempDir Path dir) throws Exception {
        StringBuilder program = new StringBuilder("""
        import java.sql.*; import java.time.*; import java.util.concurrent.CompletableFuture;
        import org.example.plumeria.*;
        public class Samples {
          static Plumeria shared;
          static void ship() {}
          static void encode(int slot) {}
          public static void main(String[] arguments) throws Exception {
            shared = Plumeria.connect();
            var db = DriverManager.getConnection("jdbc:sqlite::memory:");
            Fence.createTable(db);
        """);
        for (String sample : Checkout.samples(PAGE, "java")) {
            if (!sample.startsWith("@") && !sample.startsWith("static")) {
                program.append(sample.contains("var client") ? "{" : "{ var client = shared;")
                        .append(sample)
                        .append("}\n");
            }
        }
        Files.writeString(dir.resolve("Samples.java"), program.append("shared.close(); }}"));
        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        String output = run(
                "env",
                "LOCK_ENDPOINTS=" + cluster.endpoints(),
                java,
                "-XX:TieredStopAtLevel=1",
                "-cp",
                System.getProperty("java.class.path"),
                dir.resolve("Samples.java").toString());
        assertTrue(
                output.contains("I hold orders/42 with fencing token") && output.contains("leader: 10.0.0.7:8080"),
                output);
    }
}
