package org.example.plumeria;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;

/** Presents holders' tokens to their rows in the {@code plumeria_fences} table. */
final class FenceRows {
    /** The slot value for a lock's row. A semaphore with the same name uses slots from 0 up. */
    private static final int NO_SLOT = -1;

    /** Maximum rows per statement. This fits the largest lock set, and limits how many statements a driver prepares. */
    private static final int BATCH_MAX = 64;
    /** The parameters of one row in {@link FenceSql#POSTGRESQL_RAISE}. */
    private static final String ONE_ROW = "(?, ?, ?, ?)";
    /** PostgreSQL's SQLSTATE for a statement that would change one row twice. */
    private static final String CARDINALITY_VIOLATION = "21000";

    // Positions of the token columns in the result of every statement that reads a row.
    private static final int SEEN_COLUMN = 2;
    private static final int WRITTEN_COLUMN = 3;

    private static final String OLD_SNAPSHOT_MESSAGE =
            "the transaction's snapshot is missing the previous holder's writes; acquire all locks before the fenced transaction begins, or acquire them together as a lock set";
    private static final String WRONG_TABLE_MESSAGE =
            "the plumeria_fences table must compare names byte by byte, have the primary key (name, slot), and use InnoDB in MySQL; match the definition in Fence.createTable";

    /** What one holder presents for one name. */
    private record Presentation(Hold hold, String name, int slot, long token, boolean isReader) {
        long written() {
            return isReader ? 0 : token;
        }

        List<Object> values() {
            return List.of(name, slot, token, written());
        }

        boolean sharesRow(Presentation other) {
            return name.equals(other.name) && slot == other.slot;
        }
    }

    private final List<Presentation> presentations = new ArrayList<>();

    /** Throws unless all holds are valid. */
    FenceRows(Hold hold, Hold... others) {
        presentations.addAll(presentedRows(hold));
        Arrays.stream(others).forEach(other -> presentations.addAll(presentedRows(other)));
        presentations.sort(Comparator.comparing(Presentation::name, Names.ORDER).thenComparingInt(Presentation::slot));
    }

    /** Locks the rows and raises their tokens. Returns the transaction id in PostgreSQL, or else an empty string. */
    String present(FenceConnection db) throws SQLException {
        String tag = "";
        switch (db.dialect) {
            case POSTGRESQL -> {
                for (List<Presentation> batch : batches()) {
                    tag = raiseInPostgresql(db, batch);
                }
            }
            case MYSQL -> {
                for (Presentation presentation : presentations) {
                    db.update(FenceSql.MYSQL_LOCK, presentation.name().getBytes(UTF_8), presentation.slot());
                }
                for (Presentation presentation : presentations) {
                    raiseInMysql(db, presentation);
                }
            }
            case SQLITE -> {
                for (Presentation presentation : presentations) {
                    raiseInSqlite(db, presentation);
                }
            }
        }
        // A later holder may have passed the fence in a transaction that rolled back.
        presentations.forEach(presentation -> check(presentation.hold()));
        return tag;
    }

    /** Splits the sorted presentations so that no statement changes a row twice. */
    private List<List<Presentation>> batches() {
        List<List<Presentation>> batches = new ArrayList<>();
        int start = 0;
        for (int end = 1; end <= presentations.size(); end++) {
            if (end == presentations.size()
                    || end - start == BATCH_MAX
                    || presentations.get(end).sharesRow(presentations.get(end - 1))) {
                batches.add(presentations.subList(start, end));
                start = end;
            }
        }
        return batches;
    }

    private static String raiseInPostgresql(FenceConnection db, List<Presentation> batch) throws SQLException {
        String placeholders = String.join(", ", Collections.nCopies(batch.size(), ONE_ROW));
        Object[] values = batch.stream()
                .flatMap(presentation -> presentation.values().stream())
                .toArray();
        try (PreparedStatement query = db.prepare(FenceSql.POSTGRESQL_RAISE.replace(ONE_ROW, placeholders), values);
                ResultSet rows = query.executeQuery()) {
            for (Presentation presentation : batch) {
                checkNextRow(presentation, rows);
            }
            return rows.getString("mark");
        } catch (SQLException e) {
            if (CARDINALITY_VIOLATION.equals(e.getSQLState())) {
                throw new FenceException(batch.get(0).name(), WRONG_TABLE_MESSAGE, e);
            }
            throw e;
        }
    }

    private static void raiseInSqlite(FenceConnection db, Presentation presentation) throws SQLException {
        db.update(FenceSql.SQLITE_RAISE, presentation.values().toArray());
        try (PreparedStatement query = db.prepare(FenceSql.SQLITE_READ, presentation.name(), presentation.slot());
                ResultSet rows = query.executeQuery()) {
            checkNextRow(presentation, rows);
        }
    }

