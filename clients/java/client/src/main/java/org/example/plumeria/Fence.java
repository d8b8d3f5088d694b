package org.example.plumeria;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLRecoverableException;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.example.plumeria.FenceConnection.Dialect;
import org.jspecify.annotations.Nullable;

/**
 * Lets a SQL database reject a holder whose lock has passed to another client. It works with PostgreSQL, MySQL, MariaDB
 * and SQLite, and shares the {@code plumeria_fences} table with the libraries for other languages.
 *
 * <pre>{@code
 * client.request("orders/42").use(guard -> Fence.run(dataSource, guard, connection -> addItem(connection)));
 * }</pre>
 */
public final class Fence {
    /** PostgreSQL's SQLSTATE for any statement that follows a failed one. */
    private static final String IN_FAILED_TRANSACTION = "25P02";
    /** MySQL's error for a missing privilege. */
    private static final int TABLE_ACCESS_DENIED = 1142;
    /** Maximum number of causes to examine, since an exception chain can contain a cycle. */
    private static final int CAUSES_MAX = 10;
    /** SQLSTATE for a broken connection. */
    static final String CONNECTION_FAILURE = "08006";
    /** Timeout for testing a connection, in seconds. */
    private static final int PING_SECONDS = 10;

    private static final String ENCLOSED_MESSAGE =
            "the fenced transaction must be the outermost one, but a transaction is already open and could commit after the lock is released; commit or roll back the open transaction first (in SQLite, also enable auto-commit)";
    private static final String UNFENCED_MESSAGE =
            "Fence.enter cannot protect a transaction that you started yourself; use Fence.run(connection, guard, work) or Spring's FencedTransactions instead of enter and commit";
    static final String ENDED_MESSAGE =
            "the transaction was committed or rolled back inside the callback, so later statements were not fenced and may have been committed; remove the commit or rollback, and do not ignore database errors (in MySQL, DDL statements also commit)";
    private static final String ABORTED_MESSAGE =
            "a statement failed inside the fenced transaction, so nothing was committed; let the error propagate, or wrap the statement in a savepoint";

    /** The tags of all transactions whose work is running. Only PostgreSQL's tags identify a transaction. */
    private static final Queue<String> OPEN_TAGS = new ConcurrentLinkedQueue<>();

    /** The pools used by enclosing calls. A nested call could wait forever for the row that its caller has locked. */
    private static final ThreadLocal<List<DataSource>> OPEN_POOLS = ThreadLocal.withInitial(ArrayList::new);

    /**
     * The statements to run in a fenced transaction.
     *
     * @param <T> the result type
     * @param <E> a checked exception type other than {@link SQLException}
     */
    @FunctionalInterface
    public interface Work<T extends @Nullable Object, E extends Exception> {
        /**
         * Runs the statements. This method must not commit or roll back.
         *
         * @param connection the transaction's connection
         * @return any result
         * @throws SQLException to roll back
         * @throws E to roll back
         */
        T call(Connection connection) throws SQLException, E;
    }

    /**
     * Like {@link Work}, but returns no result.
     *
     * @param <E> a checked exception type other than {@link SQLException}
     */
    @FunctionalInterface
    public interface Action<E extends Exception> {
        /**
         * Runs the statements. This method must not commit or roll back.
         *
         * @param connection the transaction's connection
         * @throws SQLException to roll back
         * @throws E to roll back
         */
        void run(Connection connection) throws SQLException, E;
    }

    private Fence() {}

