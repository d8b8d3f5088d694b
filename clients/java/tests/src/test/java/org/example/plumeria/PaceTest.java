package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import org.junit.jupiter.api.Test;

class PaceTest {
    @Test
    void clientPacingMatchesTheSharedTraces() throws Exception {
        String[] traces = Files.readString(Path.of("../../../spec/pacing.txt")).split("\ntrace ", -1);
        assertTrue(traces.length > 1);
        for (int trace = 1; trace < traces.length; trace++) {
            List<String> rows = traces[trace].strip().lines().toList();
            Scanner first = new Scanner(rows.get(0));
            String name = first.next();
            Duration lease = Duration.ofMillis(first.nextLong());
            double lot = first.nextInt() / 100.0;
            Pace pace = new Pace(lease.toNanos());
            for (String row : rows.subList(1, rows.size())) {
                Scanner words = new Scanner(row);
                long found = replay(pace, lot, words);
                assertEquals(words.nextLong(), found, name + ": " + row);
            }
        }
    }

    private static long replay(Pace pace, double lot, Scanner words) {
        return switch (words.next()) {
            case "renewed" -> {
                pace.onRenewed(words.nextLong() * Clerk.MS, words.nextLong());
                yield pace.spread / Clerk.MS;
            }
            case "interval" -> pace.renewalInterval(words.nextInt() == 1, words.nextInt() == 1) / Clerk.MS;
            case "timeout" -> pace.silenceTimeout() / Clerk.MS;
            case "dial" -> pace.dialTimeout(words.nextInt(), words.nextInt()) / Clerk.MS;
            case "welcome" -> pace.welcomeTimeout() / Clerk.MS;
            case "late" -> pace.renewalDue() / Clerk.MS;
            case "answered" -> {
                pace.onAnswered(words.nextLong() * Clerk.MS);
                yield pace.suspicionTimeout() / Clerk.MS;
            }
            case "status" -> {
                pace.onStatus(words.nextLong() * Clerk.MS);
                yield pace.suspicionTimeout() / Clerk.MS;
            }
            case "delay" -> pace.searchDelay(lot) / Clerk.MS;
            case "pause" -> pace.retryPause(words.nextInt(), lot, true) / Clerk.MS;
            case "quiet" -> pace.quietTime() / Clerk.MS;
            case "probe" -> pace.probeInterval(words.nextInt() == 1) / Clerk.MS;
            case "slack" -> pace.statusSlack(words.nextInt() == 1) / Clerk.MS;
            case "patience" -> pace.dialPostponement() / Clerk.MS;
            case "redial" -> pace.redialInterval() / Clerk.MS;
            case "upkeep" -> pace.firstUpkeepAge(words.nextInt() == 1, lot) / Clerk.MS;
            case "refill" -> Pace.refillDelay(words.nextInt()) / Clerk.MS;
            case "blind" -> Pace.blindDials(words.nextInt());
            default -> throw new IllegalArgumentException("the row has an unknown kind");
        };
    }
}
