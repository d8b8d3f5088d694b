package org.example.plumeria;

import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * The try-acquires that are still pending. Each fails as soon as its own client hands out a conflicting hold, however
 * briefly the winner keeps it. Otherwise, simultaneous try-acquires would succeed one after another, and a double click
 * would do its work twice.
 */
final class PendingTries {
    sealed interface Demand {}

    record OfLock(Mode mode) implements Demand {}

    /** The room is the maximum total weight of other permits that still leaves space for this one. */
    record OfPermit(long room) implements Demand {}

    record Target(String name, Demand demand) {}

    /**
     * Grouped by name and demand, so that a winner only visits the try-acquires it conflicts with. No group is empty.
     */
    private final Map<String, Map<Demand, Set<Waiter<?>>>> tries = new HashMap<>();
    /** Total weight of each semaphore's valid permits. No value is 0. */
    private final Map<String, Long> heldWeights = new HashMap<>();

    void addTaken(String name, long weight) {
        heldWeights.merge(name, weight, Long::sum);
        heldWeights.remove(name, 0L);
    }

    void add(Waiter<?> waiter) {
        for (Target target : waiter.targets()) {
            tries.computeIfAbsent(target.name(), _ -> new HashMap<>())
                    .computeIfAbsent(target.demand(), _ -> new LinkedHashSet<>())
                    .add(waiter);
        }
    }

    void remove(Waiter<?> waiter) {
        for (Target target : waiter.targets()) {
            tries.computeIfPresent(target.name(), (_, ofName) -> {
                ofName.computeIfPresent(target.demand(), (_, all) -> all.remove(waiter) && all.isEmpty() ? null : all);
                return ofName.isEmpty() ? null : ofName;
            });
        }
    }

    /** Returns a copy, because a try that fails removes itself. */
    private List<Waiter<?>> of(String name, Demand demand) {
        return List.copyOf(tries.getOrDefault(name, Map.of()).getOrDefault(demand, Set.of()));
    }

    /** Call it when the application is certain to get the hold. */
    void onHandedOut(HoldState hold) {
        hold.isRun = hold.isTentative;
        hold.isTentative = false;
        if (tries.isEmpty()) {
            return;
        }
        if (hold.permit != null) {
            failSemaphoreTries(hold.name);
        }
        for (LocalLock lock : hold.locks) {
            failLockTries(lock.name, Mode.EXCLUSIVE, hold.isRun);
            if (hold.mode(lock) == Mode.EXCLUSIVE) {
                failLockTries(lock.name, Mode.SHARED, hold.isRun);
            }
        }
    }

    /** Leaves a pending job alone unless the winner is a run, because its period might otherwise go without a run. */
    private void failLockTries(String name, Mode mode, boolean isWinnerARun) {
        for (Waiter<?> waiter : of(name, new OfLock(mode))) {
            if (isWinnerARun || !waiter.isForRun) {
                waiter.fail(waiter.inUse());
            }
        }
    }

    /** Fails the try-acquires that do not fit alongside the client's valid permits. */
    private void failSemaphoreTries(String name) {
        long weight = heldWeights.getOrDefault(name, 0L);
        for (Demand demand : List.copyOf(tries.getOrDefault(name, Map.of()).keySet())) {
            if (demand instanceof OfPermit(long room) && weight > room) {
                of(name, demand).forEach(waiter -> waiter.fail(waiter.inUse()));
            }
        }
    }
}
