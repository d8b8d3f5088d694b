package org.example.plumeria;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.SequencedSet;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** Decides which idle locks the client keeps (C1). Any decision is safe. */
final class Cache {
    private static final long HOT_IDLE = 200 * Clerk.MS;

    private final Clerk clerk;
    private final SequencedSet<LocalLock> hot = new LinkedHashSet<>();
    private final SequencedSet<LocalLock> explicit = new LinkedHashSet<>();
    private final Heat heat = new Heat();
    final Trials trials;

    private long nextSweep;

    Cache(Clerk clerk) {
        this.clerk = clerk;
        trials = new Trials(clerk.settings.cacheLocks());
    }

    /** Starts an acquisition without creating a waiter if the lock is cached and free. Call it outside a step. */
    @Nullable
    Guard use(String name, Mode mode, Caching caching, Purpose purpose, int allowed) {
        clerk.hooks.refuseInHook();
        if (purpose != Purpose.MANUAL) {
            // Make sure that the stack cannot overflow when the critical section ends.
            Headroom.require(Headroom.CALL_FRAMES);
        }
        Guard guard =
                clerk.getOrClose(() -> start(name, mode, caching, purpose)).orElse(null);
        if (guard != null) {
            guard.state.allowedWarnings = allowed;
        }
        return guard;
    }

    private Optional<Guard> start(String name, Mode mode, Caching caching, Purpose purpose) {
        LocalLock lock = clerk.locks.get(name);
        if (lock == null
                || !clerk.isLive
                || clerk.isClosing
                || !lock.waiters.isEmpty()
                || !lock.staleSections.isEmpty()
                || !lock.admits(mode, caching)
                || lock.heldGrant().isWanted) {
            return Optional.empty();
        }
        lock.onStarted(caching);
        Guard guard = new Guard(clerk, lock.singletonList, caching);
        guard.state.begin(guard, purpose, purpose.runner());
        if (clerk.events.hasListener) {
            guard.state.usage = new Usage(clerk, List.of(name), Listener.Kind.LOCK);
        }
        return Optional.of(guard);
    }

    /** Ends the trial of the lock's grant, if it has one. */
    void endTrial(LocalLock lock, boolean isReused) {
        Grant grant = lock.grant;
        if (grant == null || !grant.isOnTrial) {
            return;
        }
        grant.isOnTrial = false;
        if (isReused) {
            trials.onWon(lock.name);
        } else {
            trials.onLost(lock.name);
        }
    }

    /** Decides, after a grant's first acquisition, whether to cache the lock, and adds it to the cache if so. */
    boolean admits(LocalLock lock, Caching caching) {
        if (caching == Caching.NEVER || clerk.settings.cacheLocks() == 0) {
            return false;
        }
        if (caching == Caching.HOT) {
            Grant grant = lock.heldGrant();
            grant.isOnTrial = heat.onAcquisition(lock.name, clerk.now, grant.waitTime)
                    && trials.getsTrial(lock.name, grant.token);
            if (!grant.isOnTrial) {
                return false;
            }
        }
        remove(lock);
        if (hot.size() + explicit.size() >= clerk.settings.cacheLocks()) {
            LocalLock oldest = (hot.isEmpty() ? explicit : hot).getFirst();
            remove(oldest);
            oldest.giveUp();
        }
        clerk.ticker.scheduleSoon();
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

    /** Called when the cluster is close to its lock limit. */
    void onNearLockLimit() {
        evict(explicit, Clerk.SECOND);
    }

    private void evict(Set<LocalLock> locks, long idle) {
        for (LocalLock lock : locks) {
            if (lock.users == 0 && clerk.now - lock.usedAt >= idle) {
                // Going idle does not count as a lost trial, since it does not show that locks move between clients.
                lock.heldGrant().isOnTrial = false;
                lock.giveUp();
            }
        }
    }
}
