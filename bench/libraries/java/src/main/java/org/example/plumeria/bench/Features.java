package org.example.plumeria.bench;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import org.example.plumeria.Fence;
import org.example.plumeria.Guard;
import org.example.plumeria.LockRequest;
import org.example.plumeria.LockState;
import org.example.plumeria.Mode;
import org.example.plumeria.Permit;
import org.example.plumeria.Plumeria;
import org.example.plumeria.Semaphore;
import org.example.plumeria.Watch;

/** The steps of {@code bench/run features}, which bench/compare/feature_workers.py describes. */
final class Features {
    private static final int PERMITS = 10_000;

    private final String[] endpoints;
    private final Plumeria client;
    private final Connection database;
    private final List<Guard> held = new ArrayList<>();

    Features(String[] endpoints) throws InterruptedException, SQLException {
        this.endpoints = endpoints.clone();
        client = Plumeria.builder().endpoints(endpoints).connect();
        URI url = URI.create(System.getenv().getOrDefault("DATABASE_URL", ""));
        String address = "jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath();
        database = DriverManager.getConnection(address, url.getUserInfo(), "");
    }

    /** Runs until the end of the input. */
    void serve() throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ", -1);
            int size = Integer.parseInt(words[2]);
            long durationNs = Long.parseLong(words[3]) * 1_000_000;
            long began = System.nanoTime();
            long count = 0;
            do {
                run(words[0], words[1].replace("*", Long.toString(count++)), size);
            } while (System.nanoTime() - began < durationNs);
            System.out.println((System.nanoTime() - began) / count);
        }
    }

    private void run(String step, String name, int size) throws Exception {
        switch (step) {
            case "lock" -> client.acquire(name).close();
            case "again" -> client.request(name).cache(false).acquire().close();
            case "shared" -> {
                LockRequest shared = client.request(name, Mode.SHARED).cache(false);
                shared.acquire().close();
            }
            case "try" -> client.tryAcquire(name).orElseThrow().close();
            case "busy" -> expect(client.tryAcquire(name).isEmpty(), "a busy lock was granted");
            case "permit" -> client.semaphore(name, PERMITS).acquire().close();
            case "permits" -> {
                Semaphore semaphore = client.semaphore(name, PERMITS);
                concurrently(size, index -> tryPermit(semaphore));
            }
            case "set" -> lockSet(name, size).acquire().close();
            case "lead" -> client.request(name).use(guard -> guard.publish("address"));
            case "once", "skip" -> {
                AtomicBoolean ran = new AtomicBoolean();
                client.job(name, Duration.ofDays(1), Duration.ZERO).runOnce(guard -> ran.set(true));
                expect(ran.get() == step.equals("once"), "the job has the wrong outcome");
            }
            case "transfer" -> {
                String ticket = client.request(name).call(guard -> guard.transfer(Duration.ofMinutes(1)));
                client.claim(ticket).close();
            }
            case "fence" -> lockSet(name, size).cache(false).use(guard -> Fence.run(database, guard, Features::write));
            case "inspect" -> expect(client.inspect(name).holders().size() == 1, "the holder is missing");
            case "list" -> {
                try (Watch watch = client.watchPrefix(name + "/")) {
                    watch.next();
                    expect(watch.locks().size() == size, "the listing is incomplete");
                }
            }
            case "connect" -> Plumeria.builder().endpoints(endpoints).connect().close();
            case "connect-hold" ->
                held.add(Plumeria.builder().endpoints(endpoints).connect().acquire(name));
            case "hold" -> held.add(client.acquire(name));
            case "hold-shared" -> held.add(client.request(name, Mode.SHARED).acquire());
            case "watch" -> concurrently(size, index -> printValues(client.watch(name + "/" + index)));
            default -> throw new IllegalArgumentException("there is no step " + step);
        }
    }

    private LockRequest lockSet(String name, int size) {
        LockRequest request = client.request(name + "/0");
        for (int index = 1; index < size; index++) {
            request = request.and(name + "/" + index, Mode.EXCLUSIVE);
        }
        return request;
    }

    private static CompletableFuture<Void> tryPermit(Semaphore semaphore) {
        return semaphore.acquireAsync(Duration.ZERO).thenAccept(Permit::close);
    }

    /** Completes on the next event, and keeps printing values in the background. */
    @SuppressWarnings("FutureReturnValueIgnored") // The benchmark notices a missing value.
    private static CompletableFuture<Void> printValues(Watch watch) {
        return watch.nextAsync().thenAccept(event -> {
            if (event.kind() == Watch.Kind.PUBLISHED) {
                event.lock().flatMap(LockState::value).ifPresent(System.out::println);
            }
            printValues(watch);
        });
    }

    private static void concurrently(int size, IntFunction<CompletableFuture<Void>> task) {
        IntStream.range(0, size).mapToObj(task).toList().forEach(CompletableFuture::join);
    }

    private static void write(Connection connection) throws SQLException {
        try (PreparedStatement update = connection.prepareStatement("UPDATE counter SET n = n + 1")) {
            expect(update.executeUpdate() == 1, "the write changed no row");
        }
    }

    private static void expect(boolean isRight, String otherwise) {
        if (!isRight) {
            throw new IllegalStateException(otherwise);
        }
    }
}
