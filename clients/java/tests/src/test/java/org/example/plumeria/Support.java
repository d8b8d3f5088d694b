package org.example.plumeria;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;

final class Support {
    /** How long to wait for something that must happen. */
    static final Duration DEADLINE = Duration.ofSeconds(60);

    private Support() {}

    static int shortOrLong(int brief, int full) {
        return "1".equals(System.getenv("PLUMERIA_LONG_TESTS")) ? full : brief;
    }

    static void waitUntil(Callable<Boolean> condition) throws Exception {
        for (long end = System.nanoTime() + DEADLINE.toNanos(); !condition.call(); Thread.sleep(20)) {
            assertTrue(System.nanoTime() < end, "not in time");
        }
    }

    static <T> T get(Future<T> future) throws Exception {
        return future.get(DEADLINE.toSeconds(), TimeUnit.SECONDS);
    }

    static Loss lossOf(Hold hold) throws Exception {
        CompletionStage<Loss> lost = hold.lost();
        return get(lost.toCompletableFuture());
    }

    static <T> Future<T> inThread(Callable<T> work) {
        FutureTask<T> task = new FutureTask<>(work);
        new Thread(task).start();
        return task;
    }

    static String run(String... command) throws Exception {
        Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes(), UTF_8);
        assertEquals(0, process.waitFor(), output);
        return output;
    }

    static String lockctl(String endpoints, String... words) throws Exception {
        List<String> command = new ArrayList<>(
                List.of(Checkout.LOCKCTL, "--config=/dev/null", "--connect-timeout=1m", "--endpoints=" + endpoints));
        command.addAll(List.of(words));
        return run(command.toArray(String[]::new));
    }
}
