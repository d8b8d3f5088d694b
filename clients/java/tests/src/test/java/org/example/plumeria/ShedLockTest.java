package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicLong;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.LockingTaskExecutor;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaLockProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

@ExtendWith(LongTimeouts.class)
class ShedLockTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final Duration HOUR = Duration.ofHours(1);

    private static LockConfiguration task(String name, Duration atMost, Duration atLeast) {
        return new LockConfiguration(Instant.now(), name, atMost, atLeast);
    }

    @Test
    void anExtensionMovesBothTimesAndATaskWithoutAMinimumObeysTheMark(Plumeria client) {
        LockProvider provider = new PlumeriaLockProvider(client, "");
        SimpleLock first = provider.lock(task("extended", DEADLINE, DEADLINE)).orElseThrow();
        SimpleLock second = first.extend(HOUR, HOUR).orElseThrow();
        assertThrows(IllegalStateException.class, first::unlock);
        // The cluster refuses to extend a mark that ends in an hour, and the task continues.
        second.extend(HOUR.multipliedBy(2), HOUR.multipliedBy(2)).orElseThrow().unlock();
        assertEquals(
                Optional.empty(),
                provider.lock(new LockConfiguration(Instant.now().plusSeconds(120), "extended", HOUR, Duration.ZERO)));
    }

    @Test
    void aTaskCanAccessItsGuardAndKeepsItsOwnExceptionAfterItsLockExpires(Plumeria client, Plumeria other) {
        Exception failure = new Exception("the task fails");
        LockingTaskExecutor.Task work = () -> {
            Guard guard = PlumeriaLockProvider.currentGuard();
            assertEquals(other.inspect("late").holders().get(0).token(), guard.token());
            LockExtender.extendActiveLock(Duration.ofMillis(1), Duration.ZERO);
            other.acquire("late", DEADLINE).close();
            assertFalse(guard.isValid());
            assertThrows(
                    LockExtender.LockCanNotBeExtendedException.class,
                    () -> LockExtender.extendActiveLock(HOUR, Duration.ZERO));
            throw failure;
        };
        DefaultLockingTaskExecutor executor = new DefaultLockingTaskExecutor(new PlumeriaLockProvider(client, ""));
        assertSame(
                failure,
                assertThrows(Exception.class, () -> executor.executeWithLock(work, task("late", HOUR, Duration.ZERO))));
        assertThrows(IllegalStateException.class, PlumeriaLockProvider::currentGuard);
    }

    @Test
    void oneConfigurationServesAllStarts(Plumeria client) throws Exception {
        LockProvider provider = new PlumeriaLockProvider(client, "");
        LockConfiguration reused = task("reused", HOUR, Duration.ofMillis(50));
        for (int start = 0; start < 6; start++) {
            provider.lock(reused).orElseThrow().unlock();
            Thread.sleep(60);
        }
    }

    @Test
    void aTaskIsSkippedEvenIfTheHolderReleasesAtOnce(Plumeria client, Plumeria other) throws Exception {
        other.request("brief").cache(true).acquire().close();
        assertEquals(Optional.empty(), new PlumeriaLockProvider(client, "").lock(task("brief", HOUR, Duration.ZERO)));
    }

    @Test
    void aTaskKeepsItsLockWhenTheSessionResumes(Plumeria other) throws Exception {
        AtomicLong step = new AtomicLong();
        Builder builder = cluster.builder().lease(Duration.ofSeconds(5));
        builder.wallClockMs = () -> System.currentTimeMillis() + step.get();
        try (Plumeria client = builder.connect()) {
            SimpleLock lock = new PlumeriaLockProvider(client, "")
                    .lock(task("resumed", HOUR, Duration.ZERO))
                    .orElseThrow();
            Guard guard = PlumeriaLockProvider.currentGuard();
            step.set(5000);
            assertFalse(guard.isValid());
            waitUntil(() -> client.clerk.get(() -> client.clerk.isLive && !guard.state.countsAsUser));
            assertEquals(Optional.empty(), other.tryAcquire("resumed"));
            lock.unlock();
            other.acquire("resumed", DEADLINE).close();
        }
    }

    @Test
    void anInterruptIsALockExceptionWithAMessageAsShedLock6Requires(Plumeria client) {
        LockProvider provider = new PlumeriaLockProvider(client, "");
        Thread.currentThread().interrupt();
        LockException failure = assertThrows(LockException.class, () -> provider.lock(task("interrupted", HOUR, HOUR)));
        assertTrue(Thread.interrupted());
        assertEquals("the thread was interrupted", failure.getMessage());
    }
}