    /**
     * Runs the work in a new transaction, after which the database rejects all earlier holders of the lock. The
     * transaction uses the connection's isolation level. It commits if the work returns, even if the work only read,
     * and rolls back otherwise. Do not use values read by a failed transaction. To fence an additional lock or permit,
     * call {@link #enter} at the start of the work.
     *
     * <p>The work receives a proxy for the connection, which rejects commits and any statement issued after the work
     * has finished. {@link Connection#unwrap} returns the driver's own connection, without these checks.
     *
     * <p>Use jOOQ without {@code transaction}, and call Hibernate's {@code flush} instead of {@code commit}. Statements
     * from earlier work are rejected, so create them afresh.
     *
     * <p>If the work fails, its running statements are cancelled, but the call waits for another thread's
     * {@code ResultSet.next()}. End a pgjdbc {@code CopyIn} yourself, in a {@code finally} block.
     *
     * <p>If the hold is suspended, the call waits outside the transaction until it is valid again. The work runs at
     * most once. After it has run, the transaction commits even if the hold is suspended, because the fence protects
     * the commit.
     *
     * @param <T> the result type
     * @param <E> the checked exception type that the work throws
     * @param connection a connection without an open transaction
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param work the statements, which must use the connection passed to them
     * @return the work's result
     * @throws LockLostException if the lock is lost, or has been seen invalid and not confirmed since
     * @throws UnavailableException if the lock is suspended, and the thread is interrupted or is inside a fenced
     *     transaction
     * @throws FenceException if a transaction is already open, the work ends the new one, or the fence rejects a valid
     *     lock
     * @throws SQLException if the database fails
     * @throws E if the work throws it
     */
    public static <T extends @Nullable Object, E extends Exception> T call(
            Connection connection, Hold hold, Work<T, E> work) throws SQLException, E {
        FenceConnection db = withoutTransaction(connection, hold);
        return FenceAttempts.<T, SQLException, E>retry(hold, () -> transact(db, connection, hold, work));
    }

    private static FenceConnection withoutTransaction(Connection connection, Hold hold) throws SQLException {
        FenceConnection db = new FenceConnection(connection);
        if (db.hasTransaction()) {
            throw new FenceException(hold.name(), ENCLOSED_MESSAGE);
        }
        return db;
    }

    private static <T extends @Nullable Object, E extends Exception> T transact(
            FenceConnection db, Connection connection, Hold hold, Work<T, E> work) throws SQLException, E {
        boolean autoCommit = connection.getAutoCommit();
        connection.setAutoCommit(false);
        T result;
        try {
            result = within(connection, hold, work);
            connection.commit();
        } catch (Throwable e) {
            db.rollBack(autoCommit, e);
            throw e;
        }
        connection.setAutoCommit(autoCommit);
        return result;
    }

    /**
     * Like {@link #call(Connection, Hold, Work)}, but obtains and closes its own connection. It does not keep a
     * connection while waiting for a suspended hold.
     *
     * @param <T> the result type
     * @param <E> the checked exception type that the work throws
     * @param pool the data source
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param work the statements, which must use the connection passed to them
     * @return the work's result
     * @throws SQLException if the database fails
     * @throws E if the work throws it
     */
    public static <T extends @Nullable Object, E extends Exception> T call(DataSource pool, Hold hold, Work<T, E> work)
            throws SQLException, E {
        List<DataSource> open = OPEN_POOLS.get();
        if (open.contains(pool)) {
            throw new FenceException(hold.name(), ENCLOSED_MESSAGE);
        }
        open.add(pool);
        try {
            return FenceAttempts.<T, SQLException, E>retry(hold, () -> {
                try (Connection connection = pool.getConnection()) {
                    return transact(withoutTransaction(connection, hold), connection, hold, work);
                }
            });
        } finally {
            open.remove(pool);
        }
    }

    /**
     * Like {@link #call(Connection, Hold, Work)}, but returns no result.
     *
     * @param <E> the checked exception type that the work throws
     * @param connection a connection without an open transaction
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param work the statements, which must use the connection passed to them
     * @throws SQLException if the database fails
     * @throws E if the work throws it
     */
    public static <E extends Exception> void run(Connection connection, Hold hold, Action<E> work)
            throws SQLException, E {
        call(connection, hold, db -> {
            work.run(db);
            return true;
        });
    }

