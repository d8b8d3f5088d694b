package org.example.plumeria;

import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * Tracks critical sections that are still running after their lease or session has ended (C11). A stale critical
 * section keeps its grant if the session resumes, and either way it excludes the client's other critical sections.
 */
final class Sections {
    private final Clerk clerk;
    /** Each stale critical section, with the timer that ends it. */
    private final Map<HoldState, Timer> staleTimers = new HashMap<>();
    /**
     * Waiters blocked by a stale critical section. They are not in any lock's queue, so other waiters can overtake
     * them.
     */
    private final Set<LockWaiter> blockedWaiters = new LinkedHashSet<>();

    Sections(Clerk clerk) {
        this.clerk = clerk;
    }

    /** The critical section counts as stale until it is released or the given time has passed. */
    void onLost(HoldState section, long limit) {
        staleTimers.put(section, clerk.after(limit, () -> end(section)));
        section.locks.forEach(lock -> lock.staleSections.add(section));
        for (LocalLock lock : section.locks) {
            List.copyOf(lock.waiters).forEach(this::excludeIfNeeded);
            lock.claims().forEach(this::excludeIfNeeded);
        }
    }

    void excludeIfNeeded(LockWaiter waiter) {
        if (!waiter.isBlockedByStaleSection()) {
            return;
        }
        waiter.leave();
        waiter.number = 0;
        blockedWaiters.add(waiter);
        waiter.warnOfStaleSection();
        if (waiter.isTry) {
            waiter.fail(new InUseException(waiter.name));
        }
    }

    boolean excludes(Waiter<?> waiter) {
        return blockedWaiters.contains(waiter);
    }

    void forget(LockWaiter waiter) {
        blockedWaiters.remove(waiter);
    }

    /** Does nothing unless the hold is a stale critical section. */
    void end(HoldState section) {
        Timer timer = staleTimers.isEmpty() ? null : staleTimers.remove(section);
        if (timer == null) {
            return;
        }
        timer.cancel();
        for (LocalLock lock : section.locks) {
            lock.staleSections.remove(section);
            clerk.markDirty(lock);
        }
        List.copyOf(blockedWaiters).forEach(this::admitIfAllowed);
        clerk.onProgress();
    }

    private void admitIfAllowed(LockWaiter waiter) {
        if (!waiter.isBlockedByStaleSection() && blockedWaiters.remove(waiter)) {
            waiter.enqueue();
        }
    }

    /** Whether a stale critical section holds a grant from the current session. */
    boolean keepAnyGrant() {
        return staleTimers.keySet().stream()
                .flatMap(section -> section.locks.stream())
                .anyMatch(LocalLock::isUnderStaleSection);
    }

    /** Whether any critical section, stale or not, depends on the session's renewals. */
    boolean needSession() {
        return !clerk.isStopped
                && (keepAnyGrant() || clerk.holds().stream().anyMatch(hold -> hold.purpose != Purpose.MANUAL));
    }

    void stop() {
        staleTimers.values().forEach(Timer::cancel);
    }
}
