package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.Lock;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaLockProvider;
import org.example.plumeria.spring.PlumeriaLockRegistry;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** A pending try-acquire fails as soon as its own client hands out a conflicting hold. */
class SimultaneousTriesTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final int CALLS = 10;

    private final Instant now = Instant.now();
    private Relay relay;
    private Plumeria client;

    @BeforeEach
    void connect() throws Exception {
        relay = new Relay(cluster.endpoints());
        client = Plumeria.builder()
                .endpoints(relay.address)
                .connectTimeout(DEADLINE)
                .connect();
        client.clerk.step(() -> client.clerk.pace.extraTimeout = DEADLINE.toNanos());
    }

    @AfterEach
    void close() throws Exception {
        client.close();
        relay.close();
    }

    /** Delays the calls of this kind until the returned future is completed. */
    private CompletableFuture<Boolean> delayCalls(int delayed) {
        CompletableFuture<Boolean> resumed = new CompletableFuture<>();
        relay.onCall = call -> {
            if (call == delayed) {
                resumed.join();
            }
        };
        return resumed.completeOnTimeout(true, DEADLINE.toSeconds(), TimeUnit.SECONDS);
    }

    private void awaitWaiters(int count) throws Exception {
        waitUntil(() -> client.clerk.get(client.clerk.waiters::size) == count);
    }

    /** Makes several calls, all of which are waiting before the first one can get its lock. */
    private <T> List<T> simultaneously(Callable<T> call) throws Exception {
        CompletableFuture<Boolean> resumed = delayCalls(Relay.SUBMIT);
        List<Future<T>> calls = new ArrayList<>();
        for (int i = 0; i < CALLS; i++) {
            calls.add(inThread(call));
        }
        awaitWaiters(CALLS);
        resumed.complete(true);
        List<T> results = new ArrayList<>();
        for (Future<T> pending : calls) {
            results.add(get(pending));
        }
        return results;
    }

    /** Also checks that another try-acquire succeeds once the winners have released. */
    private int countWinners(Callable<Boolean> attempt) throws Exception {
        int winners = Collections.frequency(simultaneously(attempt), true);
        assertTrue(attempt.call());
        return winners;
    }

    private static boolean tryBriefly(LockRequest request) throws InterruptedException {
        Optional<Guard> guard = request.tryAcquire();
        guard.ifPresent(Guard::close);
        return guard.isPresent();
    }

    private static boolean tryBriefly(Lock lock) {
        boolean isLocked = lock.tryLock();
        if (isLocked) {
            lock.unlock();
        }
        return isLocked;
    }

    @Test
    void onlyOneTryWins() throws Exception {
        assertEquals(1, countWinners(() -> tryBriefly(client.request("default"))));
        assertEquals(1, countWinners(() -> tryBriefly(client.request("cached").cache(true))));
        assertEquals(1, countWinners(() -> tryBriefly(client.request("uncached").cache(false))));
    }

    @Test
    void onlyOneTryOfASetWins() throws Exception {
        LockRequest set = client.request("first", Mode.SHARED).and("second", Mode.EXCLUSIVE);
        assertEquals(1, countWinners(() -> tryBriefly(set)));
    }

    @Test
    void onlyOneTryLockWins() throws Exception {
        assertEquals(1, countWinners(() -> tryBriefly(client.lock("view"))));
        assertEquals(1, countWinners(() -> tryBriefly(new PlumeriaLockRegistry(client, "").obtain("registry"))));
    }

    @Test
    void theWinnerCanReenter() throws Exception {
        Lock lock = client.lock("reentrant");
        assertEquals(1, countWinners(() -> {
            if (!lock.tryLock()) {
                return false;
            }
            try {
                return tryBriefly(lock);
            } finally {
                lock.unlock();
            }
        }));
    }

    @Test
    void onlyOneShedLockTaskWins() throws Exception {
        PlumeriaLockProvider provider = new PlumeriaLockProvider(client, "");
        assertEquals(1, countWinners(() -> {
            Optional<SimpleLock> lock = provider.lock(new LockConfiguration(now, "task", DEADLINE, Duration.ZERO));
            lock.ifPresent(SimpleLock::unlock);
            return lock.isPresent();
        }));
    }

    @Test
    void sharedTriesAllSucceed() throws Exception {
        assertEquals(CALLS, countWinners(() -> tryBriefly(client.request("shared", Mode.SHARED))));
        assertEquals(
                CALLS,
                countWinners(() -> tryBriefly(client.readWriteLock("read").readLock())));
    }

    @Test
    void callsWithATimeoutAllSucceed() throws Exception {
        assertEquals(CALLS, countWinners(() -> {
            client.acquire("timed", DEADLINE).close();
            return true;
        }));
    }

    /** A burst needs several submissions, between which the first winner can release. */
    private int countBurstWinners(Semaphore semaphore, int tries) throws Exception {
        CompletableFuture<Boolean> resumed = delayCalls(Relay.SUBMIT);
        List<Future<Boolean>> calls = new ArrayList<>();
        for (int i = 0; i < tries; i++) {
            calls.add(semaphore.acquireAsync(Duration.ZERO).handle((permit, failure) -> {
                if (failure != null) {
                    assertTrue(failure instanceof InUseException, failure::toString);
                    return false;
                }
                permit.close();
                return true;
            }));
        }
        resumed.complete(true);
        int winners = 0;
        for (Future<Boolean> call : calls) {
            winners += get(call) ? 1 : 0;
        }
        return winners;
    }

    @Test
    void onlyOneTryOfTheLastPermitWins() throws Exception {
        Semaphore semaphore = client.semaphore("last", 3);
        try (Permit held = semaphore.weight(2).acquire()) {
            assertEquals(1, countBurstWinners(semaphore, 3000));
            semaphore.tryAcquire().orElseThrow().close();
        }
    }

    @Test
    void triesOfPermitsThatFitTogetherAllSucceed() throws Exception {
        assertEquals(CALLS, countBurstWinners(client.semaphore("roomy", CALLS), CALLS));
    }

    private Job pastJob(String name) {
        return client.job(name, now.minus(Duration.ofHours(1)), now);
    }

    private static Turn.Status run(Job job) throws InterruptedException {
        return job.runOnce(guard -> {}).status();
    }

    @Test
    void onlyOneJobRunsEvenIfItFails() throws Exception {
        List<Turn.Status> results = simultaneously(() -> {
            try (Turn turn = pastJob("failing").retryAfterFailure().begin()) {
                turn.failed();
                return turn.status();
            }
        });
        assertEquals(1, Collections.frequency(results, Turn.Status.RUNS));
        assertEquals(CALLS - 1, Collections.frequency(results, Turn.Status.ACTIVE));
    }

    @Test
    void aPendingJobStillRunsAfterABriefGuard() throws Exception {
        CompletableFuture<Boolean> resumed = delayCalls(Relay.SUBMIT);
        Future<Void> brief = client.request("brief").acquireAsync().thenAccept(Guard::close);
        Future<Turn.Status> job = inThread(() -> run(pastJob("brief")));
        awaitWaiters(2);
        resumed.complete(true);
        get(brief);
        assertEquals(Turn.Status.RUNS, get(job));
    }

    @Test
    void allJobsFindTheirPeriodDone(Plumeria other) throws Exception {
        assertEquals(Turn.Status.RUNS, run(other.job("done", now.minus(Duration.ofHours(1)), now)));
        assertEquals(Collections.nCopies(CALLS, Turn.Status.DONE), simultaneously(() -> run(pastJob("done"))));
    }

    @Test
    void aJobThatIsOnlyBeingCheckedFailsNoOtherJob() throws Exception {
        assertEquals(Turn.Status.RUNS, run(pastJob("checked")));

        CompletableFuture<Boolean> resumed = delayCalls(Relay.SUBMIT);
        Future<Turn.Status> earlier = inThread(() -> run(client.job("checked", now.minus(Duration.ofHours(2)), now)));
        awaitWaiters(1);
        Future<Turn.Status> next = inThread(() -> run(client.job("checked", now, now.plus(Duration.ofHours(1)))));
        awaitWaiters(2);
        resumed.complete(true);

        assertEquals(Turn.Status.DONE, get(earlier));
        assertEquals(Turn.Status.RUNS, get(next));
    }

    @Test
    void aJobWaitsForALocalHolderThatIsNotAJobRun() throws Exception {
        Guard guard = client.request("held").acquire();
        Future<Turn.Status> job = inThread(() -> run(pastJob("held")));
        assertThrows(TimeoutException.class, () -> job.get(300, TimeUnit.MILLISECONDS));
        guard.close();
        assertEquals(Turn.Status.RUNS, get(job));
    }
}