    /**
     * Like {@link #call(DataSource, Hold, Work)}, but returns no result.
     *
     * @param <E> the checked exception type that the work throws
     * @param pool the data source
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param work the statements, which must use the connection passed to them
     * @throws SQLException if the database fails
     * @throws E if the work throws it
     */
    public static <E extends Exception> void run(DataSource pool, Hold hold, Action<E> work) throws SQLException, E {
        call(pool, hold, db -> {
            work.run(db);
            return true;
        });
    }

    /**
     * Waits while the hold is suspended, and then runs the transaction. Both steps are repeated if {@link #within}
     * finds the hold suspended, or hits a conflict, before starting its work. This method is for transaction manager
     * adapters.
     *
     * @param <T> the result type
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param transaction begins a transaction, calls {@link #within}, and commits or rolls back
     * @return the result of the transaction
     * @throws LockLostException if the lock is lost, or has been seen invalid and not confirmed since
     */
    public static <T extends @Nullable Object> T whenConfirmed(Hold hold, Supplier<T> transaction) {
        return FenceAttempts.<T, RuntimeException, RuntimeException>retry(hold, transaction::get);
    }

    /**
     * Presents the token, runs the work, and checks that the transaction is still open. The caller must then commit, or
     * roll back after an exception. This method is for transaction manager adapters.
     *
     * @param <T> the result type
     * @param <E> the checked exception type that the work throws
     * @param connection a connection whose outermost transaction has just begun
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param work the statements, which must use the connection passed to them
     * @return the work's result
     * @throws SQLException if the database fails
     * @throws E if the work throws it
     */
    public static <T extends @Nullable Object, E extends Exception> T within(
            Connection connection, Hold hold, Work<T, E> work) throws SQLException, E {
        FenceConnection db = inTransaction(connection, hold);
        String tag = FenceAttempts.present(db, hold);
        db.setTag();
        Mistakes mistakes = hold.state.clerk.mistakes;
        long activityIfUnused = mistakes.beforeFencedWork(db, hold.state);
        OPEN_TAGS.add(tag);
        FenceAttempts.onWorkBegins();
        try {
            T result = new FenceGate(connection, hold.name()).run(work);
            if (!mistakes.afterFencedWork(db, hold.name(), tag, activityIfUnused)) {
                throw new FenceException(hold.name(), ENDED_MESSAGE);
            }
            db.checkNotReplayed();
            return result;
        } catch (SQLException | RuntimeException e) {
            if (showsAbortedTransaction(e)) {
                throw new FenceException(hold.name(), ABORTED_MESSAGE, e);
            }
            if (!connection.isValid(PING_SECONDS)) {
                // The work's exception may be only a symptom. For example, Hibernate's find returns null after an idle
                // timeout.
                try {
                    hold.state.checkNotLost("");
                } catch (LockLostException lost) {
                    lost.initCause(e);
                    throw lost;
                }
                throw new SQLRecoverableException(
                        "the database connection was lost during the fenced transaction; retry with a new connection",
                        CONNECTION_FAILURE,
                        e);
            }
            throw e;
        } finally {
            FenceAttempts.onWorkEnds();
            OPEN_TAGS.remove(tag);
        }
    }

    /**
     * Whether PostgreSQL rejected a statement because an earlier one failed. A framework may have wrapped that error.
     */
    private static boolean showsAbortedTransaction(Throwable error) {
        Throwable cause = error;
        for (int depth = 0; cause != null && depth < CAUSES_MAX; depth++) {
            if (cause instanceof SQLException failure && IN_FAILED_TRANSACTION.equals(failure.getSQLState())) {
                return true;
            }
            cause = cause.getCause();
        }
        return false;
    }

    /**
     * Creates the fence table unless it is already visible. The call commits unless the connection has an open
     * transaction, which a SQLite connection without auto-commit always does.
     *
     * @param connection the database
     * @throws SQLException if the database fails, or the table exists only in a schema outside PostgreSQL's search path
     */
    public static void createTable(Connection connection) throws SQLException {
        FenceConnection db = new FenceConnection(connection);
        db.runAlone(() -> createUnlessVisible(db));
    }

