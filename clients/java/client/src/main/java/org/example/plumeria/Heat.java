package org.example.plumeria;

import java.util.HashSet;
import java.util.Set;

/** Decides whether a client reuses its locks often enough to cache them (C1). See spec/hot-locks.txt for the rule. */
final class Heat {
    /** Number of repeats within one second that makes the client hot. */
    private static final int HOT_REPEATS = 100;
    /** Maximum number of names that the client remembers per second. */
    private static final int NAMES_MAX = 16_384;

    /** The current second on the monotonic clock. */
    private long second;
    /** The names used in the current second and in the previous one. */
    private Set<String> current = new HashSet<>();

    private Set<String> previous = Set.of();
    /** Number of repeats in the current series. */
    private int repeats;
    /** Total time that those repeats waited for their grants, excluding the first, in ns. */
    private long repeatWaitTime;
    // Monotonic times.
    private long seriesStart;
    private long hotUntil;

    /** Records an acquisition that had to wait for a new grant, and returns whether the lock is hot. */
    boolean onAcquisition(String name, long now, long waited) {
        if (!remember(name, now / Clerk.SECOND)) {
            return false;
        }
        repeatWaitTime += waited;
        long age = now - seriesStart;
        if (repeats == 0 || age > Math.max(Clerk.SECOND, 2 * repeatWaitTime)) {
            repeats = 1;
            repeatWaitTime = 0;
            seriesStart = now;
        } else if (++repeats == HOT_REPEATS) {
            repeats = 0;
            hotUntil = now + Math.max(Clerk.SECOND, age);
        }
        return now < hotUntil;
    }

    /** Remembers a name, and returns whether it was already known. */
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
