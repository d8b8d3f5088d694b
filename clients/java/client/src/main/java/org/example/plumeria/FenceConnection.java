package org.example.plumeria;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLRecoverableException;
import java.sql.Statement;
import java.util.OptionalLong;
import org.jspecify.annotations.Nullable;

/** A JDBC connection, with the handling of transactions that differs between the databases. */
final class FenceConnection {
    /** SQLSTATE of a statement that is not allowed in an open transaction. */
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
    /** A random text that differs after a replay of the transaction. Null unless the driver can replay it. */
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

    /** JDBC has no such query. So this tries what an open transaction refuses and survives. */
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

    /** MariaDB's driver can repeat all statements on a new connection. It ignores their results, so the fence passes. */
    void checkNotReplayed() throws SQLException {
        if (replayMark != null && !replayMark.equals(value("SELECT @plumeria_replay"))) {
            throw new SQLRecoverableException(
                    "the database connection was lost during the fenced transaction, and the driver replayed its statements without the fence; retry the transaction",
                    Fence.CONNECTION_FAILURE);
        }
    }

    /** Whether the marked transaction is still open. In PostgreSQL, its id is the tag. */
    boolean hasTag(String id) throws SQLException {
        if (dialect == Dialect.POSTGRESQL) {
            return id.equals(value(FenceSql.POSTGRESQL_CHECK));
        }
        try {
            execute(FenceSql.RELEASE_SAVEPOINT);
            return true;
        } catch (SQLException e) {
            // Both databases name a savepoint that is missing.
            if (!e.toString().contains("plumeria_fenced")) {
                throw e;
            }
            // SQLite's driver needs a transaction for the rollback that follows, and a savepoint begins one.
            setTag();
            return false;
        }
    }

    /** Like {@link #hasTag}, but returns the activity of the transaction, or nothing if it has ended. */
    OptionalLong examine(String id) throws SQLException {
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

    /** Runs statements. If they begin a transaction, it also ends it. An open one stays with the program. */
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

    /** Rolls back and restores the mode. Closes the connection if that fails, because it could commit later. */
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
