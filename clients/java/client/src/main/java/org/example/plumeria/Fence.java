package org.example.plumeria;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;

/**
 * Lets a SQL database refuse a holder whose lock has passed to another client. It works with PostgreSQL, MySQL,
 * MariaDB and SQLite, and shares the table {@code plumeria_fences} with the other languages.
 *
 * <pre>{@code
 * try (var guard = client.acquire("orders/42")) {
 *   connection.setAutoCommit(false);
 *   Fence.enter(connection, guard);
 *   // Read, then write.
 *   connection.commit();
 * }
 * }</pre>
 */
public final class Fence {
    /** Slot in the row of a lock. A semaphore of the same name has the slots from 0. */
    private static final int NO_SLOT = -1;

    private static final String ROW = " WHERE name = ? AND slot = ?";
    private static final String OLD_SNAPSHOT =
            "this transaction has read before the fence, and its snapshot lacks a later transaction under the lock; roll back, and call Fence.enter first";
    private static final String WRONG_TABLE =
            "the table plumeria_fences must keep names apart byte by byte, have the primary key (name, slot), and in MySQL use InnoDB; Fence.createTable has the right definition";

    private enum Dialect {
        POSTGRESQL,
        MYSQL,
        SQLITE
    }

    /** What one holder presents for one name. */
    private record Claim(Hold hold, String name, int slot, long token, boolean isReader) {
        long written() {
            return isReader ? 0 : token;
        }
    }

    private Fence() {}

    /**
     * Creates the table if it does not exist. Call it from a migration, because MySQL commits at each {@code CREATE}.
     *
     * @param connection the database
     * @throws SQLException if the database fails
     */
    public static void createTable(Connection connection) throws SQLException {
        boolean isMysql = dialect(connection) == Dialect.MYSQL;
        update(
                connection,
                "CREATE TABLE IF NOT EXISTS plumeria_fences (name "
                        + (isMysql ? "VARBINARY(255)" : "TEXT")
                        + " NOT NULL, slot INTEGER NOT NULL, seen BIGINT NOT NULL, written BIGINT NOT NULL, "
                        + (isMysql
                                ? "uses BIGINT NOT NULL, PRIMARY KEY (name, slot)) ENGINE=InnoDB"
                                : "PRIMARY KEY (name, slot))"));
    }

    /**
     * Protects the rest of the current transaction from all other holders of these locks. Call it first in each
     * transaction, also in one that only reads. Roll back if it throws.
     *
     * @param connection a connection without auto-commit, in a writable transaction
     * @param hold a guard, a permit, or the argument of a revoke hook
     * @param others further holds; one call orders them, which avoids deadlocks in the database
     * @throws LockLostException if a lock is invalid, or a later holder has passed the fence
     * @throws FenceException if a fence would not protect this transaction, or has a greater token than a valid lock
     * @throws SQLException if the database fails
     */
    public static void enter(Connection connection, Hold hold, Hold... others) throws SQLException {
        if (connection.getAutoCommit()) {
            throw new FenceException(
                    hold.name(),
                    "the connection commits each statement at once, so a fence would protect nothing; call setAutoCommit(false)");
        }
        Dialect dialect = dialect(connection);
        List<Claim> claims = new ArrayList<>(claims(hold));
        Arrays.stream(others).forEach(other -> claims.addAll(claims(other)));
        claims.sort(Comparator.comparing(Claim::name, Names.ORDER).thenComparingInt(Claim::slot));
        if (dialect == Dialect.MYSQL) {
            enterMysql(connection, claims);
            return;
        }
        String greater = dialect == Dialect.SQLITE ? "MAX" : "GREATEST";
        for (Claim claim : claims) {
            update(
                    connection,
                    "INSERT INTO plumeria_fences AS f (name, slot, seen, written) VALUES (?, ?, ?, ?) ON CONFLICT (name, slot) DO UPDATE SET seen = "
                            + greater + "(f.seen, excluded.seen), written = " + greater
                            + "(f.written, excluded.written)",
                    claim.name(),
                    claim.slot(),
                    claim.token(),
                    claim.written());
            try (PreparedStatement query = prepare(
                            connection,
                            "SELECT name, seen, written FROM plumeria_fences" + ROW,
                            claim.name(),
                            claim.slot());
                    ResultSet row = query.executeQuery()) {
                if (!row.next() || !row.getString(1).equals(claim.name())) {
                    throw new FenceException(claim.name(), WRONG_TABLE);
                }
                judge(claim, row);
            }
        }
    }

