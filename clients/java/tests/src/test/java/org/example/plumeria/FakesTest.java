package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.invoke.MethodHandles;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.time.Duration;
import java.util.stream.Stream;
import org.example.plumeria.junit.FakeGuards;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.junit.RolledBackTransaction;
import org.example.plumeria.spring.FencedTransactions;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests fake guards and rolled-back tests, using the same databases as {@link FenceTest}. */
class FakesTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster().strict();

    @TempDir
    static Path dir;

    static Stream<String> databases() {
        return FenceTest.databasesIn(dir);
    }

    @Test
    void aFakeGuardPassesAFenceUntilItIsLost() throws Exception {
        try (Connection db = DriverManager.getConnection("jdbc:sqlite::memory:")) {
            Fence.createTable(db);
            Guard guard = FakeGuards.guard("a", 7);
            assertEquals("a 7", Fence.call(db, guard, connection -> guard.name() + " " + guard.token()));
            Fence.run(db, FakeGuards.guard("a"), connection -> {});
            assertTrue(assertThrows(
                            FenceException.class, () -> Fence.run(db, FakeGuards.guard("a", 6), connection -> {}))
                    .getMessage()
                    .contains("without a token"));
            guard.publish("value");
            assertTrue(guard.isValid() && !guard.validFor().isZero());
            assertThrows(UnsupportedOperationException.class, () -> guard.transfer(Duration.ofSeconds(1)));
            FakeGuards.lose(guard);
            assertEquals(Loss.SESSION_LOST, Support.lossOf(guard));
            assertThrows(LockLostException.class, () -> Fence.run(db, guard, connection -> {}));
            assertThrows(LockLostException.class, guard::close);
        }
    }

    @Test
    void aFakeGuardCanBeReleased() {
        Guard guard = FakeGuards.guard("a", 1);
        guard.close();
        assertFalse(guard.isValid());
        assertEquals(1, guard.token());
    }

    @Test
    void onlyTheTestModuleGetsTheHooks() {
        assertThrows(IllegalArgumentException.class, () -> new TestHooks(MethodHandles.lookup()));
    }

    @ParameterizedTest
    @MethodSource("databases")
    void aDeclaredTransactionRunsFencedSectionsInSavepoints(String url, Plumeria strict) throws Exception {
        var source = new DriverManagerDataSource(url);
        var jdbc = new JdbcTemplate(source);
        var manager = new JdbcTransactionManager(source);
        var fenced = new FencedTransactions(manager);
        var test = new TransactionTemplate(manager);
        try (Connection db = source.getConnection()) {
            Fence.createTable(db);
        }
        jdbc.execute("CREATE TABLE rolled_back (n INTEGER)");
        Guard guard = FakeGuards.guard("rolled-back", 7);
        Guard real = strict.acquire("rolled-back/strict");
        Runnable insert = () -> jdbc.update("INSERT INTO rolled_back VALUES (1)");
        String count = "SELECT COUNT(*) FROM rolled_back";

        test.executeWithoutResult(status -> {
            assertThrows(IllegalTransactionStateException.class, () -> fenced.run(guard, insert));
            RolledBackTransaction.declare();
            insert.run();
            fenced.run(guard, insert);
            assertThrows(
                    IllegalTransactionStateException.class,
                    () -> fenced.run(guard, () -> {
                        insert.run();
                        fenced.run(guard, insert);
                    }));
            assertThrows(RuntimeException.class, () -> fenced.run(guard, () -> jdbc.execute("SELECT * FROM missing")));
            assertThrows(FenceException.class, () -> fenced.run(FakeGuards.guard("rolled-back", 6), insert));
            for (int round = 0; round < 2; round++) {
                assertThrows(
                        UnexpectedRollbackException.class,
                        () -> fenced.run(guard, () -> {
                            insert.run();
                            assertThrows(
                                    InUseException.class,
                                    () -> test.executeWithoutResult(joined -> {
                                        throw new InUseException("other");
                                    }));
                        }));
                assertFalse(status.isRollbackOnly());
            }
            // A strict client accepts a fenced transaction that only uses a table the test has already used.
            assertEquals(2, fenced.call(real, () -> jdbc.queryForObject(count, Integer.class)));
            status.setRollbackOnly();
        });
        assertThrows(IllegalStateException.class, RolledBackTransaction::declare);
        assertThrows(
                IllegalStateException.class,
                () -> test.executeWithoutResult(status -> {
                    RolledBackTransaction.declare();
                    fenced.run(guard, insert);
                }));
        assertEquals(0, jdbc.queryForObject(count, Integer.class));
    }
}
