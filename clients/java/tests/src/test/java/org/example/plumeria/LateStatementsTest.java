package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.example.plumeria.junit.FakeGuards;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.postgresql.PGConnection;

/**
 * Tests what code in a fenced transaction may do with its connection, using the same databases as {@link FenceTest}.
 */
@ExtendWith(LongTimeouts.class)
class LateStatementsTest {
    private static final String INCREMENT = "UPDATE late SET n = n + 1";

    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster().strict();

    @TempDir
    static Path dir;

    static Stream<String> databases() {
        return FenceTest.databasesIn(dir);
    }

    private static Connection openWithZero(String url) throws SQLException {
        Connection db = DriverManager.getConnection(url);
        Fence.createTable(db);
        execute(db, "DROP TABLE IF EXISTS late");
        execute(db, "CREATE TABLE late (n INTEGER PRIMARY KEY)");
        execute(db, "INSERT INTO late VALUES (0)");
        return db;
    }

    private static void execute(Connection db, String sql) throws SQLException {
        new FenceConnection(db).execute(sql);
    }

    private static String value(Connection db, String sql) throws SQLException {
        return new FenceConnection(db).value(sql);
    }

    @ParameterizedTest
    @MethodSource("databases")
    void noStatementCommitsAfterTheSectionOrItsTransactionEnds(String url) throws Exception {
        Guard guard = FakeGuards.guard("late/block");
        try (Connection db = openWithZero(url)) {
            PreparedStatement kept = Fence.call(db, guard, tx -> {
                assertSame(tx, tx.getMetaData().getConnection());
                assertSame(tx, tx.createStatement().getConnection());
                assertEquals(db instanceof PGConnection, tx instanceof PGConnection);
                return tx.prepareStatement(INCREMENT);
            });
            String late = assertThrows(FenceException.class, kept::execute).getMessage();
            assertTrue(late.contains("prepare statements inside each callback"));
            assertTrue(assertThrows(FenceException.class, () -> Fence.run(db, guard, Connection::close))
                    .getMessage()
                    .contains("try-with-resources"));
            Fence.Action<SQLException> swallows = tx -> {
                execute(tx, INCREMENT);
                assertThrows(FenceException.class, () -> tx.setAutoCommit(true));
            };
            assertThrows(FenceException.class, () -> Fence.run(db, guard, swallows));
            assertEquals("0", value(db, "SELECT n FROM late"));
        }
    }

    /** Only the MySQL and MariaDB drivers can reconnect. */
    static Stream<String> mariadb() {
        return databases().filter(url -> url.contains("mariadb:"));
    }

    @ParameterizedTest(allowZeroInvocations = true)
    @MethodSource("mariadb")
    void aDriverThatReconnectsCommitsNoStaleWrite(String url) throws Exception {
        List<String> reconnecting = List.of(
                url.replace("mariadb:", "mariadb:sequential:") + "&transactionReplay=true",
                url.replace("mariadb:", "mysql:") + "&autoReconnect=true",
                url.replace("mariadb:", "mysql:") + "&autoReconnect=true&autoReconnectForPools=true");
        for (String other : reconnecting) {
            try (Connection next = openWithZero(url);
                    Connection stale = DriverManager.getConnection(other)) {
                Guard old = FakeGuards.guard(other, 1);
                Fence.run(stale, old, tx -> execute(tx, INCREMENT));
                Exception failure = assertThrows(
                        Exception.class,
                        () -> Fence.run(stale, old, tx -> {
                            execute(next, "KILL " + value(tx, "SELECT CONNECTION_ID()"));
                            Fence.run(next, FakeGuards.guard(other, 2), later -> execute(later, INCREMENT));
                            try {
                                execute(tx, "UPDATE late SET n = 100");
                            } catch (SQLException e) {
                                execute(tx, "UPDATE late SET n = 100");
                            }
                        }),
                        other);
                assertEquals("2", value(next, "SELECT n FROM late"), other + ": " + failure);
            }
        }
    }

    @ParameterizedTest
    @MethodSource("databases")
    void anAcquisitionCanAllowASectionThatAccessesNoTable(String url, Plumeria strict) throws Exception {
        try (Connection db = openWithZero(url)) {
            List<Fence.Action<SQLException>> actions =
                    new ArrayList<>(List.of(tx -> tx.createStatement().executeBatch()));
            if (db instanceof PGConnection) {
                actions.add(tx -> execute(tx, "NOTIFY orders"));
                actions.add(tx -> {
                    var savepoint = tx.setSavepoint();
                    assertThrows(SQLException.class, () -> execute(tx, "INSERT INTO late VALUES (0)"));
                    tx.rollback(savepoint);
                });
            }
            LockRequest cached = strict.request("late/allowed").cache(true);
            for (var action : actions) {
                Request.Work<Hold, SQLException> work = hold -> Fence.run(db, hold, action);
                cached.allow(Warning.NO_TABLE).cache(true).use(work);
                if (!url.contains("sqlite")) {
                    assertTrue(assertThrows(FenceException.class, () -> cached.use(work))
                            .getMessage()
                            .contains(".allow(Warning.NO_TABLE)"));
                }
                cached.allow(Warning.NO_TABLE).use(work);
                strict.semaphore("late/allowed", 2)
                        .allow(Warning.NO_TABLE)
                        .weight(2)
                        .use(work);
                Turn turn = strict.recurringJob("late/job", Duration.ofMillis(1), Duration.ZERO)
                        .allow(Warning.NO_TABLE)
                        .runOnce(work::run);
                assertEquals(Turn.Status.RUNS, turn.status());
            }
        }
    }
}
