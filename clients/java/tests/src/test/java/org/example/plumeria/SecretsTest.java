package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import javax.net.ssl.SSLContext;
import org.example.plumeria.spring.PlumeriaAutoConfiguration;
import org.example.plumeria.wire.Credentials;
import org.example.plumeria.wire.Tls;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;

class SecretsTest {
    private static final Path EMPTY = Path.of("/dev/null");

    private static List<String> texts(String kind) throws IOException {
        return Files.readAllLines(Path.of("../../../spec/secrets.txt")).stream()
                .filter(line -> line.startsWith(kind + " "))
                .map(line -> line.substring(kind.length() + 1).replace("<LF>", "\n"))
                .toList();
    }

    /** Returns the failure as it would appear in a log, with all its causes. */
    private static String trace(Executable call) {
        StringWriter text = new StringWriter();
        assertThrows(RuntimeException.class, call).printStackTrace(new PrintWriter(text));
        return text.toString();
    }

    @Test
    void eachCredentialsExampleGivesItsExpectedResult() throws IOException {
        Credentials valid = new Credentials("locks.example.org:7121", "shop", "CA\n", "CERT\n", "KEY\n");
        for (String row : Files.readAllLines(Path.of("../../../spec/credentials.txt"))) {
            String[] parts = row.replace("<CR>", "\r").replace("<LF>", "\n").split(": ", 2);
            if (parts[0].equals("valid")) {
                assertEquals(valid, Credentials.parse("", parts[1]));
                assertHides(
                        parts[1],
                        "in the credentials",
                        () -> Plumeria.builder().credentials(parts[1]).build());
                assertHides(
                        parts[1], "in the credentials", () -> startSpring(Map.of("plumeria.credentials", parts[1])));
            } else if (!row.startsWith("#")) {
                String trace = trace(() -> Plumeria.builder().credentials(parts[1]));
                assertTrue(trace.contains(parts[0]) && !trace.contains("AAB"), trace);
            }
        }
    }

    private static void assertHides(String secret, String cause, Executable call) {
        String trace = trace(call);
        assertTrue(trace.contains(cause), trace);
        for (int at = 0; at + 10 <= secret.length(); at++) {
            assertFalse(trace.contains(secret.substring(at, at + 10)), trace);
        }
    }

    private static void startSpring(String key) {
        startSpring(Map.of("plumeria.tls-cert", EMPTY, "plumeria.tls-key", key, "plumeria.tls-ca", EMPTY));
    }

    private static void startSpring(Map<String, Object> properties) {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", properties));
            context.register(PlumeriaAutoConfiguration.class);
            context.refresh();
        }
    }

    @Test
    void noExceptionRevealsASecret() throws Exception {
        SSLContext context = SSLContext.getDefault();
        for (String secret : texts("secret")) {
            Path path = Path.of(secret);
            assertHides(secret, "LOCK_TLS_CERT", () -> Plumeria.builder().tls(path, EMPTY, EMPTY));
            assertHides(secret, "LOCK_TLS_KEY", () -> Plumeria.builder().tls(EMPTY, path, EMPTY));
            assertHides(secret, "LOCK_TLS_CA", () -> Plumeria.builder().tls(EMPTY, EMPTY, path));
            assertHides(secret, "not an address", () -> Plumeria.builder().endpoints(secret));
            if (secret.length() > 63) {
                assertHides(secret, "LOCK_TLS_CLUSTER", () -> new Tls(() -> context, secret));
                assertHides(secret, "not its content", () -> startSpring(secret));
            }
        }
    }

    @Test
    void aMistypedPathIsShownInTheError() throws Exception {
        for (String text : texts("plain")) {
            String trace = trace(() -> Plumeria.builder().tls(Path.of(text), EMPTY, EMPTY));
            assertTrue(trace.contains(text), trace);
        }
    }
}
