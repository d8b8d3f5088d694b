package org.example.plumeria.driver;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import org.example.plumeria.Builder;
import org.example.plumeria.Guard;
import org.example.plumeria.Plumeria;

/**
 * Runs many clients with one lock each, for bench/run scale. See bench/src/scale_bench/crowd_process.rs for its input
 * and output. The addresses and TLS files come from the same environment variables that lockctl uses.
 */
public final class Crowd {
    /** Timeout for connecting and for acquiring. */
    private static final Duration ANSWER_MAX = Duration.ofMinutes(2);

    private static final AtomicLong NAMES = new AtomicLong();

    private record Holder(Plumeria client, Guard guard) {}

    private Crowd() {}

    /**
     * Runs the clients. The arguments are their number, their lease, the interval between connects, and the grace
     * period.
     */
    public static void main(String[] arguments) throws IOException, InterruptedException {
        if (arguments.length != 4) {
            throw new IllegalArgumentException("usage: Crowd CLIENTS LEASE_MS SPACING_US GRACE_MS");
        }
        Builder builder = Plumeria.builder()
                .name("crowd")
                .lease(Duration.ofMillis(Long.parseLong(arguments[1])))
                .connectTimeout(ANSWER_MAX);
        Duration grace = Duration.ofMillis(Long.parseLong(arguments[3]));
        Queue<Holder> holders = new ConcurrentLinkedQueue<>();
        Tally opened = new Tally();
        for (int left = Integer.parseInt(arguments[0]); left > 0; left--) {
            opened.add(builder.connectAsync()
                    .thenCompose(client ->
                            acquire(client, grace).thenAccept(guard -> holders.add(new Holder(client, guard)))));
            TimeUnit.MICROSECONDS.sleep(Long.parseLong(arguments[2]));
        }
        opened.print();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String order = input.readLine(); order != null; order = input.readLine()) {
            Tally tally = new Tally();
            for (Holder holder : holders) {
                tally.add(execute(order, holder));
                if (order.equals("\"AcquireOne\"")) {
                    break;
                }
            }
            tally.print();
        }
        // A normal exit would close the sessions.
        Runtime.getRuntime().halt(0);
    }

    private static CompletableFuture<?> execute(String order, Holder holder) {
        return switch (order) {
            case "\"Acquire\"", "\"AcquireOne\"" -> acquire(holder.client(), Duration.ZERO);
            case "\"CheckGuard\"" ->
                CompletableFuture.completedFuture(holder.guard()).thenAccept(Crowd::confirm);
            default -> throw new IllegalArgumentException("'" + order + "' is not an order");
        };
    }

    private static void confirm(Guard guard) {
        try {
            guard.confirm();
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        }
    }

    private static CompletableFuture<Guard> acquire(Plumeria client, Duration grace) {
        return client.request(ProcessHandle.current().pid() + "/" + NAMES.incrementAndGet())
                .outageGrace(grace)
                .acquireAsync(ANSWER_MAX);
    }

    /** Results of many clients. */
    private static final class Tally {
        private final List<CompletableFuture<?>> calls = new ArrayList<>();
        private int failed;
        private int limited;
        private long slowestFailureNs;
        /** A JSON value. */
        private String example = "null";

        void add(CompletableFuture<?> call) {
            long began = System.nanoTime();
            calls.add(call.exceptionally(failure -> {
                onFailure(String.valueOf(failure.getMessage()), System.nanoTime() - began);
                return null;
            }));
        }

        private synchronized void onFailure(String message, long tookNs) {
            if (failed == limited) {
                example = message.chars().mapToObj("\\u%04x"::formatted).collect(Collectors.joining("", "\"", "\""));
            }
            failed++;
            limited += message.contains("limit") ? 1 : 0;
            slowestFailureNs = Math.max(slowestFailureNs, tookNs);
        }

        /** Waits for all calls first. */
        void print() {
            calls.forEach(CompletableFuture::join);
            System.out.println("{\"succeeded\":" + (calls.size() - failed) + ",\"failed\":" + failed + ",\"limited\":"
                    + limited + ",\"slowest_failure_ms\":" + TimeUnit.NANOSECONDS.toMillis(slowestFailureNs)
                    + ",\"example\":" + example + "}");
        }
    }
}