    /** The next row must match the presentation's name, or else two locks are sharing a fence. */
    private static void checkNextRow(Presentation presentation, ResultSet rows) throws SQLException {
        if (!rows.next() || !rows.getString("name").equals(presentation.name())) {
            throw new FenceException(presentation.name(), WRONG_TABLE_MESSAGE);
        }
        checkStoredRow(presentation, rows);
    }

    /**
     * MySQL writes to the newest version of a row, but may read from a snapshot. Every fenced transaction increments
     * {@code uses}, so the snapshot includes all earlier fenced transactions if and only if its {@code uses} matches
     * the newest version's.
     */
    private static void raiseInMysql(FenceConnection db, Presentation presentation) throws SQLException {
        byte[] name = presentation.name().getBytes(UTF_8);
        try (PreparedStatement query = db.prepare(FenceSql.MYSQL_READ, name, presentation.slot());
                ResultSet row = query.executeQuery()) {
            if (!row.next()) {
                throw new FenceException(presentation.name(), OLD_SNAPSHOT_MESSAGE);
            } else if (!Arrays.equals(row.getBytes("name"), name) || row.getLong("is_innodb") == 0) {
                throw new FenceException(presentation.name(), WRONG_TABLE_MESSAGE);
            }
            checkStoredRow(presentation, row);
            long uses = row.getLong("uses");
            if (db.update(
                            FenceSql.MYSQL_RAISE,
                            presentation.token(),
                            presentation.written(),
                            name,
                            presentation.slot(),
                            uses)
                    != 1) {
                throw new FenceException(presentation.name(), OLD_SNAPSHOT_MESSAGE);
            }
        }
    }

    private static List<Presentation> presentedRows(Hold hold) {
        // Read the token first, so that if the hold is still valid, the token was read before the release.
        long token = hold.token();
        return hold.state.clerk.get(() -> {
            check(hold);
            if (token == 0) {
                throw new LockLostException(
                        hold.name(),
                        Loss.RELEASED,
                        " (its fencing token was read too late); run the fenced transaction before you release the lock");
            } else if (hold instanceof Permit permit) {
                return List.of(new Presentation(hold, hold.name(), permit.slot(), token, false));
            }
            return hold.state.locks.stream()
                    .map(lock ->
                            new Presentation(hold, lock.name, NO_SLOT, token, lock.heldGrant().mode == Mode.SHARED))
                    .toList();
        });
    }

    /** Confirms the hold without waiting, because the transaction is open. */
    private static void check(Hold hold) {
        HoldState state = hold.state;
        boolean isValid = state.isValid();
        state.checkNotLost("");
        if (state.outage != null && state.outage.wasSeenInvalid) {
            throw state.outage.incomplete();
        } else if (!isValid) {
            throw FenceAttempts.suspended(hold.name());
        }
    }

    /** A writer's token must be at least {@code seen}, and a reader's at least {@code written}. */
    private static void checkStoredRow(Presentation presentation, ResultSet row) throws SQLException {
        long greatest = row.getLong(presentation.isReader() ? WRITTEN_COLUMN : SEEN_COLUMN);
        Guard fake = presentation.hold() instanceof Guard guard && guard.isFake() ? guard : null;
        if (greatest <= presentation.token() || (fake != null && fake.passesEveryFence)) {
            return;
        }

        // If the lock is valid after the rejection, it was also valid when it was rejected.
        HoldState state = presentation.hold().state;
        if (!state.isValid()) {
            String detail = "; the fence has token " + greatest + " for '" + presentation.name()
                    + "', and this lock had token " + presentation.token();
            state.checkNotLost(detail);
            throw LockLostException.inOutage(state.name, "another client acquired the lock during an outage" + detail);
        }

        // The lock is valid, so an ordinary loss cannot explain the higher token.
        if (fake != null) {
            throw new FenceException(
                    presentation.name(),
                    "the fence has token " + greatest + " from an earlier transaction, but this fake lock has token "
                            + presentation.token() + "; create the fake lock without a token, or with a higher one");
        }
        throw new FenceException(
                presentation.name(),
                "the database has already seen token " + greatest + ", but this lock is valid and has the lower token "
                        + presentation.token()
                        + ". If the lock cluster has lost its data, restore it with 'lock-server restore --token-floor N', where N is the highest value of plumeria_fences.seen. Otherwise, check whether two clusters share that table, or someone has just run 'lockctl force-release --now'");
    }
}
