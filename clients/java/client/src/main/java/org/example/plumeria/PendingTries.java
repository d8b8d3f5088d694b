package org.example.plumeria;

import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * The tries that have no result yet. Each fails as soon as its own client gives out a conflicting hold, however briefly
 * the winner keeps it. Otherwise simultaneous tries would win in turn, and a double click would do its work twice.
 */
final class PendingTries {
    /** A lock in one mode, or a semaphore if the mode is null. */
    record Target(String name, @Nullable Mode mode) {}

    private final Clerk clerk;
    /** No set is empty. */
    private final Map<Target, Set<Waiter<?>>> tries = new HashMap<>();

    PendingTries(Clerk clerk) {
        this.clerk = clerk;
    }

    void add(Waiter<?> waiter) {
        for (Target target : waiter.targets()) {
            tries.computeIfAbsent(target, _ -> new LinkedHashSet<>()).add(waiter);
        }
    }

    void remove(Waiter<?> waiter) {
        for (Target target : waiter.targets()) {
            tries.computeIfPresent(target, (_, all) -> all.remove(waiter) && all.isEmpty() ? null : all);
        }
    }

    /** Returns a copy, because a try that fails removes itself. */
    private List<Waiter<?>> of(String name, @Nullable Mode mode) {
        return List.copyOf(tries.getOrDefault(new Target(name, mode), Set.of()));
    }

    /** Call it when the application is certain to get the hold. */
    void onGivenOut(HoldState hold) {
        hold.isRun = hold.isTentative;
        hold.isTentative = false;
        if (tries.isEmpty()) {
            return;
        }
        if (hold.permit != null) {
            failTriesOfSemaphore(hold.name);
        }
        for (LocalLock lock : hold.locks) {
            failTriesOfLock(lock.name, Mode.EXCLUSIVE, hold.isRun);
            if (hold.mode(lock) == Mode.EXCLUSIVE) {
                failTriesOfLock(lock.name, Mode.SHARED, hold.isRun);
            }
        }
    }

    /** Spares a pending job unless the winner is a run, because its period could otherwise have no run. */
    private void failTriesOfLock(String name, Mode mode, boolean isWinnerARun) {
        for (Waiter<?> waiter : of(name, mode)) {
            if (isWinnerARun || !waiter.isForRun) {
                waiter.fail(waiter.inUse());
            }
        }
    }

    /** Ends the tries that do not fit beside the client's valid permits. */
    private void failTriesOfSemaphore(String name) {
        List<Waiter<?>> pending = of(name, null);
        if (pending.isEmpty()) {
            return;
        }
        long taken = clerk.permits.stream()
                .filter(permit -> permit.name.equals(name) && permit.isHeld())
                .mapToLong(PermitWaiter::weight)
                .sum();
        for (Waiter<?> waiter : pending) {
            if (waiter instanceof PermitWaiter permit && !permit.fitsBeside(taken)) {
                permit.fail(permit.inUse());
            }
        }
    }
}
