package org.example.plumeria;

import java.util.HashSet;
import java.util.Set;

/** Decides whether a client reuses its locks often enough to cache them (C1). spec/hot-locks.txt has the rule. */
final class Heat {
    /** Repeats within a second that make the client hot. */
    private static final int HOT_REPEATS = 100;
    /** Most names that the client stores in one second. */
    private static final int NAMES_MAX = 16_384;

    /** Number of the current second of the monotonic clock. */
    private long second;
    /** Names that were used in that second, and in the one before it. */
    private Set<String> current = new HashSet<>();

    private Set<String> previous = Set.of();
    /** Number of repeats in the current series. */
    private int repeats;
    /** Time for which they have waited for their grants, without the first one, in ns. */
    private long repeatsWaited;
    // Monotonic times.
    private long seriesBegan;
    private long hotUntil;

    /** Counts an acquisition that has waited for a new grant, and returns whether the lock is hot. */
    boolean onAcquisition(String name, long now, long waited) {
        if (!remember(name, now / Clerk.SECOND)) {
            return false;
        }
        repeatsWaited += waited;
        long age = now - seriesBegan;
        if (repeats == 0 || age > Math.max(Clerk.SECOND, 2 * repeatsWaited)) {
            repeats = 1;
            repeatsWaited = 0;
            seriesBegan = now;
        } else if (++repeats == HOT_REPEATS) {
            repeats = 0;
            hotUntil = now + Math.max(Clerk.SECOND, age);
        }
        return now < hotUntil;
    }

    /** Stores a name, and returns whether it was stored before. */
    private boolean remember(String name, long nowS) {
        if (nowS != second) {
            previous = nowS == second + 1 ? current : Set.of();
            current = new HashSet<>();
            second = nowS;
        }
        boolean isKnown = current.contains(name) || previous.contains(name);
        if (current.size() < NAMES_MAX) {
            current.add(name);
        }
        return isKnown;
    }
}
