package org.example.plumeria;

import java.util.List;
import org.jspecify.annotations.Nullable;

/** One period in which the session holds a lock. It serves only users of its own mode. */
final class Grant {
    /** After a revoke, a grant serves at most this many local waiters, within this time (L14). */
    private static final int YIELD_STARTS_MAX = 16;

    private static final long YIELD_TIME = 5 * Clerk.MS;

    final long token;
    final Mode mode;
    /** Number of the request that asked for it. */
    final long acquire;

    final List<Grant> alone = List.of(this);
    /** The acquisition that began last. */
    @Nullable
    HoldState lastUser;

    /** The caching of its last user. Null if it has had none, and so needs no hook. */
    @Nullable
    Caching usedWith;
    /** The caching under which it is in the cache, or null. */
    @Nullable
    Caching cachedAs;
    /** It is cached as a hot lock, and has not been used since. */
    boolean isOnTrial;
    /** The program has read its token (C3). */
    boolean isTokenRead;
    /** It goes back when its current users have stopped. Other shared users can still join them. */
    boolean isLastAcquisition;
    /** It serves no further user. */
    boolean isSpent;
    /** Another session waits for the lock. */
    boolean isWanted;
    /** Monotonic time at which the primary last said so. */
    long wantedAt;
    /** Time for which its last waiter has waited. */
    long waited;
    /** Number of failed calls of the hook in a row. */
    int failures;

    private long lastArrival;
    private int startsLeft;
    private long startsUntil;

    Grant(long token, Mode mode, long acquire) {
        this.token = token;
        this.mode = mode;
        this.acquire = acquire;
    }

    void onWanted(long arrivals, long now) {
        wantedAt = now;
        if (!isWanted) {
            isWanted = true;
            lastArrival = arrivals;
            startsLeft = YIELD_STARTS_MAX;
            startsUntil = now + YIELD_TIME;
        }
    }

    /** Whether this local waiter comes before other sessions. The first user always does, so each grant is useful. */
    boolean hasTurn(long arrival, long now) {
        return !isWanted || usedWith == null || (arrival <= lastArrival && startsLeft > 0 && now < startsUntil);
    }

    /** A suspended user is valid again. Others can join it, but a grant that had a lost user is not cached. */
    void onResumed() {
        if (mode == Mode.SHARED && isSpent) {
            isSpent = false;
            isLastAcquisition = true;
        }
    }

    void onStarted(Caching caching) {
        usedWith = caching;
        isLastAcquisition |= caching == Caching.NEVER;
        startsLeft--;
    }
}
