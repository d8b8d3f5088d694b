package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class MessagesTest {
    @Test
    void durationsAreFormattedAsInTheSharedTable() throws Exception {
        List<String> rows = Files.readAllLines(Path.of("../../../spec/durations.txt")).stream()
                .filter(line -> !line.isEmpty() && !line.startsWith("#"))
                .toList();
        assertFalse(rows.isEmpty());
        for (String row : rows) {
            String[] words = row.split(" ", 2);
            assertEquals(words[1], Durations.readable(Duration.ofNanos(Long.parseLong(words[0]))));
        }
        assertEquals("-1.5 s", Durations.readable(Duration.ofMillis(-1500)));
        assertTrue(Durations.readable(ChronoUnit.FOREVER.getDuration()).contains(" days"));
    }

    @Test
    void anInvalidArgumentIsReportedWithItsValue() {
        Builder builder = Plumeria.builder().endpoints("127.0.0.1:1");
        expect("lease must be between 500 ms and 1 h, not 30 ms", () -> builder.lease(Duration.ofMillis(30)));
        expect("lease must be between 500 ms and 1 h", () -> builder.lease(Duration.ofSeconds(3601)));
        expect("the client name must be at most 255 bytes long, not 100000", () -> builder.name("x".repeat(100_000)));
        try (Plumeria client = builder.build()) {
            expect("the prefix must be at most 255 bytes long, not 256", () -> client.watchPrefix("x".repeat(256)));
        }
    }

    @Test
    void withoutAServerTheErrorSaysWhatToCheck() {
        Builder builder = Plumeria.builder().endpoints("127.0.0.1:1").connectTimeout(Duration.ofMillis(200));
        String message =
                assertThrows(UnavailableException.class, builder::connect).getMessage();
        assertTrue(message.endsWith("the endpoints (LOCK_ENDPOINTS) are correct"), message);
    }

    private static void expect(String message, Executable call) {
        assertEquals(message, assertThrows(IllegalArgumentException.class, call).getMessage());
    }
}
