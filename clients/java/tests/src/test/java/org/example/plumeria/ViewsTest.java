package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Tests the {@code java.util.concurrent.locks} views. */
@ExtendWith(LongTimeouts.class)
class ViewsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @Test
    void tasksOfAForkJoinPoolNeitherDeadlockNorEnterAHeldLock() throws Exception {
        // This pool refuses to compensate for a blocked thread, just as the common pool does beyond 256 threads.
        ForkJoinPool small = new ForkJoinPool(
                3, ForkJoinPool.defaultForkJoinWorkerThreadFactory, null, false, 3, 3, 3, null, 1, TimeUnit.SECONDS);
        try (small;
                Plumeria client = cluster.builder().cache(true).connect()) {
            for (ForkJoinPool pool : List.of(ForkJoinPool.commonPool(), small)) {
                AtomicInteger inside = new AtomicInteger();
                get(CompletableFuture.completedFuture(0)
                        .thenComposeAsync(
                                _ -> {
                                    CompletableFuture<?>[] tasks = new CompletableFuture<?>[400];
                                    for (int task = 0; task < tasks.length; task++) {
                                        Lock second = client.lock("second/" + pool.getParallelism() + "/" + task % 40);
                                        tasks[task] = CompletableFuture.runAsync(
                                                () -> withLock(client.lock("first"), () -> {
                                                    assertEquals(1, inside.incrementAndGet());
                                                    withLock(second, inside::decrementAndGet);
                                                }),
                                                pool);
                                    }
                                    return CompletableFuture.allOf(tasks);
                                },
                                pool));
            }
        }
    }

    @Test
    void aHolderCanUseAForkJoinPoolWhoseThreadsWaitForIt(Plumeria client) throws Exception {
        try (ForkJoinPool pool = new ForkJoinPool(2);
                Guard holder = client.acquire("pool")) {
            CompletableFuture<?>[] tasks = new CompletableFuture<?>[8];
            for (int task = 0; task < tasks.length; task++) {
                tasks[task] = CompletableFuture.runAsync(() -> withLock(client.lock("pool"), () -> {}), pool);
            }
            waitUntil(() -> client.clerk.get(client.clerk.waiters::size) >= pool.getParallelism());
            pool.execute(holder::close);
            get(CompletableFuture.allOf(tasks));
        }
    }

    @Test
    void aCachedLockViewNeedsNoWaiterButWaitsForAStaleSection() throws Exception {
        try (Plumeria client =
                cluster.builder().lease(Duration.ofHours(1)).cache(true).connect()) {
            Lock lock = client.lock("cached");
            withLock(lock, () -> {});
            Thread.currentThread().interrupt();
            assertTrue(lock.tryLock() && Thread.interrupted());
            assertEquals(1, client.clerk.get(() -> client.clerk.arrivals));
            cluster.loseLocks(client);
            client.acquire("cached", DEADLINE).close();
            assertFalse(get(inThread(() -> lock.tryLock())));
            assertThrows(LockLostException.class, lock::unlock);
        }
    }

    private static void withLock(Lock lock, Runnable work) {
        lock.lock();
        try {
            work.run();
        } finally {
            lock.unlock();
        }
    }

    @Test
    void eachPartCountsItsOwnHoldsAndAReentryObeysAnInterrupt(Plumeria client, Plumeria other) throws Exception {
        ThreadLock write = client.lock("parts");
        Lock read = client.readWriteLock("parts").readLock();
        assertTrue(write.tryLock(1, TimeUnit.MINUTES));
        assertThrows(IllegalMonitorStateException.class, read::unlock);
        Thread.currentThread().interrupt();
        assertThrows(InterruptedException.class, write::lockInterruptibly);
        Thread.currentThread().interrupt();
        assertThrows(InterruptedException.class, () -> write.tryLock(1, TimeUnit.SECONDS));
        assertEquals(1, write.getHoldCount());
        assertFalse(get(inThread(write::isHeldByCurrentThread)));

        assertTrue(read.tryLock());
        write.unlock();
        assertThrows(IllegalMonitorStateException.class, write::unlock);
        assertEquals(Optional.empty(), other.tryAcquire("parts"));
        read.unlock();
        other.acquire("parts", DEADLINE).close();
        assertThrows(NullPointerException.class, () -> client.request("parts", null));
    }

    @Test
    void aLostLockViewExcludesOtherThreadsUntilItIsUnlocked(Plumeria client) throws Exception {
        ThreadLock lock = client.lock("lost");
        assertTrue(lock.tryLock(1, TimeUnit.MINUTES));
        Future<Integer> next = client.request("lost").useAsync(guard -> CompletableFuture.completedFuture(1));
        cluster.loseLocks(client);
        client.acquire("lost", DEADLINE).close();
        assertFalse(get(inThread(() -> lock.tryLock())) || next.isDone());
        assertTrue(lock.isHeldByCurrentThread());
        assertThrows(LockLostException.class, lock::unlock);
        get(next);
    }

    @Test
    void lostWorkThatWaitsForItsOwnLockFailsAndAFailedTryDoesNotEndAnOuterLock() throws Exception {
        try (Plumeria client = cluster.builder().lease(Duration.ofSeconds(4)).connect()) {
            ThreadLock outer = client.lock("outer");
            outer.lockInterruptibly();
            LockRequest request = client.request("again");
            CompletableFuture<Long> first = new CompletableFuture<>();
            CompletableFuture<Long> second = new CompletableFuture<>();
            CompletableFuture<Boolean> lost = new CompletableFuture<>();
            Future<Boolean> work = request.useAsync(guard -> {
                CompletableFuture<Boolean> rest = lost.thenCompose(_ ->
                        request.useAsync(inner -> CompletableFuture.completedFuture(second.complete(inner.token()))));
                first.complete(guard.token());
                return rest;
            });
            get(first);
            cluster.loseLocks(client);
            assertFalse(outer.tryLock());
            lost.complete(true);
            // This takes one lease, after which a leader's hold would have ended.
            Throwable failure =
                    assertThrows(ExecutionException.class, () -> get(work)).getCause();
            assertFalse(second.isDone());
            assertTrue(failure instanceof InUseException && failure.getMessage().contains("from outside it"));
            assertFalse(get(inThread(() -> outer.tryLock())));
            get(client.request("outer").useAsync(guard -> CompletableFuture.completedFuture(1)));
            assertThrows(LockLostException.class, outer::unlock);
        }
    }

    @Test
    void aLeaderThatStopsAfterAFailedTryExcludesOthersOnlyForALease() throws Exception {
        try (Plumeria client = cluster.builder().lease(Duration.ofSeconds(2)).connect()) {
            ThreadLock lock = client.lock("leader");
            assertTrue(lock.tryLock(1, TimeUnit.MINUTES));
            cluster.loseLocks(client);
            long began = System.nanoTime();
            assertFalse(lock.tryLock());
            CompletableFuture<Long> entered = new CompletableFuture<>();
            get(inThread(() -> get(client.request("leader")
                    .useAsync(guard -> CompletableFuture.completedFuture(entered.complete(System.nanoTime())))
                    .exceptionally(loss -> false))));
            assertTrue(get(entered) - began >= 2 * Clerk.SECOND);
            assertFalse(lock.isHeldByCurrentThread());
            assertThrows(LockLostException.class, lock::unlock);
        }
    }
}
