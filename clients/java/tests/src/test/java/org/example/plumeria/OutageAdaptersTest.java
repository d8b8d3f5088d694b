package org.example.plumeria;

import static org.example.plumeria.Outage.GRACE;
import static org.example.plumeria.Outage.LEASE;
import static org.example.plumeria.Outage.assertLost;
import static org.example.plumeria.Outage.assertWaits;
import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.FencedTransactions;
import org.example.plumeria.spring.PlumeriaLockProvider;
import org.example.plumeria.spring.PlumeriaLockRegistry;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.sqlite.SQLiteDataSource;

/** Suspended guards in fenced transactions, views and adapters. */
@ExtendWith(LongTimeouts.class)
class OutageAdaptersTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    /** Runs an action before the fence's next statement. */
    private static final class Database extends SQLiteDataSource {
        final AtomicInteger rollbacks = new AtomicInteger();
        final AtomicInteger commits = new AtomicInteger();
        final AtomicBoolean isArmed = new AtomicBoolean();
        private final Runnable action;

        Database(Path file, Runnable action) throws SQLException {
            this.action = action;
            setUrl("jdbc:sqlite:" + file);
            try (Connection connection = super.getConnection()) {
                Fence.createTable(connection);
            }
        }

        @Override
        public Connection getConnection() throws SQLException {
            Connection real = super.getConnection();
            InvocationHandler handler = (proxy, method, arguments) -> {
                if (method.getName().equals("prepareStatement") && isArmed.getAndSet(false)) {
                    action.run();
                }
                rollbacks.addAndGet(method.getName().equals("rollback") ? 1 : 0);
                commits.addAndGet(method.getName().equals("commit") ? 1 : 0);
                return method.invoke(real, arguments);
            };
            return (Connection)
                    Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {Connection.class}, handler);
        }
    }

    private static boolean fenced(String kind, Database db, Hold hold, Runnable work) throws SQLException {
        switch (kind) {
            case "pool" -> Fence.run(db, hold, connection -> work.run());
            case "spring" -> new FencedTransactions(new DataSourceTransactionManager(db)).run(hold, work);
            default -> {
                try (Connection own = db.getConnection()) {
                    Fence.run(own, hold, connection -> work.run());
                }
            }
        }
        return true;
    }

    @ParameterizedTest
    @ValueSource(strings = {"connection", "pool", "spring"})
    void aFencedTransactionWaitsOnlyOutsideAndRunsItsWorkOnce(String kind, @TempDir Path dir) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            Database db = new Database(dir.resolve("db"), outage::begin);
            Guard guard = outage.request(kind).acquire();
            AtomicInteger runs = new AtomicInteger();

            db.isArmed.set(true);
            Future<Boolean> early = inThread(() -> fenced(kind, db, guard, runs::incrementAndGet));
            waitUntil(() -> db.rollbacks.get() > 0);
            assertWaits(early);
            assertEquals(0, runs.get());
            outage.end();
            get(early);
            assertEquals(1, db.rollbacks.get());

            fenced(kind, db, guard, () -> {
                outage.begin();
                assertThrows(UnavailableException.class, guard::confirm);
                assertThrows(UnavailableException.class, () -> guard.transfer(GRACE));
                assertThrows(UnavailableException.class, () -> guard.publish("value"));
            });
            assertEquals(2, db.commits.get());

            assertFalse(guard.isValid());
            assertLost("may be incomplete", () -> fenced(kind, db, guard, runs::incrementAndGet));
            assertEquals(1, runs.get());
        }
    }

    @Test
    void aSuspendedGuardThatTheFenceRefusesFailsAsLostAtOnce(@TempDir Path dir) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            Database db = new Database(dir.resolve("db"), outage::begin);
            Guard guard = outage.request("refused").acquire();
            Fence.run(db, guard, connection -> {
                try (var laterHolder = connection.createStatement()) {
                    laterHolder.execute("UPDATE plumeria_fences SET seen = seen + 1");
                }
            });
            db.isArmed.set(true);
            get(inThread(() -> {
                assertLost("another client", () -> Fence.run(db, guard, connection -> {}));
                return true;
            }));
        }
    }

    @Test
    void aSuspensionInANestedFenceDoesNotRepeatTheOuterWork(@TempDir Path dir) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            Database outer = new Database(dir.resolve("outer"), () -> {});
            Database inner = new Database(dir.resolve("inner"), outage::begin);
            Guard guard = outage.request("nested").acquire();
            inner.isArmed.set(true);
            assertThrows(
                    UnavailableException.class, () -> Fence.run(outer, guard, db -> Fence.run(inner, guard, tx -> {})));
            assertEquals(1, outer.rollbacks.get());
        }
    }

    @Test
    @SuppressWarnings("LockNotBeforeTry") // Each unlock is a step of the test.
    void aSuspendedLockViewRejectsATryAndWaitsAtItsLastUnlock(Plumeria other) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            ThreadLock tried = outage.client.lock("tried").outageGrace(GRACE);
            ThreadLock unlocked = outage.client.lock("unlocked").outageGrace(GRACE);
            ThreadLock interrupted = outage.client.lock("interrupted").outageGrace(GRACE);
            CompletableFuture<Boolean> locked = new CompletableFuture<>();
            Future<Boolean> owner = inThread(() -> {
                unlocked.lock();
                unlocked.lock();
                locked.complete(true);
                waitUntil(() -> outage.client.clerk.get(unlocked.hold().state::isSuspended));
                unlocked.unlock();
                unlocked.unlock();
                return true;
            });
            assertTrue(tried.tryLock(DEADLINE.toSeconds(), TimeUnit.SECONDS));
            long token = tried.hold().token();
            interrupted.lock();
            get(locked);
            outage.begin();

            assertFalse(tried.tryLock());
            Thread.currentThread().interrupt();
            assertLost("released while it was suspended", interrupted::unlock);
            assertTrue(Thread.interrupted());
            assertWaits(owner);
            outage.end();
            get(owner);

            tried.hold().confirm();
            assertTrue(tried.tryLock());
            assertEquals(token, tried.hold().token());
            tried.unlock();
            tried.unlock();
            assertThrows(IllegalMonitorStateException.class, tried::unlock);
            other.acquire("tried", DEADLINE).close();
        }
    }

    @Test
    void aSuspendedSpringIntegrationLeaderStepsDownAndLeadsAgain(Plumeria other) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            LockRegistryLeaderInitiator initiator =
                    new LockRegistryLeaderInitiator(new PlumeriaLockRegistry(outage.client, "", GRACE));
            initiator.start();
            try {
                waitUntil(() -> initiator.getContext().isLeader());
                outage.begin();
                waitUntil(() -> !initiator.getContext().isLeader());
                outage.end();
                waitUntil(() -> initiator.getContext().isLeader());
            } finally {
                initiator.stop();
            }
            other.acquire("leader", DEADLINE).close();
        }
    }

    @Test
    void aShedLockTaskStartsAndContinuesAfterAnOutage(Plumeria other) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            LockProvider provider = new PlumeriaLockProvider(outage.client, "", GRACE);
            SimpleLock lock = provider.lock(new LockConfiguration(Instant.now(), "running", GRACE, LEASE))
                    .orElseThrow();
            Guard guard = PlumeriaLockProvider.currentGuard();
            outage.begin();
            Future<Optional<SimpleLock>> extension = inThread(() -> lock.extend(GRACE, Duration.ZERO));
            Future<Optional<SimpleLock>> due =
                    inThread(() -> provider.lock(new LockConfiguration(Instant.now(), "due", GRACE, LEASE)));
            assertWaits(extension, due);
            outage.end();

            assertTrue(guard.isValid());
            assertEquals(
                    guard.token(), other.inspect("running").holders().get(0).token());
            get(extension).orElseThrow().unlock();
            get(due).orElseThrow().unlock();
        }
    }
}