    /**
     * MySQL writes to the newest row, but can read from a snapshot. Each fenced transaction increments {@code uses}.
     * So the snapshot contains all earlier fenced transactions exactly if it shows the {@code uses} of the newest row.
     */
    private static void enterMysql(Connection connection, List<Claim> claims) throws SQLException {
        // This locks all rows before the first SELECT makes a snapshot, and changes none.
        for (Claim claim : claims) {
            update(
                    connection,
                    "INSERT INTO plumeria_fences (name, slot, seen, written, uses) VALUES (?, ?, 0, 0, 0) ON DUPLICATE KEY UPDATE slot = slot",
                    claim.name().getBytes(UTF_8),
                    claim.slot());
        }
        String select =
                "SELECT name, seen, written, uses, (SELECT COUNT(*) FROM information_schema.tables WHERE engine = 'InnoDB' AND table_schema = DATABASE() AND table_name = 'plumeria_fences') FROM plumeria_fences";
        for (Claim claim : claims) {
            byte[] name = claim.name().getBytes(UTF_8);
            try (PreparedStatement query = prepare(connection, select + ROW, name, claim.slot());
                    ResultSet row = query.executeQuery()) {
                if (!row.next()) {
                    throw new FenceException(claim.name(), OLD_SNAPSHOT);
                } else if (!Arrays.equals(row.getBytes(1), name) || row.getLong(5) == 0) {
                    throw new FenceException(claim.name(), WRONG_TABLE);
                }
                judge(claim, row);
                String raise =
                        "UPDATE plumeria_fences SET seen = GREATEST(seen, ?), written = GREATEST(written, ?), uses = uses + 1"
                                + ROW + " AND uses = ?";
                if (update(connection, raise, claim.token(), claim.written(), name, claim.slot(), row.getLong(4))
                        != 1) {
                    throw new FenceException(claim.name(), OLD_SNAPSHOT);
                }
            }
        }
    }

    private static List<Claim> claims(Hold hold) {
        // The token comes first, because one that is read after the release can be shared.
        long token = hold.token();
        return hold.clerk.get(() -> {
            hold.check();
            if (hold instanceof Permit permit) {
                return List.of(new Claim(hold, hold.name(), permit.slot(), token, false));
            }
            return hold.locks.stream()
                    .map(lock -> new Claim(hold, lock.name, NO_SLOT, token, lock.heldGrant().mode == Mode.SHARED))
                    .toList();
        });
    }

    /** A writer needs a token of at least {@code seen}, and a reader one of at least {@code written}. */
    private static void judge(Claim claim, ResultSet row) throws SQLException {
        long greatest = row.getLong(claim.isReader() ? 3 : 2);
        if (greatest > claim.token()) {
            // A lock that is valid after the refusal was valid at the refusal.
            claim.hold().check("; the fence has token " + greatest + ", and this lock had token " + claim.token());
            throw new FenceException(
                    claim.name(),
                    "the fence has token " + greatest + ", but this lock is valid and has token " + claim.token()
                            + ". If the lock cluster lost its data, its tokens started again: replace it with 'lock-server restore --token-floor N', where N is the greatest value of plumeria_fences.seen. Other causes: two clusters use this table, or an operator has just run 'lockctl force-release --now'");
        }
    }

    private static Dialect dialect(Connection connection) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        return switch (product) {
            case "PostgreSQL" -> Dialect.POSTGRESQL;
            case "MySQL", "MariaDB" -> Dialect.MYSQL;
            case "SQLite" -> Dialect.SQLITE;
            default ->
                throw new FenceException(
                        "", "the fence supports PostgreSQL, MySQL, MariaDB and SQLite, not " + product);
        };
    }

    private static int update(Connection connection, String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = prepare(connection, sql, values)) {
            return statement.executeUpdate();
        }
    }

    private static PreparedStatement prepare(Connection connection, String sql, Object... values) throws SQLException {
        PreparedStatement statement = connection.prepareStatement(sql);
        for (int i = 0; i < values.length; i++) {
            statement.setObject(i + 1, values[i]);
        }
        return statement;
    }
}
