package org.example.plumeria;

import java.util.List;
import org.jspecify.annotations.Nullable;

/** One period during which the session holds a lock. It only serves acquisitions in the same mode. */
final class Grant {
    /** After a revoke, a grant serves at most this many local waiters, within this time (L14). */
    private static final int YIELD_STARTS_MAX = 16;

    private static final long YIELD_TIME = 5 * Clerk.MS;

    final long token;
    final Mode mode;
    /** Number of the request that asked for this grant. */
    final long requestNumber;

    final List<Grant> singletonList = List.of(this);
    /** The most recently started acquisition. */
    @Nullable
    HoldState lastUser;

    /** The caching policy of the last acquisition. Null if the grant was never used, in which case it needs no hook. */
    @Nullable
    Caching lastCaching;
    /** The policy under which the grant is cached, or null if it is not cached. */
    @Nullable
    Caching cachedAs;
    /** Whether the grant was cached as a hot lock and has not been used since. */
    boolean isOnTrial;
    /** Whether the application has read the token (C3). */
    boolean isTokenRead;
    /** Whether the grant is given back once its current users finish. Other shared users can still join them. */
    boolean isLastAcquisition;
    /** Whether the grant is closed to new acquisitions. */
    boolean isSpent;
    /** Whether another session is waiting for the lock. */
    boolean isWanted;
    /** Monotonic time at which the primary last reported a waiting session. */
    long wantedAt;
    /** How long the grant's last waiter had to wait. */
    long waitTime;
    /** Number of consecutive hook failures. */
    int hookFailures;

    private long lastAdmittedArrival;
    private int startsLeft;
    private long startsUntil;

    Grant(long token, Mode mode, long acquire) {
        this.token = token;
        this.mode = mode;
        this.requestNumber = acquire;
    }

    void onWanted(long arrivals, long now) {
        wantedAt = now;
        if (!isWanted) {
            isWanted = true;
            lastAdmittedArrival = arrivals;
            startsLeft = YIELD_STARTS_MAX;
            startsUntil = now + YIELD_TIME;
        }
    }

    /** Whether this local waiter goes ahead of other sessions. The first user always does, so no grant is wasted. */
    boolean hasTurn(long arrival, long now) {
        return !isWanted
                || lastCaching == null
                || (arrival <= lastAdmittedArrival && startsLeft > 0 && now < startsUntil);
    }

    /**
     * Called when a suspended user becomes valid again. Others can join it, but a grant that had a lost user is never
     * cached.
     */
    void onResumed() {
        if (mode == Mode.SHARED && isSpent) {
            isSpent = false;
            isLastAcquisition = true;
        }
    }

    void onStarted(Caching caching) {
        lastCaching = caching;
        isLastAcquisition |= caching == Caching.NEVER;
        startsLeft--;
    }
}
