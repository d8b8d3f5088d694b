package org.example.plumeria;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.lockctl;
import static org.example.plumeria.Support.run;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.wire.Call;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Short timeouts and asynchronous waits. */
@ExtendWith(LongTimeouts.class)
class WaitsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final Duration SHORTEST = Duration.ofNanos(1);

    private static long askingPermits(Clerk clerk) {
        return clerk.permits.stream()
                .filter(permit -> permit.due == Outbox.Due.ASKING)
                .count();
    }

    private static Throwable failureOf(Future<?> future) {
        return assertThrows(ExecutionException.class, () -> get(future)).getCause();
    }

    /** Retries a wait that reports an outage after a long time, because a loaded host can delay an answer. */
    private static <T> T unlessOverdue(Callable<T> wait) throws Exception {
        while (true) {
            long began = System.nanoTime();
            try {
                return wait.call();
            } catch (UnavailableException e) {
                assertTrue(System.nanoTime() - began > MILLISECONDS.toNanos(250), e::toString);
            }
        }
    }

    @Test
    void aTimeoutShorterThanARoundTripIsNotAnOutage(Plumeria holder) throws Exception {
        try (Plumeria client = cluster.builder().build()) {
            for (int round = 0; round < 5; round++) {
                String name = "short/" + round;
                unlessOverdue(() -> client.acquire(name, SHORTEST)).close();
                unlessOverdue(() -> client.semaphore(name, 1).acquire(SHORTEST)).close();
                try (Guard held = holder.acquire(name);
                        Permit permit = holder.semaphore(name, 1).acquire()) {
                    assertFalse(unlessOverdue(() -> client.lock(name).tryLock(1, NANOSECONDS)));
                    assertThrows(
                            InUseException.class,
                            () -> unlessOverdue(() -> client.semaphore(name, 1).acquire(SHORTEST)));
                }
            }
        }
    }

    @Test
    void aShortTimeoutReportsARealOutage(Plumeria client) throws Exception {
        client.awaitSession();
        cluster.stopMember(1);
        try {
            assertTrue(assertThrows(UnavailableException.class, () -> client.acquire("down", SHORTEST))
                    .isTimeout());
        } finally {
            cluster.startMember(1);
        }
    }

    private static String primaryPid() throws Exception {
        String[] row = lockctl(cluster.endpoints(), "status")
                .lines()
                .filter(line -> line.contains(" primary "))
                .findFirst()
                .orElseThrow()
                .strip()
                .split(" +", -1);
        return row[row.length - 1];
    }

    @Test
    void aWaiterWithALongLeaseNoticesAHangingMember(Plumeria holder) throws Exception {
        try (Guard held = holder.acquire("noticed");
                Plumeria client = cluster.builder().lease(Duration.ofHours(1)).connect()) {
            Future<Guard> waiter = client.request("noticed").acquireAsync();
            String pid = primaryPid();
            // Wait for the first renewal to be answered, because it would also reveal the outage.
            Thread.sleep(2000);
            run("sh", "-c", "kill -STOP " + pid);
            try {
                waitUntil(() -> client.state() == State.DISCONNECTED);
            } finally {
                run("sh", "-c", "kill -CONT " + pid);
                waiter.cancel(false);
            }
        }
    }

    @Test
    void aFullSocketDoesNotBlockTheTimer() throws Exception {
        Plumeria client = cluster.builder().lease(Duration.ofSeconds(5)).connect();
        Clerk clerk = client.clerk;
        Call<?> huge = Call.readLocks("x".repeat(16 << 20), null, 1, false);
        run("sh", "-c", "kill -STOP " + primaryPid());
        try {
            clerk.step(() -> clerk.queries.start("", huge, false));
            waitUntil(() -> clerk.link == null);
        } finally {
            cluster.stopMember(1);
            clerk.step(clerk::stop);
            cluster.startMember(1);
        }
    }

    @Test
    void aHungMemberDelaysReleasesOnlyOnce() throws Exception {
        try (Plumeria client = cluster.builder().lease(Duration.ofMinutes(10)).connect()) {
            List<Guard> guards = new ArrayList<>();
            for (int lock = 0; lock < 20; lock++) {
                guards.add(client.acquire("hanging/" + lock));
            }
            String pid = primaryPid();
            int slow = 0;
            run("sh", "-c", "kill -STOP " + pid);
            try {
                for (Guard guard : guards) {
                    long began = System.nanoTime();
                    guard.close();
                    slow += System.nanoTime() - began >= MILLISECONDS.toNanos(1000) ? 1 : 0;
                }
            } finally {
                run("sh", "-c", "kill -CONT " + pid);
            }
            // A loaded host can delay one more release.
            assertTrue(slow == 1 || slow == 2, slow + " releases have waited");
        }
    }

    @Test
    void anAcquisitionThatTimesOutOrIsCancelledLeavesTheQueue(Plumeria holder, Plumeria client) throws Exception {
        AtomicInteger runs = new AtomicInteger();
        for (boolean cancels : List.of(true, false)) {
            try (Guard held = holder.acquire("withdrawn", DEADLINE)) {
                CompletableFuture<Integer> use =
                        client.request("withdrawn").useAsync(guard -> completedFuture(runs.incrementAndGet()));
                waitUntil(() -> holder.inspect("withdrawn").waiters().size() == 1);
                if (cancels) {
                    assertTrue(use.cancel(true));
                } else {
                    assertInstanceOf(TimeoutException.class, failureOf(use.orTimeout(1, MILLISECONDS)));
                }
                waitUntil(() -> holder.inspect("withdrawn").waiters().isEmpty());
            }
        }
        get(client.request("withdrawn").useAsync(DEADLINE, guard -> completedFuture(runs.incrementAndGet())));
        assertEquals(1, runs.get());
    }

    @Test
    void aCancelledAcquisitionKeepsTheLockUntilItsWorkEnds(Plumeria client, Plumeria other) throws Exception {
        CompletableFuture<Guard> started = new CompletableFuture<>();
        CompletableFuture<String> work = new CompletableFuture<>();
        CompletableFuture<String> use = client.request("working").useAsync(guard -> {
            started.complete(guard);
            return work;
        });
        Guard guard = get(started);
        assertTrue(use.cancel(true));
        assertEquals(Optional.empty(), other.tryAcquire("working"));
        assertTrue(guard.isValid() && work.complete("done"));
        other.acquire("working", DEADLINE).close();
    }

    @Test
    void anAcquisitionCancelledAtItsGrantKeepsNoLock(Plumeria client, Plumeria other) throws Exception {
        for (int round = 0; round < 200; round++) {
            CompletableFuture<Integer> use = client.request("raced").cache(true).useAsync(guard -> completedFuture(1));
            Thread.sleep(round % 2);
            use.cancel(true);
        }
        other.acquire("raced", DEADLINE).close();
    }

    @Test
    void anAcquisitionReportsItsWorksFailureBeforeALoss(Plumeria client, Plumeria other) throws Exception {
        LockRequest request = client.request("failing");
        RuntimeException failure = new IllegalStateException("the work fails");
        assertSame(failure, failureOf(request.useAsync(guard -> {
            throw failure;
        })));
        assertInstanceOf(NullPointerException.class, failureOf(request.useAsync(guard -> null)));
        try (Guard held = other.acquire("failing", DEADLINE)) {
            assertInstanceOf(
                    InUseException.class, failureOf(request.useAsync(Duration.ZERO, guard -> completedFuture(1))));
        }
        LockRequest brief = request.maxHold(Duration.ofMillis(1));
        assertInstanceOf(LockLostException.class, failureOf(brief.useAsync(Hold::lost)));
        assertSame(
                failure,
                failureOf(brief.useAsync(guard -> guard.lost().thenRun(() -> {
                    throw failure;
                }))));
        assertInstanceOf(LockLostException.class, failure.getSuppressed()[0]);
    }

    @Test
    void blockedCallbacksDelayNoOtherFuture(Plumeria client) throws Exception {
        AtomicInteger blocked = new AtomicInteger();
        CompletableFuture<Boolean> end = new CompletableFuture<>();
        List<CompletableFuture<Boolean>> actions = new ArrayList<>();
        try (Guard gate = client.acquire("gate")) {
            for (int action = 0; action < 100; action++) {
                actions.add(client.request("gate", Mode.SHARED).acquireAsync().thenApply(guard -> {
                    try (guard) {
                        blocked.incrementAndGet();
                        return end.join();
                    }
                }));
            }
        }
        try {
            waitUntil(() -> blocked.get() == actions.size());
            assertInstanceOf(
                    InUseException.class, failureOf(client.request("gate").acquireAsync(Duration.ofSeconds(2))));
        } finally {
            end.complete(true);
        }
        get(CompletableFuture.allOf(actions.toArray(CompletableFuture<?>[]::new)));
    }

    @Test
    void anAcquisitionWithoutWorkTakesNoLock(Plumeria client) throws Exception {
        assertThrows(NullPointerException.class, () -> client.request("null").useAsync(null));
        assertThrows(NullPointerException.class, () -> client.request("null").useAsync(DEADLINE, null));
        client.acquire("null", DEADLINE).close();
    }

    @Test
    void aBurstOfResultsSharesItsThreads(Plumeria client) throws Exception {
        Set<Thread> threads = ConcurrentHashMap.newKeySet();
        List<CompletableFuture<Boolean>> actions = new ArrayList<>();
        client.acquire("burst");
        for (int wait = 0; wait < 3000; wait++) {
            actions.add(client.request("burst")
                    .acquireAsync()
                    .handle((guard, failure) -> threads.add(Thread.currentThread())));
        }
        client.clerk.step(() -> client.clerk.failWaiters(ClosedException::new));
        get(CompletableFuture.allOf(actions.toArray(CompletableFuture<?>[]::new)));
        assertTrue(threads.size() < 1000, threads.size() + " threads");
    }

    @Test
    void aClientConnectsInTheBackground() throws Exception {
        try (Plumeria client = get(cluster.builder().connectAsync())) {
            assertTrue(client.clerk.get(() -> client.clerk.session != null));
        }
        cluster.stopMember(1);
        try {
            Builder builder = cluster.builder().connectTimeout(Duration.ofMillis(50));
            assertInstanceOf(UnavailableException.class, failureOf(builder.connectAsync()));
        } finally {
            cluster.startMember(1);
        }
    }

    @Test
    void aCancelEndsTheWaitOfAJobButNotItsWork(Plumeria client) throws Exception {
        Instant now = Instant.now();
        Job job = client.job("async", now, now.plusSeconds(3600)).retryAfterFailure();
        Exception failure = new Exception("the work fails");
        Job.Work<Exception> fails = guard -> {
            throw failure;
        };
        cluster.stopMember(1);
        try {
            CompletableFuture<Turn> waiting = job.runOnceAsync(fails);
            waitUntil(() -> client.clerk.get(() -> !client.clerk.waiters.isEmpty()));
            assertTrue(waiting.cancel(true));
            waitUntil(() -> client.clerk.get(client.clerk.waiters::isEmpty));
        } finally {
            cluster.startMember(1);
        }
        client.awaitSession();
        assertSame(failure, failureOf(job.runOnceAsync(fails)));

        CompletableFuture<Guard> started = new CompletableFuture<>();
        CompletableFuture<Boolean> end = new CompletableFuture<>();
        CompletableFuture<Turn> running = job.runOnceAsync(guard -> {
            started.complete(guard);
            get(end);
        });
        Guard guard = get(started);
        assertTrue(running.cancel(true) && guard.isValid() && end.complete(true));
        waitUntil(() -> get(job.runOnceAsync(fails)).status() == Turn.Status.DONE);
    }

    @Test
    void aRunRecordsItsOutcome(Plumeria client) throws Exception {
        Duration day = Duration.ofDays(1);
        client.job("outcome/0", day, Duration.ZERO).runOnce(guard -> {});
        failureOf(client.job("outcome/1", day, Duration.ZERO).runOnceAsync(guard -> {
            throw new IllegalStateException();
        }));
        client.job("outcome/2", day, Duration.ZERO).begin().close();
        String jobs = lockctl(cluster.endpoints(), "marks", "--jobs", "--json", "outcome/");
        assertTrue(jobs.matches("(?s).*\"succeeded\".*\"failed\".*\"unknown\".*"), jobs);
    }

    @Test
    void aClosedWatchCancelsItsFetch(Plumeria client) throws Exception {
        try (Watch watch = client.watch("quiet")) {
            watch.next();
            assertEquals(Optional.empty(), watch.poll(SHORTEST));
            assertEquals(1, client.clerk.get(client.clerk.queries::size));
        }
        assertEquals(0, client.clerk.get(client.clerk.queries::size));
    }

    @Test
    void hundredsOfAsynchronousWatchesWaitAtThePrimaryWithoutThreads(Plumeria client) throws Exception {
        List<Future<Watch.Event>> events = new ArrayList<>();
        for (int i = 0; i < 300; i++) {
            Watch watch = client.watch("many");
            watch.next();
            events.add(watch.nextAsync());
        }
        waitUntil(() -> client.clerk.get(client.clerk.queries::size) == 300);
        waitUntil(() -> Thread.getAllStackTraces().values().stream()
                        .filter(stack -> Arrays.toString(stack).contains(Watch.class.getName()))
                        .count()
                < 100);
        client.acquire("many").close();
        for (Future<Watch.Event> event : events) {
            assertEquals(Watch.Kind.GRANTED, get(event).kind());
        }
    }

    @Test
    void triesOfASemaphoreWaitForItsReleasesAndNeedOnePlaceEach(Plumeria client) throws Exception {
        int count = 30;
        Clerk clerk = client.clerk;
        Semaphore pool = client.semaphore("line", count);
        List<Permit> held = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            held.add(pool.acquire());
        }

        // No request is sent during a step.
        List<Future<Permit>> tries = new ArrayList<>();
        List<Number> placesAndAsks = clerk.get(() -> {
            held.forEach(permit -> permit.state.release(false));
            for (int i = 0; i < count; i++) {
                pool.acquireAsync(Duration.ZERO).cancel(false);
                tries.add(pool.acquireAsync(Duration.ZERO));
            }
            tries.add(client.semaphore("other line", 1).acquireAsync(Duration.ZERO));
            return List.of(clerk.permitQueues.get("line").size(), askingPermits(clerk));
        });
        assertEquals(List.of(2 * count, 1L), placesAndAsks);

        held.clear();
        for (Future<Permit> attempt : tries) {
            held.add(get(attempt));
        }
        held.forEach(Permit::close);
        waitUntil(() -> clerk.get(() -> clerk.permits.isEmpty() && clerk.permitQueues.isEmpty()));
    }
}
