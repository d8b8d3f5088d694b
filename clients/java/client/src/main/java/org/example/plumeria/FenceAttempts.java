package org.example.plumeria;

import java.sql.SQLException;
import org.jspecify.annotations.Nullable;

/**
 * Keeps the wait for a suspended hold out of fenced transactions (C14). An open transaction locks the row of the
 * fence, so it would block the next holder.
 */
final class FenceAttempts {
    /** Number of fenced transactions that the thread is in. */
    private static final ThreadLocal<Integer> DEPTH = ThreadLocal.withInitial(() -> 0);

    /** Begins a transaction, calls {@link Fence#within}, and commits or rolls back. */
    interface Attempt<T extends @Nullable Object, A extends Exception, B extends Exception> {
        T run() throws A, B;
    }

    private FenceAttempts() {}

    /** Confirms the hold before each attempt. The program's work runs at most once. */
    static <T extends @Nullable Object, A extends Exception, B extends Exception> T repeat(
            Hold hold, Attempt<T, A, B> attempt) throws A, B {
        while (true) {
            hold.state.confirmUnlessInterrupted();
            try {
                return attempt.run();
            } catch (UnavailableException e) {
                if (!e.isBeforeWork) {
                    throw e;
                }
            }
        }
    }

    /** Like {@link FenceRows#present}, at the start of a transaction. */
    static String present(FenceConnection db, Hold hold) throws SQLException {
        try {
            return new FenceRows(hold).present(db);
        } catch (UnavailableException e) {
            // The work of an enclosing transaction has begun, and must not be repeated.
            e.isBeforeWork = !isInTransaction();
            throw e;
        }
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
                "the lock is suspended, and a wait inside a transaction would block the next holder; call confirm() outside the transaction");
    }
}
