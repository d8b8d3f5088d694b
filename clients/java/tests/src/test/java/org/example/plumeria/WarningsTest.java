package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.logging.Logger;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Uses that the client allows, but logs. */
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
        waitUntil(() -> LINES.stream().anyMatch(line -> line.contains("'" + name + "'") && line.contains(text)));
    }

    @Test
    void aThreadWaitsForItsOwnBlock(Plumeria client) throws Exception {
        for (Mode mode : Mode.values()) {
            String name = "own/" + mode;
            Future<Boolean> nested = inThread(() -> {
                client.request(name, mode).use(outer -> client.request(name).use(inner -> {}));
                return true;
            });
            awaitLine(name, "waits for its own block");
            assertTrue(nested.cancel(true));
        }
    }

    @Test
    void anotherThreadTakesTheGrantOfALostBlock(Plumeria client) throws Exception {
        assertThrows(
                LockLostException.class,
                () -> client.request("passed", Mode.SHARED).use(guard -> {
                    client.clerk.step(() -> guard.lose(Loss.LEASE_ENDED));
                    get(inThread(() -> client.acquire("passed", DEADLINE))).close();
                }));
        awaitLine("passed", "goes back under a lost block");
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
        awaitLine("retried", "ends without an unlock");
    }
}
