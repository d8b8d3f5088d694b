package org.example.plumeria;

import java.sql.SQLException;
import java.sql.SQLSyntaxErrorException;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * Ensures that a thread never waits for a suspended hold inside a fenced transaction (C14). An open transaction locks
 * the fence's row, so it would block the next holder.
 */
final class FenceAttempts {
    /** How many fenced transactions the thread is currently inside. */
    private static final ThreadLocal<Integer> DEPTH = ThreadLocal.withInitial(() -> 0);
    /** Whether the thread's current attempt hit a conflict before the application's work started. */
    private static final ThreadLocal<Boolean> HAS_CONFLICT = ThreadLocal.withInitial(() -> false);

    /** Maximum number of attempts when the fence's own statements keep hitting conflicts. */
    private static final int ATTEMPTS_MAX = 100;
    /** Serialization failures and deadlocks, as SQLSTATEs and MySQL error codes. */
    private static final Set<String> CONFLICTS = Set.of("40001", "40P01", "1020", "1213");

    /** Connector/J reports this MySQL error with the same SQLSTATE as a conflict. */
    private static final int LOCK_WAIT_TIMEOUT = 1205;

    private static final Set<String> NO_TABLE = Set.of("42P01", "1146");

    /** Begins a transaction, calls {@link Fence#within}, and commits or rolls back. */
    interface Attempt<T extends @Nullable Object, A extends Exception, B extends Exception> {
        T run() throws A, B;
    }

    private FenceAttempts() {}

    /** Confirms the hold before each attempt. The application's work runs at most once. */
    static <T extends @Nullable Object, A extends Exception, B extends Exception> T retry(
            Hold hold, Attempt<T, A, B> attempt) throws A, B {
        int conflicts = 0;
        while (true) {
            hold.state.confirmUnlessInterrupted();
            HAS_CONFLICT.remove();
            try {
                return attempt.run();
            } catch (UnavailableException e) {
                if (!e.isBeforeWork) {
                    throw e;
                }
            } catch (Exception e) {
                // A transaction manager may have translated the driver's exception.
                if (!HAS_CONFLICT.get() || ++conflicts >= ATTEMPTS_MAX) {
                    throw e;
                }
            } finally {
                // The caller may be a callback of another fenced transaction, whose work must not be retried.
                HAS_CONFLICT.remove();
            }
        }
    }

    /** Like {@link FenceRows#present}, at the start of a transaction. */
    static String present(FenceConnection db, Hold hold) throws SQLException {
        try {
            return new FenceRows(hold).present(db);
        } catch (UnavailableException e) {
            // An enclosing transaction has already started its work, which must not be retried.
            e.isBeforeWork = !isInTransaction();
            throw e;
        } catch (SQLException e) {
            HAS_CONFLICT.set(hasCode(e, CONFLICTS) && e.getErrorCode() != LOCK_WAIT_TIMEOUT && !isInTransaction());
            if (hasCode(e, NO_TABLE) || e.toString().contains("no such table")) {
                String message =
                        "the plumeria_fences table was not found; create it with Fence.createTable, or in a migration";
                throw new SQLSyntaxErrorException(message, e.getSQLState(), e.getErrorCode(), e);
            }
            throw e;
        }
    }

    private static boolean hasCode(SQLException e, Set<String> codes) {
        return codes.contains(String.valueOf(e.getSQLState())) || codes.contains(String.valueOf(e.getErrorCode()));
    }

    static boolean isInTransaction() {
        return DEPTH.get() > 0;
    }

    static void onWorkBegins() {
        DEPTH.set(DEPTH.get() + 1);
    }

    static void onWorkEnds() {
        DEPTH.set(DEPTH.get() - 1);
    }

    static UnavailableException suspended(String name) {
        return new UnavailableException(
                name,
                "the lock cannot be confirmed during an outage, and waiting inside a transaction would block the next holder; call confirm() outside the transaction, then retry");
    }
}
