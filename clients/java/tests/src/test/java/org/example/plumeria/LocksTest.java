package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.stream.LongStream;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

@ExtendWith(LongTimeouts.class)
class LocksTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @Test
    void usersOfLocksAndSetsInAnyModeNeverConflict(Plumeria first, Plumeria second) throws Exception {
        AtomicIntegerArray users = new AtomicIntegerArray(3);
        List<Future<Integer>> workers = new ArrayList<>();
        for (int worker = 0; worker < 8; worker++) {
            Plumeria client = worker % 2 == 0 ? first : second;
            Random random = new Random(worker);
            workers.add(inThread(() -> useAtRandom(client, random, users)));
        }
        for (Future<Integer> worker : workers) {
            assertTrue(get(worker) >= 5);
        }
    }

    @Test
    void revokesStopTheCachingOfHotLocksButIdlePeriodsDoNot(Plumeria client, Plumeria other) throws Exception {
        Cache cache = client.clerk.cache;
        for (int number = 0; number < 30; number++) {
            useUntilCached(client, "rests/" + number);
        }
        waitUntil(() -> client.clerk.get(cache::isEmpty));
        assertTrue(allGetTrials(client));

        AtomicInteger number = new AtomicInteger();
        waitUntil(() -> {
            String name = "moves/" + number.incrementAndGet();
            useUntilCached(client, name);
            other.request(name).use(guard -> {});
            return !allGetTrials(client);
        });
    }

    /** Stops before the cached grant is first reused, which would win its trial. */
    private static void useUntilCached(Plumeria client, String name) throws InterruptedException {
        boolean isCached = false;
        while (!isCached) {
            client.request(name).use(guard -> {});
            isCached = client.clerk.get(() -> {
                LocalLock lock = client.clerk.locks.get(name);
                return lock != null && lock.grant != null && lock.grant.isOnTrial;
            });
        }
    }

    private static boolean allGetTrials(Plumeria client) {
        return client.clerk.get(
                () -> LongStream.range(1, 100).allMatch(token -> client.clerk.cache.trials.getsTrial("new", token)));
    }

    private static int useAtRandom(Plumeria client, Random random, AtomicIntegerArray users) throws Exception {
        int uses = 0;
        for (int round = 0; round < Support.shortOrLong(20, 100); round++) {
            int[] locks = random.ints(1 + random.nextInt(2), 0, users.length())
                    .distinct()
                    .toArray();
            Mode mode = random.nextBoolean() ? Mode.SHARED : Mode.EXCLUSIVE;
            int weight = mode == Mode.SHARED ? 1 : 1000;
            LockRequest request = client.request("mixed/" + locks[0], mode)
                    .and("mixed/" + locks[locks.length - 1], mode)
                    .cache(random.nextBoolean());
            Duration timeout = random.nextInt(3) == 0 ? Duration.ofMillis(random.nextInt(3)) : DEADLINE;
            try (Guard guard = request.acquire(timeout)) {
                for (int lock : locks) {
                    int before = users.getAndAdd(lock, weight);
                    assertTrue(mode == Mode.SHARED ? before < 1000 : before == 0, "two users at once");
                }
                Thread.sleep(random.nextInt(2));
                Arrays.stream(locks).forEach(lock -> users.addAndGet(lock, -weight));
                uses++;
            } catch (InUseException | UnavailableException e) {
                assertFalse(timeout.equals(DEADLINE), e::toString);
            }
        }
        return uses;
    }

    @Test
    void anInterruptOrACancelLeavesTheQueueAndTheClientUsable(Plumeria holder, Plumeria client) throws Exception {
        try (Guard held = holder.acquire("busy")) {
            FutureTask<Guard> blocked = new FutureTask<>(() -> client.acquire("busy"));
            Thread thread = new Thread(blocked);
            thread.start();
            waitUntil(() -> holder.inspect("busy").waiters().size() == 1);
            thread.interrupt();
            assertInstanceOf(
                    InterruptedException.class,
                    assertThrows(ExecutionException.class, () -> get(blocked)).getCause());
            waitUntil(() -> holder.inspect("busy").waiters().isEmpty());

            CompletableFuture<Guard> future = client.request("busy").acquireAsync();
            waitUntil(() -> holder.inspect("busy").waiters().size() == 1);
            future.cancel(false);
            waitUntil(() -> holder.inspect("busy").waiters().isEmpty());
        }
        client.acquire("busy", DEADLINE).close();
    }

    @Test
    void aFutureThatIsCancelledAtItsGrantKeepsNoLock(Plumeria client, Plumeria other) throws Exception {
        for (int round = 0; round < 200; round++) {
            CompletableFuture<Guard> future =
                    client.request("raced").cache(true).acquireAsync();
            Thread.sleep(round % 2);
            if (!future.cancel(false)) {
                get(future).close();
            }
        }
        other.acquire("raced", DEADLINE).close();
    }

    @Test
    void aFutureCallbackMayBlockOnTheSameClient(Plumeria client) throws Exception {
        CompletableFuture<Guard> inner = client.request("outer").acquireAsync().thenApply(outer -> {
            try (outer) {
                return client.request("inner").acquireAsync().join();
            }
        });
        get(inner).close();
    }

    @Test
    void thousandsOfVirtualThreadsShareOneLock(Plumeria client) throws Exception {
        int[] counter = {0};
        List<Future<Integer>> tasks = new ArrayList<>();
        try (ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor()) {
            for (int task = 0; task < 5000; task++) {
                tasks.add(threads.submit(() -> {
                    try (Guard guard = client.acquire("virtual")) {
                        int seen = counter[0];
                        Thread.sleep(0, 1);
                        counter[0] = seen + 1;
                        return seen;
                    }
                }));
            }
            for (Future<Integer> task : tasks) {
                get(task);
            }
        }
        assertEquals(5000, counter[0]);
    }

    @Test
    void aLockStaysUntilItsHookHasSucceededAndTheHookCannotTakeLocks(Plumeria other) throws Exception {
        List<Plumeria> self = new ArrayList<>();
        AtomicInteger calls = new AtomicInteger();
        RevokeHook hook = lock -> {
            assertTrue(lock.isValid());
            assertThrows(IllegalStateException.class, () -> self.get(0).acquire("another"));
            if (calls.incrementAndGet() < 3) {
                throw new SQLException("the store is down");
            }
        };
        try (Plumeria client = cluster.builder().onRevoke(hook).build()) {
            self.add(client);
            client.acquire("hooked").close();
            other.acquire("hooked", DEADLINE).close();
            assertEquals(3, calls.get());
        }
    }

    @Test
    void aCloseWhoseHookKeepsFailingReportsItAndReleasesNothing(Plumeria other) throws Exception {
        RevokeHook hook = lock -> {
            throw new SQLException("the store is down");
        };
        Plumeria client = cluster.builder()
                .lease(Duration.ofSeconds(3))
                .lockDelay(DEADLINE)
                .onRevoke(hook)
                .build();
        client.acquire("unflushed").close();
        assertInstanceOf(
                SQLException.class,
                assertThrows(PlumeriaException.class, client::close).getCause());
        assertThrows(InUseException.class, () -> other.acquire("unflushed", Duration.ofSeconds(4)));
    }

    @Test
    void afterAClockStepAGuardIsInvalidButKeepsItsGuarantee(Plumeria other) throws Exception {
        AtomicLong step = new AtomicLong();
        Builder builder = cluster.builder();
        builder.wallClockMs = () -> System.currentTimeMillis() + step.get();
        try (Plumeria client = builder.connect()) {
            Guard guard = client.acquire("stepped");
            assertTrue(guard.validFor().toSeconds() > 5);
            step.set(15_000);
            assertFalse(guard.isValid());
            client.awaitSession();
            assertFalse(guard.isValid(), "a renewal revives no guard");
            assertEquals(Optional.empty(), other.tryAcquire("stepped"));
            assertEquals(
                    Loss.LEASE_ENDED,
                    assertThrows(LockLostException.class, guard::close).loss());
            guard.close();
            other.acquire("stepped", DEADLINE).close();
        }
    }

    @Test
    void aJobRunsOnceUnlessItMayBeRepeatedAfterAFailure(Plumeria client, Plumeria other) throws Exception {
        Instant now = Instant.now();
        Job job = client.job("report", now, now.plusSeconds(3600)).retryAfterFailure();
        Job same = other.job("report", job.start(), job.end());
        Job.Work<SQLException> fails = guard -> {
            throw new SQLException("it fails");
        };
        assertThrows(SQLException.class, () -> job.runOnce(fails));
        try (Turn turn = job.begin()) {
            Turn skipped = same.runOnce(fails);
            assertEquals(Turn.Status.ACTIVE, skipped.status());
            assertEquals(turn.guard().token(), skipped.by().orElseThrow().token());
            turn.succeeded();
        }
        waitUntil(() -> same.runOnce(fails).status() == Turn.Status.DONE);
    }

    @Test
    void aWatchReadsManyPagesAndThenEachChange(Plumeria client, Plumeria follower) throws Exception {
        List<CompletableFuture<Guard>> guards = new ArrayList<>();
        for (int lock = 0; lock < 2100; lock++) {
            guards.add(client.request("many/" + lock).acquireAsync());
        }
        get(CompletableFuture.allOf(guards.toArray(CompletableFuture<?>[]::new)));
        try (Watch watch = follower.watchPrefix("many/")) {
            assertEquals(Watch.Kind.STATE, watch.next().kind());
            assertEquals(2100, watch.locks().size());
            assertEquals(Optional.empty(), watch.poll(Duration.ofMillis(50)));
            get(guards.get(7)).publish("10.0.0.7:80");
            assertEquals(
                    Optional.of("10.0.0.7:80"),
                    get(watch.nextAsync()).lock().orElseThrow().value());
            get(guards.get(7)).close();
            assertEquals(new Watch.Event(Watch.Kind.RELEASED, Optional.of(LockState.free("many/7"))), watch.next());
            Future<Watch.Event> blocked = inThread(watch::next);
            watch.close();
            assertInstanceOf(
                    ClosedException.class,
                    assertThrows(ExecutionException.class, () -> get(blocked)).getCause());
        }
    }

    @Test
    void aLockViewIsReentrantAndReportsALossOnce(Plumeria client) throws Exception {
        ReadWriteLock both = client.readWriteLock("view");
        Lock lock = client.lock("view");
        assertTrue(
                lock.tryLock() && both.writeLock().tryLock() && both.readLock().tryLock());
        assertEquals(false, get(inThread(() -> lock.tryLock())));
        both.readLock().unlock();
        lock.unlock();
        cluster.loseLocks(client);
        assertFalse(lock.tryLock(1, TimeUnit.SECONDS));

        assertTrue(both.readLock().tryLock(1, TimeUnit.MINUTES));
        assertThrows(IllegalStateException.class, lock::tryLock);
        cluster.loseLocks(client);
        assertThrows(LockLostException.class, both.readLock()::unlock);
    }

    @Test
    void aBusySetNamesTheLockInUseOrAllItsLocks(Plumeria client, Plumeria other) throws Exception {
        client.acquire("y");
        for (Plumeria each : List.of(client, other)) {
            LockRequest set = each.request("x").and("y", Mode.SHARED);
            var busy = assertThrows(InUseException.class, () -> set.acquire(Duration.ZERO));
            assertTrue(busy.getMessage().contains(each == client ? "'y'" : "[x, y]"), busy::toString);
        }
    }

    @Test
    void blockedCallbacksDoNotDelayALossNotification(Plumeria client) throws Exception {
        AtomicInteger blocked = new AtomicInteger();
        List<CompletableFuture<Loss>> actions = new ArrayList<>();
        Guard gate = client.acquire("gate");
        for (int action = 0; action < 64; action++) {
            actions.add(client.request("gate", Mode.SHARED).acquireAsync().thenApply(guard -> {
                blocked.incrementAndGet();
                return guard.lost().toCompletableFuture().join();
            }));
        }
        gate.close();
        waitUntil(() -> blocked.get() == 64);
        cluster.loseLocks(client);
        assertEquals(Loss.SESSION_LOST, get(actions.get(0)));
    }

    @Test
    void aMaximumHoldAlsoFreesAPermitWhoseLeaseHasEnded(Plumeria other) throws Exception {
        AtomicLong step = new AtomicLong();
        Builder builder = cluster.builder().lease(Duration.ofSeconds(5));
        builder.wallClockMs = () -> System.currentTimeMillis() + step.get();
        try (Plumeria client = builder.connect()) {
            Permit permit =
                    client.semaphore("hung", 1).maxHold(Duration.ofSeconds(2)).acquire();
            step.set(5000);
            assertFalse(permit.isValid());
            other.semaphore("hung", 1).acquire(DEADLINE).close();
        }
    }

    @Test
    void waitsAbandonedDuringAnOutageLeakNoMemory(Plumeria client) throws Exception {
        client.semaphore("outage", 1).acquire().close();
        waitUntil(() -> client.clerk.get(client.clerk.permits::isEmpty));
        cluster.stopMember(1);
        try {
            waitUntil(() -> client.state() == State.DISCONNECTED);
            for (int wait = 0; wait < 100; wait++) {
                assertTrue(client.request("outage").acquireAsync().cancel(false));
                assertTrue(client.semaphore("outage", 1).acquireAsync().cancel(false));
            }
            assertFalse(client.clerk.get(() -> client.clerk.openSession().outbox.hasDue()));
        } finally {
            cluster.startMember(1);
        }
    }

    @Test
    void aNestedLockAfterALossReportsTheLossAtBothLevels(Plumeria client) {
        Lock lock = client.lock("nested");
        assertTrue(lock.tryLock());
        cluster.loseLocks(client);
        assertThrows(LockLostException.class, lock::lock);
        assertThrows(LockLostException.class, lock::unlock);
    }

    @Test
    void invalidArgumentsAreRejectedAndUnusualNamesWork(Plumeria client) throws Exception {
        assertThrows(
                IllegalArgumentException.class, () -> client.semaphore("a", 3).weight(4));
        for (String name : List.of("", "a\nb", "é".repeat(128), "\ud800")) {
            assertThrows(IllegalArgumentException.class, () -> client.acquire(name));
        }
        // Java and the cluster order these two differently.
        client.request("\uffee")
                .and("😀", Mode.EXCLUSIVE)
                .and("x".repeat(255), Mode.SHARED)
                .acquire(DEADLINE)
                .close();
    }
}
