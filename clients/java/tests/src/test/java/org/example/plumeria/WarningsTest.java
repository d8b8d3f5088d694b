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
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import java.util.logging.Logger;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Tests usage that the client allows but warns about. */
@ExtendWith(LongTimeouts.class)
class WarningsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final Logger LOGGER = Logger.getLogger("org.example.plumeria");
    private static final Queue<String> LINES = new ConcurrentLinkedQueue<>();

    @BeforeAll
    static void recordLog() {
        LOGGER.setFilter(line -> LINES.add(line.getMessage()));
    }

    @AfterAll
    static void stopRecording() {
        LOGGER.setFilter(null);
    }

    private static void awaitLine(String name, String text) throws Exception {
        waitUntil(() -> count(name, text) > 0);
    }

    private static long count(String name, String text) {
        return LINES.stream()
                .filter(line -> line.contains("'" + name + "'") && line.contains(text))
                .count();
    }

    @Test
    void anotherScheduleBlocksAJob(Plumeria client) throws Exception {
        Instant now = Instant.now();
        Duration day = Duration.ofDays(1);
        // None of these periods starts or ends during the test.
        Duration offset = Duration.ofSeconds((now.getEpochSecond() - 3600) % day.toSeconds());
        Duration shifted = Duration.ofSeconds((now.getEpochSecond() + 3600) % day.toSeconds());
        for (String name : List.of("job/quiet", "job/quiet", "job/loud")) {
            client.job(name, day, offset).runOnce(guard -> {});
        }
        client.job("job/quiet", now, now.plusSeconds(60)).runOnce(guard -> {});
        // A host whose clock is ahead has marked a later period.
        client.job("job/later", now.plusSeconds(240), now.plusSeconds(300)).runOnce(guard -> {});
        client.job("job/later", Duration.ofSeconds(1), Duration.ZERO).runOnce(guard -> {});
        client.job("job/loud", day, shifted).retryAfterFailure().runOnce(guard -> {});
        awaitLine("job/loud", "another period");
        assertEquals(0, count("job/quiet", "") + count("job/later", ""));
    }

    @Test
    void aDroppedGuardOrPermitStaysHeld(Plumeria client) throws Exception {
        try (Guard kept = client.acquire("kept")) {
            client.request("limited").maxHold(Duration.ofHours(1)).acquire();
            client.request("dropped/cached").cache(true).acquire().close();
            client.acquire("dropped/cached");
            get(client.request("dropped/async").acquireAsync());
            client.semaphore("dropped/permit", 1).acquire();
            for (String kind : List.of("cached", "async", "permit")) {
                waitUntil(() -> {
                    client.clerk.step(client.clerk.ticker::scheduleSoon);
                    System.gc();
                    Thread.sleep(500);
                    return count("dropped/" + kind, "garbage-collected") == 1;
                });
            }
            assertEquals(0, count("kept", "") + count("limited", ""));
            assertEquals(1, client.inspect("dropped/async").holders().size());
        }
    }

    @Test
    void eachSectionWaitingBehindAStaleOneIsReportedOnce(Plumeria client) throws Exception {
        Function<Mode, Future<Integer>> startSection =
                mode -> client.request("behind", mode).useAsync(guard -> CompletableFuture.completedFuture(1));
        List<Future<Integer>> sections = new ArrayList<>();
        assertThrows(
                LockLostException.class,
                () -> client.request("behind", Mode.SHARED).use(guard -> {
                    sections.add(startSection.apply(Mode.EXCLUSIVE));
                    sections.add(startSection.apply(Mode.SHARED));
                    client.clerk.step(() -> guard.state.lose(Loss.LEASE_ENDED));
                    get(inThread(() -> sections.add(startSection.apply(Mode.SHARED))));
                    waitUntil(() -> count("behind", "still running") == sections.size());
                }));
        for (Future<Integer> waiting : sections) {
            get(waiting);
        }
        assertEquals(sections.size(), count("behind", "still running"));
    }

    @Test
    void aThreadWaitingForItsOwnSectionIsReported(Plumeria client) throws Exception {
        for (Mode mode : Mode.values()) {
            String name = "own/" + mode;
            Future<Boolean> nested = inThread(() -> {
                client.request(name, mode).use(outer -> client.request(name).use(inner -> {}));
                return true;
            });
            awaitLine(name, "a lock that it already holds");
            assertTrue(nested.cancel(true));
        }
    }

    @Test
    void anotherThreadTakingAStaleSectionsGrantIsReported(Plumeria client) throws Exception {
        assertThrows(
                LockLostException.class,
                () -> client.request("passed", Mode.SHARED).use(guard -> {
                    client.clerk.step(() -> guard.state.lose(Loss.LEASE_ENDED));
                    get(inThread(() -> client.acquire("passed", DEADLINE))).close();
                }));
        awaitLine("passed", "may overlap with the");
    }

    @Test
    void aSecondTryEndsALostViewWhoseUnlocksStillReportTheLoss(Plumeria client) throws Exception {
        Lock lock = client.lock("retried");
        for (int level = 0; level < 3; level++) {
            assertTrue(lock.tryLock(1, TimeUnit.MINUTES));
        }
        cluster.loseLocks(client);
        assertFalse(lock.tryLock());
        assertThrows(LockLostException.class, lock::unlock);
        assertTrue(lock.tryLock(1, TimeUnit.MINUTES));
        lock.unlock();
        assertThrows(LockLostException.class, lock::unlock);
        assertThrows(LockLostException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        awaitLine("retried", "released without an unlock");
    }
}
