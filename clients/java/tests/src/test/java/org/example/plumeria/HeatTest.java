package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Scanner;
import org.junit.jupiter.api.Test;

class HeatTest {
    @Test
    void hotLockDetectionMatchesTheSharedTraces() throws Exception {
        String[] traces =
                Files.readString(Path.of("../../../spec/hot-locks.txt")).split("\ntrace ", -1);
        assertTrue(traces.length > 1);
        for (int trace = 1; trace < traces.length; trace++) {
            Heat heat = new Heat();
            traces[trace]
                    .lines()
                    .skip(1)
                    .filter(row -> !row.isEmpty() && !row.startsWith("#"))
                    .forEach(row -> replay(heat, row));
        }
    }

    private static void replay(Heat heat, String row) {
        Scanner words = new Scanner(row);
        int count = words.nextInt();
        long at = words.nextLong() * Clerk.MS;
        long every = words.nextLong() * Clerk.MS;
        long waited = words.nextLong() * Clerk.MS;
        int firstName = words.nextInt();
        int names = words.nextInt();
        boolean keeps = words.next().equals("keep");
        for (int use = 0; use < count; use++) {
            assertEquals(
                    keeps, heat.onAcquisition(String.valueOf(firstName + use % names), at + use * every, waited), row);
        }
    }
}
