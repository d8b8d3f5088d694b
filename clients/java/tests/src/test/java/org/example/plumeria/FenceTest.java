package org.example.plumeria;

import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.Arrays;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.sqlite.SQLiteDataSource;

/** Tests fences against SQLite, and against the empty databases whose URLs are in {@code PLUMERIA_JDBC_URLS}. */
class FenceTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @TempDir
    static Path dir;

    static Stream<String> databases() {
        return databasesIn(dir);
    }

    static Stream<String> databasesIn(Path directory) {
        String others = System.getenv().getOrDefault("PLUMERIA_JDBC_URLS", "");
        return Stream.concat(
                Stream.of("jdbc:sqlite:" + directory.resolve("db")),
                Arrays.stream(others.split(" ", -1)).filter(url -> !url.isEmpty()));
    }

    private static Connection open(String url) throws SQLException {
        Connection db = DriverManager.getConnection(url);
        db.setAutoCommit(false);
        return db;
    }

    private static void execute(Connection db, String sql) throws SQLException {
        try (Statement statement = db.createStatement()) {
            statement.execute(sql);
        }
    }

    private static int read(Connection db) throws SQLException {
        try (Statement statement = db.createStatement();
                ResultSet row = statement.executeQuery("SELECT n FROM counter")) {
            row.next();
            return row.getInt(1);
        }
    }

    /** Passes the fence in a plain transaction, so that a test can interleave the steps of several holders. */
    private static void present(Connection db, Hold hold) throws SQLException {
        new FenceRows(hold).present(new FenceConnection(db));
    }

    private static void increment(Connection db, Hold hold) throws SQLException {
        present(db, hold);
        execute(db, "UPDATE counter SET n = " + (read(db) + 1));
        db.commit();
    }

    private static String refusalAfterAPause(
            Connection first, Connection second, Plumeria old, Plumeria next, boolean commits) throws Exception {
        Guard late = old.acquire("late");
        InvocationHandler pausing = (proxy, method, arguments) -> {
            if (method.getName().equals("prepareStatement") && late.isValid()) {
                cluster.loseLocks(old);
                try (Guard guard = next.acquire("late")) {
                    present(second, guard);
                    if (commits) {
                        second.commit();
                    } else {
                        second.rollback();
                    }
                }
            }
            return method.invoke(first, arguments);
        };
        Connection slow = (Connection)
                Proxy.newProxyInstance(FenceTest.class.getClassLoader(), new Class<?>[] {Connection.class}, pausing);
        LockLostException refusal = assertThrows(LockLostException.class, () -> present(slow, late));
        first.rollback();
        return refusal.getMessage();
    }

    @Test
    void aNestedCallAndTheTokenZeroAreRefusedAndAnErrorRollsBack(Plumeria client) throws Exception {
        SQLiteDataSource pool = new SQLiteDataSource();
        pool.setUrl("jdbc:sqlite:" + dir.resolve("pool"));
        try (Connection db = pool.getConnection();
                Guard guard = client.acquire("pool")) {
            Fence.createTable(db);
            execute(db, "CREATE TABLE counter AS SELECT 0 AS n");
            assertThrows(
                    FenceException.class, () -> Fence.run(pool, guard, tx -> Fence.run(pool, guard, FenceTest::read)));
            Hold zero = new Hold(
                    new HoldState(guard.state.clerk, guard.name(), 0, guard.state.locks, guard.state.grants, null));
            assertThrows(LockLostException.class, () -> Fence.run(db, zero, FenceTest::read));
            assertThrows(
                    StackOverflowError.class,
                    () -> Fence.run(db, guard, tx -> {
                        execute(tx, "UPDATE counter SET n = 1");
                        throw new StackOverflowError();
                    }));
            assertTrue(db.getAutoCommit());
            assertEquals(0, Fence.call(pool, guard, FenceTest::read));
        }
    }

    @ParameterizedTest
    @MethodSource("databases")
    void aFenceKeepsEachUpdateAndNamesWhatItCannotProtect(String url, Plumeria old, Plumeria next) throws Exception {
        try (Connection first = open(url);
                Connection second = open(url)) {
            Fence.createTable(first);
            if (!url.startsWith("jdbc:sqlite")) {
                execute(second, "SELECT * FROM plumeria_fences");
                second.rollback();
            }
            execute(first, "CREATE TABLE counter (n INTEGER)");
            execute(first, "INSERT INTO counter VALUES (0)");
            first.commit();
            if (url.startsWith("jdbc:postgresql")) {
                execute(first, "CREATE SCHEMA tenant; SET LOCAL search_path = tenant; SAVEPOINT empty");
                assertThrows(SQLException.class, () -> Fence.createTable(first));
                execute(first, "ROLLBACK TO empty");
                Fence.createTable(first, "tenant");
                Fence.createTable(first);
                first.rollback();
            }

            // A holder loses its lock inside its transaction. The next one waits for that transaction.
            Guard paused = old.acquire("counter");
            present(first, paused);
            int seen = read(first);
            cluster.loseLocks(old);
            try (Guard guard = next.request("counter").and("other", Mode.SHARED).acquire()) {
                Future<Boolean> later = inThread(() -> {
                    increment(second, guard);
                    return true;
                });
                Thread.sleep(300);
                execute(first, "UPDATE counter SET n = " + (seen + 1));
                first.commit();
                get(later);
            }
            assertThrows(LockLostException.class, () -> increment(first, paused));
            assertEquals(2, read(first));
            first.rollback();

            // A holder loses its lock after the helper has checked it, but before its first statement.
            assertTrue(refusalAfterAPause(first, second, old, next, true).contains("the fence has token"));
            // A rollback removes the next holder's token, so only the second lock check can reject the old holder.
            assertTrue(refusalAfterAPause(first, second, old, next, false).contains("the lock is lost"));

            // That read's snapshot does not include the next update.
            if (!url.startsWith("jdbc:sqlite")) {
                read(first);
                try (Guard guard = next.acquire("counter")) {
                    increment(second, guard);
                }
                try (Guard guard = old.acquire("counter")) {
                    increment(first, guard);
                    assertEquals(4, read(first));
                } catch (FenceException e) {
                    assertTrue(e.getMessage().contains("snapshot"), e::toString);
                }
                first.rollback();
            }

            try (Guard reader = old.request("counter", Mode.SHARED).acquire();
                    Guard laterReader = next.request("counter", Mode.SHARED).acquire()) {
                present(first, laterReader);
                present(first, reader);
                execute(first, "UPDATE plumeria_fences SET seen = seen + 1000000, written = seen + 1000000");
                assertTrue(assertThrows(FenceException.class, () -> present(first, reader))
                        .getMessage()
                        .contains("lock-server restore"));
                first.rollback();
            }
        }
    }

    @ParameterizedTest
    @MethodSource("databases")
    void aSecondLockEntersOnlyAFencedTransaction(String url, Plumeria client) throws Exception {
        try (Connection fenced = DriverManager.getConnection(url);
                Connection plain = open(url);
                Guard first = client.acquire("first");
                Guard second = client.acquire("second")) {
            Fence.createTable(fenced);
            Fence.Action<SQLException> assertRejected = db -> {
                String message = assertThrows(FenceException.class, () -> Fence.enter(db, second))
                        .getMessage();
                assertTrue(message.contains("Fence.run"), message);
            };
            assertRejected.run(plain);
            plain.rollback();
            Fence.run(fenced, first, tx -> {
                // Only PostgreSQL can identify a connection's transaction.
                if (url.contains("postgresql")) {
                    assertRejected.run(plain);
                    plain.rollback();
                }
                Fence.enter(tx, second);
                // A framework may pass a different object for the same transaction.
                Fence.enter(fenced, second);
            });
            assertRejected.run(fenced);
            String query = "SELECT written FROM plumeria_fences WHERE name = 'second'";
            assertEquals(String.valueOf(second.token()), new FenceConnection(fenced).value(query));
        }
    }

    @ParameterizedTest
    @MethodSource("databases")
    void aSecondLockKeepsTheSavepointsOfTheWork(String url, Plumeria client) throws Exception {
        try (Connection db = DriverManager.getConnection(url);
                Guard outer = client.acquire("outer");
                Guard undone = client.acquire("undone")) {
            Fence.createTable(db);
            Fence.run(db, outer, tx -> {
                Savepoint savepoint = tx.setSavepoint();
                Fence.enter(tx, undone);
                // The work can share its connection with another thread.
                var task = new FutureTask<>(() -> {
                    Fence.enter(tx, undone);
                    return true;
                });
                new Thread(task).start();
                task.get();
                tx.rollback(savepoint);
            });
            String query = "SELECT COUNT(*) FROM plumeria_fences WHERE name IN ('outer', 'undone')";
            assertEquals("1", new FenceConnection(db).value(query));
        }
    }
}
