package org.example.plumeria;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLRecoverableException;
import java.sql.Statement;
import java.util.OptionalLong;
import org.jspecify.annotations.Nullable;

/** Wraps a JDBC connection to hide the differences in how databases handle transactions. */
final class FenceConnection {
    /** SQLSTATE for a statement that is not allowed inside a transaction. */
    private static final String ACTIVE_TRANSACTION = "25001";

    enum Dialect {
        POSTGRESQL,
        MYSQL,
        SQLITE
    }

    interface Statements {
        void run() throws SQLException;
    }

    final Dialect dialect;
    private final Connection connection;
    /** A random string that changes if the transaction is replayed. Null unless the driver can replay transactions. */
    private @Nullable String replayMark;

    FenceConnection(Connection connection) throws SQLException {
        this.connection = connection;
        String product = connection.getMetaData().getDatabaseProductName();
        dialect = switch (product) {
            case "PostgreSQL" -> Dialect.POSTGRESQL;
            case "MySQL", "MariaDB" -> Dialect.MYSQL;
            case "SQLite" -> Dialect.SQLITE;
            default ->
                throw new FenceException(
                        "", "the fence supports PostgreSQL, MySQL, MariaDB and SQLite, not " + product);
        };
    }

    /** JDBC cannot report this directly, so try an operation that an open transaction rejects without aborting. */
    boolean hasTransaction() throws SQLException {
        try {
            switch (dialect) {
                case POSTGRESQL -> {
                    // The driver answers without a round trip. A pool could skip a call that changes nothing.
                    Connection driver = connection.unwrap(Connection.class);
                    driver.setReadOnly(driver.isReadOnly());
                }
                case MYSQL -> execute(FenceSql.MYSQL_OUTERMOST);
                case SQLITE -> {
                    execute("BEGIN");
                    execute("ROLLBACK");
                }
            }
            return false;
        } catch (SQLException e) {
            if (ACTIVE_TRANSACTION.equals(e.getSQLState()) || e.toString().contains("within a transaction")) {
                return true;
            }
            throw e;
        }
    }

    void setTag() throws SQLException {
        if (dialect != Dialect.POSTGRESQL) {
            execute(FenceSql.SET_SAVEPOINT);
        }
        if (dialect == Dialect.MYSQL
                && String.valueOf(connection.getMetaData().getURL()).contains("transactionReplay")) {
            execute("SET @plumeria_replay = UUID()");
            replayMark = value("SELECT @plumeria_replay");
        }
    }

    /**
     * MariaDB's driver can replay all statements on a new connection. It ignores their results, so the fence check
     * would pass.
     */
    void checkNotReplayed() throws SQLException {
        if (replayMark != null && !replayMark.equals(value("SELECT @plumeria_replay"))) {
            throw new SQLRecoverableException(
                    "the database connection was lost during the fenced transaction, and the driver replayed its statements without the fence; retry the transaction",
                    Fence.CONNECTION_FAILURE);
        }
    }

    /** Whether the tagged transaction is still open. In PostgreSQL, the tag is the transaction id. */
    boolean hasTag(String id) throws SQLException {
        if (dialect == Dialect.POSTGRESQL) {
            return id.equals(value(FenceSql.POSTGRESQL_CHECK));
        }
        try {
            execute(FenceSql.RELEASE_SAVEPOINT);
            return true;
        } catch (SQLException e) {
            // Both databases include the missing savepoint's name in the error.
            if (!e.toString().contains("plumeria_fenced")) {
                throw e;
            }
            // SQLite's driver needs a transaction for the rollback that follows, and setting a savepoint starts one.
            setTag();
            return false;
        }
    }

    /** Like {@link #hasTag}, but returns the transaction's activity count, or empty if the transaction has ended. */
    OptionalLong activityIfOpen(String id) throws SQLException {
        if (dialect != Dialect.POSTGRESQL) {
            return hasTag(id) ? OptionalLong.of(mysqlActivity()) : OptionalLong.empty();
        }
        try (PreparedStatement query = prepare(FenceSql.POSTGRESQL_EXAMINE);
                ResultSet row = query.executeQuery()) {
            return row.next() && id.equals(row.getString(1)) ? OptionalLong.of(row.getLong(2)) : OptionalLong.empty();
        }
    }

    /** Returns 0 if a proxy hides the counter. */
    long mysqlActivity() throws SQLException {
        try (Statement statement = connection.createStatement();
                ResultSet row = statement.executeQuery(FenceSql.MYSQL_ACTIVITY)) {
            return row.next() ? row.getLong(2) : 0;
        }
    }

    /**
     * Runs the statements, and ends any transaction that they start. A transaction that was already open is left to the
     * application.
     */
    void runAlone(Statements statements) throws SQLException {
        boolean beginsTransaction = !connection.getAutoCommit() && !hasTransaction();
        try {
            statements.run();
        } catch (SQLException e) {
            if (beginsTransaction) {
                rollBack(false, e);
            }
            throw e;
        }
        if (beginsTransaction) {
            connection.commit();
        }
    }

    /**
     * Rolls back and restores the auto-commit mode. If that fails, closes the connection so that it cannot commit
     * later.
     */
    void rollBack(boolean autoCommit, Throwable cause) {
        try {
            connection.rollback();
            connection.setAutoCommit(autoCommit);
        } catch (SQLException | RuntimeException failure) {
            cause.addSuppressed(new SQLException(
                    "the rollback failed, so the connection was closed; retry with a new connection", failure));
            try {
                connection.close();
            } catch (SQLException e) {
                cause.addSuppressed(e);
            }
        }
    }

    void execute(String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    @Nullable
    String value(String sql) throws SQLException {
        try (PreparedStatement query = prepare(sql);
                ResultSet row = query.executeQuery()) {
            return row.next() ? row.getString(1) : null;
        }
    }

    int update(String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = prepare(sql, values)) {
            return statement.executeUpdate();
        }
    }

    PreparedStatement prepare(String sql, Object... values) throws SQLException {
        PreparedStatement statement = connection.prepareStatement(sql);
        for (int i = 0; i < values.length; i++) {
            statement.setObject(i + 1, values[i]);
        }
        return statement;
    }
}
