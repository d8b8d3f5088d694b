package org.example.plumeria;

import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;

/** Decides which idle locks stay with the client (C1). Any decision is safe. */
final class Cache {
    /** Repeated uses within a second from which on locks count as hot. */
    private static final int HOT_REPEATS = 100;

    private static final long HOT_IDLE = 200 * Clerk.MS;
    /** Time for which a lock is not hot after another client has asked for it. */
    private static final long WANTED_TIME = 10 * Clerk.SECOND;
    /** Most names whose last use the client remembers. */
    private static final int RECENT_MAX = 16_384;

    private static final class Recent {
        long usedAt = -HOT_IDLE;
        long wantedUntil;
    }

    private final Clerk clerk;
    private final Set<LocalLock> hot = new LinkedHashSet<>();
    private final Set<LocalLock> explicit = new LinkedHashSet<>();
    private final Map<String, Recent> recent = new LinkedHashMap<>(16, 0.75f, true);
    private long countedSince;
    private int repeats;
    /** Time for which the counted repeats have waited for their grants. */
    private long repeatsWaited;

    private long hotUntil;
    private long nextSweep;

    Cache(Clerk clerk) {
        this.clerk = clerk;
    }

    /**
     * Counts the use of a lock that was used a moment ago. On a slow cluster, the repeats may take longer than a second
     * if they wait for half of the time.
     */
    void onRepeat(long waited) {
        repeatsWaited += waited;
        long elapsed = clerk.now - countedSince;
        boolean isTooSlow = elapsed > Math.max(Clerk.SECOND, 2 * repeatsWaited);
        if (isTooSlow || ++repeats >= HOT_REPEATS) {
            hotUntil = isTooSlow ? hotUntil : clerk.now + Math.max(Clerk.SECOND, elapsed);
            countedSince = clerk.now;
            repeatsWaited = 0;
            repeats = 0;
        }
    }

    void onWanted(String name) {
        recent(name).wantedUntil = clerk.now + WANTED_TIME;
    }

    /** Decides after the first use of a grant whether the lock stays, and enters it if so. */
    boolean admits(LocalLock lock, Caching caching) {
        if (caching == Caching.HOT) {
            Recent uses = recent(lock.name);
            long waited = lock.heldGrant().waited;
            boolean isRepeat = clerk.now - waited - uses.usedAt < HOT_IDLE && clerk.now >= uses.wantedUntil;
            uses.usedAt = clerk.now;
            if (isRepeat) {
                onRepeat(waited);
            }
            if (!isRepeat || clerk.now >= hotUntil) {
                return false;
            }
        }
        if (caching == Caching.NEVER || clerk.settings.cacheLocks() == 0) {
            return false;
        }
        remove(lock);
        if (hot.size() + explicit.size() >= clerk.settings.cacheLocks()) {
            LocalLock oldest = (hot.isEmpty() ? explicit : hot).iterator().next();
            remove(oldest);
            oldest.giveUp();
        }
        clerk.ticker.soon();
        (caching == Caching.HOT ? hot : explicit).add(lock);
        return true;
    }

    void remove(LocalLock lock) {
        hot.remove(lock);
        explicit.remove(lock);
    }

    /** Monotonic time at which the cache needs a tick. */
    long nextDue() {
        return !hot.isEmpty() ? clerk.now : explicit.isEmpty() ? Long.MAX_VALUE : nextSweep;
    }

    void onTick() {
        evict(hot, HOT_IDLE);
        if (clerk.now >= nextSweep) {
            nextSweep = clerk.now
                    + Math.max(Clerk.SECOND, clerk.settings.cacheIdle().toNanos() / 100);
            evict(explicit, clerk.settings.cacheIdle().toNanos());
        }
    }

    /** The cluster is near its limit of locks. */
    void onCrowded() {
        evict(explicit, Clerk.SECOND);
    }

    private void evict(Set<LocalLock> locks, long idle) {
        for (LocalLock lock : locks) {
            if (lock.users == 0 && clerk.now - lock.usedAt >= idle) {
                lock.giveUp();
            }
        }
    }

    private Recent recent(String name) {
        Recent uses = recent.computeIfAbsent(name, unused -> new Recent());
        if (recent.size() > RECENT_MAX) {
            Iterator<String> oldest = recent.keySet().iterator();
            oldest.next();
            oldest.remove();
        }
        return uses;
    }
}
