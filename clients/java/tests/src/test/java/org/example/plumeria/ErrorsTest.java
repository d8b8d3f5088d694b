package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.function.Executable;

/** Tests application and JVM failures (C12). */
@ExtendWith(LongTimeouts.class)
class ErrorsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final long SEED = Long.getLong("seed", 1);
    private static final int ERRORS = Support.shortOrLong(1000, 10_000);

    /** The newest client's clock throws on the read that counts this down to zero, whichever thread makes it. */
    private AtomicInteger readsUntilError = new AtomicInteger(-1);

    private final AtomicBoolean hookFails = new AtomicBoolean();
    private final List<Hold> ended = new ArrayList<>();
    private final Random random = new Random(SEED);

    private Plumeria connect(Duration lease) throws InterruptedException {
        Builder builder = cluster.builder()
                .lease(lease)
                .connectTimeout(DEADLINE)
                .onSessionLost(() -> {
                    throw new OutOfMemoryError("in a callback");
                })
                .onRevoke(lock -> {
                    if (hookFails.getAndSet(false)) {
                        throw new OutOfMemoryError("in a hook");
                    }
                });
        // A late step in an earlier client must not consume the error.
        AtomicInteger reads = new AtomicInteger(-1);
        readsUntilError = reads;
        builder.wallClockMs = () -> {
            if (reads.decrementAndGet() == 0) {
                throw new OutOfMemoryError("inside the client");
            }
            return System.currentTimeMillis();
        };
        return builder.connect();
    }

    /** Makes the call at every stack depth until the stack is full. */
    private static void overflow(Executable call) throws Exception {
        FutureTask<Throwable> task =
                new FutureTask<>(() -> assertThrows(StackOverflowError.class, () -> recurse(call)));
        new Thread(null, task, "deep", 256 << 10).start();
        get(task);
    }

    @SuppressWarnings("InfiniteRecursion")
    private static void recurse(Executable call) throws Throwable {
        call.execute();
        recurse(call);
    }

    @SuppressWarnings("InfiniteRecursion")
    private static void nest(Lock lock) {
        lock.lock();
        try {
            nest(lock);
        } finally {
            lock.unlock();
        }
    }

    private static void nest(LockRequest shared) throws InterruptedException {
        shared.use(guard -> nest(shared));
    }

    @Test
    void aStackOverflowDuringACheckLeavesTheGuardAccurate(Plumeria client, Plumeria other) throws Exception {
        Guard guard = client.acquire("deep");
        for (int round = 0; round < 3; round++) {
            overflow(guard::check);
            overflow(guard::validFor);
        }
        assertTrue(guard.isValid());
        cluster.loseLocks(client);
        try (Guard next = other.acquire("deep", DEADLINE)) {
            assertFalse(guard.isValid());
        }
        client.acquire("deep", DEADLINE).close();
    }

    @Test
    void seededApplicationErrorsLeaveNoLockHeld(Plumeria other) throws Exception {
        try (Plumeria client = connect(Duration.ofHours(1));
                Guard busy = other.acquire("busy");
                Guard kept = client.acquire("kept")) {
            for (int round = 0; round < ERRORS; round++) {
                failOnce(client, "errors/" + random.nextInt(4));
            }
            for (int lock = 0; lock < 4; lock++) {
                other.request("errors/" + lock)
                        .and("errors/" + lock + "/shared", Mode.EXCLUSIVE)
                        .acquire(DEADLINE)
                        .close();
                other.semaphore("errors/" + lock, 1).acquire(DEADLINE).close();
            }
            waitUntil(() -> other.inspect("busy").waiters().isEmpty());
            assertTrue(kept.isValid() && ended.stream().noneMatch(Hold::isValid));
        }
    }

    @SuppressWarnings("FutureReturnValueIgnored") // A careless application ignores it.
    private void failOnce(Plumeria client, String name) throws Exception {
        Throwable error = List.of(
                        new OutOfMemoryError(),
                        new StackOverflowError(),
                        new RejectedExecutionException(),
                        new InterruptedException())
                .get(random.nextInt(4));
        LockRequest request = client.request(name);
        // Rarely pick the cases that need a round trip or a thread.
        switch (random.nextInt(random.nextInt(20) == 0 ? 11 : 5)) {
            case 0 -> assertFails(error, () -> request.use(guard -> raise(guard, error)));
            case 1 -> assertFails(error, () -> get(request.useAsync(guard -> raise(guard, error))));
            case 2 -> assertFails(error, () -> get(request.useAsync(guard -> CompletableFuture.failedFuture(error))));
            case 3 ->
                request.use(guard -> guard.lost().thenRun(() -> {
                    throw new OutOfMemoryError();
                }));
            case 4 ->
                request.useAsync(guard -> CompletableFuture.completedFuture(1)).completeExceptionally(error);
            case 5 -> assertFails(error, () -> client.semaphore(name, 1).use(permit -> raise(permit, error)));
            case 6 -> overflow(() -> nest(client.lock(name)));
            case 7 -> overflow(() -> nest(client.request(name + "/shared", Mode.SHARED)));
            case 8 -> client.request("busy").acquireAsync().completeExceptionally(error);
            case 9 -> {
                hookFails.set(true);
                request.cache(false).use(ended::add);
            }
            default -> {
                FutureTask<Guard> wait = new FutureTask<>(() -> client.acquire("busy"));
                Thread thread = new Thread(wait);
                thread.start();
                thread.join(1);
                thread.interrupt();
                assertInstanceOf(
                        InterruptedException.class,
                        assertThrows(ExecutionException.class, () -> get(wait)).getCause());
            }
        }
    }

    @SuppressWarnings("unchecked") // Other languages of the JVM throw checked exceptions anywhere.
    private <E extends Throwable> CompletableFuture<Integer> raise(Hold hold, Throwable error) throws E {
        ended.add(hold);
        throw (E) error;
    }

    private static void assertFails(Throwable expected, Executable call) {
        Throwable thrown = null;
        try {
            call.execute();
        } catch (Throwable e) {
            thrown = e instanceof ExecutionException ? e.getCause() : e;
        }
        assertSame(expected, thrown);
    }

    @Test
    void anErrorInsideTheClientClosesItAndEndsAllWaits(Plumeria other) throws Exception {
        int rounds = Support.shortOrLong(8, 30);
        other.acquire("awaited");
        for (int round = 0; round < rounds; round++) {
            Plumeria client = connect(Duration.ofSeconds(2));
            Guard guard = client.acquire("failed/" + round);
            Future<Guard> wait = client.request("awaited").acquireAsync();
            readsUntilError.set(1 + random.nextInt(20));
            while (readsUntilError.get() > 0) {
                try {
                    client.request(guard.name() + "/used").cache(false).use(ended::add);
                } catch (OutOfMemoryError | PlumeriaException expected) {
                    // The error can also hit one of the client's threads.
                }
            }
            Throwable closed =
                    assertThrows(ExecutionException.class, () -> get(wait)).getCause();
            assertInstanceOf(
                    OutOfMemoryError.class,
                    assertInstanceOf(ClosedException.class, closed).getCause());
            assertEquals(State.CLOSED, client.state());
            assertFalse(guard.isValid() || ended.stream().anyMatch(Hold::isValid));
            client.close();
        }
        for (int round = 0; round < rounds; round++) {
            other.request("failed/" + round)
                    .and("failed/" + round + "/used", Mode.EXCLUSIVE)
                    .acquire(DEADLINE)
                    .close();
        }
    }

    @Test
    void aCallbackWaitsUntilTheJvmCanStartAThread() throws Exception {
        AtomicInteger attempts = new AtomicInteger();
        Executor pool = Threads.pool(1, work -> {
            if (attempts.incrementAndGet() < 3) {
                throw new OutOfMemoryError("unable to create native thread");
            }
            return new Thread(work);
        });
        assertEquals(3, get(CompletableFuture.supplyAsync(attempts::get, pool)));
    }
}