    private static void createUnlessVisible(FenceConnection db) throws SQLException {
        try {
            db.execute(
                    switch (db.dialect) {
                        case POSTGRESQL -> FenceSql.POSTGRESQL_CREATE;
                        case MYSQL -> FenceSql.MYSQL_CREATE;
                        case SQLITE -> FenceSql.SQLITE_CREATE;
                    });
        } catch (SQLException e) {
            // Without the privilege, MySQL rejects the statement even if the table exists.
            if (e.getErrorCode() != TABLE_ACCESS_DENIED || "0".equals(db.value(FenceSql.MYSQL_FIND))) {
                throw e;
            }
        }
    }

    /**
     * Creates an additional fence table in PostgreSQL, for a tenant with its own schema and data.
     *
     * @param connection the database
     * @param schema the name of an existing schema, without quotes
     * @throws SQLException if the database fails
     */
    public static void createTable(Connection connection, String schema) throws SQLException {
        FenceConnection db = new FenceConnection(connection);
        if (db.dialect != Dialect.POSTGRESQL) {
            throw new IllegalArgumentException(
                    "the schema argument is only supported with PostgreSQL; call createTable(connection) instead");
        } else if (!schema.matches("[^\"'\\\\$]*")) {
            throw new IllegalArgumentException(
                    "the schema name must not contain quotes, backslashes or $, but is '" + schema + "'");
        }
        // A plain IF NOT EXISTS requires the CREATE privilege, and fails if two workers race.
        String create = "DO $$ BEGIN IF to_regclass('{schema}.plumeria_fences') IS NOT NULL THEN RETURN; END IF; "
                + FenceSql.POSTGRESQL_CREATE_IN_SCHEMA
                + "; EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL; END $$";
        db.runAlone(() -> db.execute(create.replace("{schema}", '"' + schema + '"')));
    }

    /**
     * Adds further locks or permits to a fenced transaction. Call this method at the start of the work, before any
     * read, and let its exceptions end the work.
     *
     * <p>With MySQL or SQLite, the call does not notice if you pass a different connection.
     *
     * @param connection the connection of a transaction that {@link #run(Connection, Hold, Action)}, a similar method
     *     or Spring's {@code FencedTransactions} has begun
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param others additional holds; passing them in one call orders them, which avoids database deadlocks
     * @throws LockLostException if a lock is lost, or the fence has already seen a later holder
     * @throws UnavailableException if a lock is suspended
     * @throws FenceException if the connection is not in a fenced transaction, or a fence has seen a higher token than
     *     a valid lock's
     * @throws SQLException if the database fails
     */
    public static void enter(Connection connection, Hold hold, Hold... others) throws SQLException {
        FenceConnection db = new FenceConnection(connection);
        if (connection.getAutoCommit() || !isFenced(db, connection)) {
            throw new FenceException(hold.name(), UNFENCED_MESSAGE);
        }
        new FenceRows(hold, others).present(db);
    }

    /** Pools and frameworks wrap a connection in many proxies, so its identity does not reveal its transaction. */
    private static boolean isFenced(FenceConnection db, Connection connection) throws SQLException {
        if (db.dialect == Dialect.POSTGRESQL) {
            String id = db.value(FenceSql.POSTGRESQL_CHECK);
            return id != null && OPEN_TAGS.contains(id);
        }
        // In the other databases, the only way to test for the fence's savepoint is to release it, and all later ones
        // too.
        return FenceAttempts.isInTransaction() || FenceGate.isProxy(connection);
    }

    private static FenceConnection inTransaction(Connection connection, Hold hold) throws SQLException {
        if (connection.getAutoCommit()) {
            throw new FenceException(
                    hold.name(),
                    "the connection is in auto-commit mode, so a fence would protect nothing; call setAutoCommit(false)");
        }
        return new FenceConnection(connection);
    }
}
