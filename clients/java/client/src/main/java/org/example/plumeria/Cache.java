package org.example.plumeria;

import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.SequencedMap;
import java.util.SequencedSet;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** Decides which idle locks stay with the client (C1). Any decision is safe. */
final class Cache {
    private static final long HOT_IDLE = 200 * Clerk.MS;
    /** Time for which a lock is not hot after another client has asked for it. */
    private static final long WANTED_TIME = 10 * Clerk.SECOND;

    private final Clerk clerk;
    private final SequencedSet<LocalLock> hot = new LinkedHashSet<>();
    private final SequencedSet<LocalLock> explicit = new LinkedHashSet<>();
    private final Heat heat = new Heat();
    /** Monotonic times until which names are not hot, the earliest first. */
    private final SequencedMap<String, Long> wantedUntil = new LinkedHashMap<>();

    private long nextSweep;

    Cache(Clerk clerk) {
        this.clerk = clerk;
    }

    /** Starts a use without a waiter if the lock is cached and free. Call it outside a step. */
    @Nullable
    Guard use(String name, Mode mode, Caching caching, Use use, int allowed) {
        clerk.hooks.refuseInHook();
        if (use != Use.BARE) {
            // The end of the block must not overflow the stack.
            Headroom.require(Headroom.CALL_FRAMES);
        }
        Guard guard = clerk.getOrClose(() -> start(name, mode, caching, use)).orElse(null);
        if (guard != null) {
            guard.state.allowed = allowed;
        }
        return guard;
    }

    private Optional<Guard> start(String name, Mode mode, Caching caching, Use use) {
        LocalLock lock = clerk.locks.get(name);
        if (lock == null
                || !clerk.isLive
                || clerk.isClosing
                || !lock.waiters.isEmpty()
                || !lock.lostBlocks.isEmpty()
                || !lock.admits(mode, caching)
                || lock.heldGrant().isWanted) {
            return Optional.empty();
        }
        lock.onStarted(caching);
        Guard guard = new Guard(clerk, lock.alone, caching);
        guard.state.begin(guard, use, use.runner());
        if (clerk.events.isOn) {
            guard.state.usage = new Usage(clerk, List.of(name), Listener.Kind.LOCK);
        }
        return Optional.of(guard);
    }

    /** Records that another client has asked for the lock. */
    void onWanted(String name) {
        wantedUntil.putLast(name, clerk.now + WANTED_TIME);
        if (wantedUntil.size() > Heat.NAMES_MAX) {
            wantedUntil.pollFirstEntry();
        }
    }

    /** Decides after the first use of a grant whether the lock stays, and enters it if so. */
    boolean admits(LocalLock lock, Caching caching) {
        if (caching == Caching.HOT) {
            boolean isHot = heat.onUse(lock.name, clerk.now, lock.heldGrant().waited);
            if (!isHot || clerk.now < wantedUntil.getOrDefault(lock.name, 0L)) {
                return false;
            }
        }
        if (caching == Caching.NEVER || clerk.settings.cacheLocks() == 0) {
            return false;
        }
        remove(lock);
        if (hot.size() + explicit.size() >= clerk.settings.cacheLocks()) {
            LocalLock oldest = (hot.isEmpty() ? explicit : hot).getFirst();
            remove(oldest);
            oldest.giveUp();
        }
        clerk.ticker.soon();
        (caching == Caching.HOT ? hot : explicit).add(lock);
        return true;
    }

    boolean isEmpty() {
        return hot.isEmpty() && explicit.isEmpty();
    }

    void remove(LocalLock lock) {
        hot.remove(lock);
        explicit.remove(lock);
    }

    /** Monotonic time at which the cache needs a tick. */
    long nextDue() {
        if (!hot.isEmpty()) {
            return clerk.now;
        }
        return explicit.isEmpty() ? Long.MAX_VALUE : nextSweep;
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
}
