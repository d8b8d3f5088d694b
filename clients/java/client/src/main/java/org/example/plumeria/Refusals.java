package org.example.plumeria;

import java.util.HashMap;
import java.util.Map;

/**
 * Slows down a loop that tries a busy lock without a pause. Every try asks the primary and the holder (L45), so such a
 * loop would cost both of them much CPU time.
 */
final class Refusals {
    /** A refusal that comes this soon after the previous one of its lock is returned this much later. */
    static final long PAUSE = Clerk.MS;
    /** Number of names at which all are forgotten. That only saves a loop one pause. */
    private static final int NAMES_MAX = 256;

    /** The monotonic time at which the latest refusal of each lock reached its caller, or will reach it. */
    private final Map<String, Long> returned = new HashMap<>();

    /** Records a refusal. Returns whether its caller must first wait for {@link #PAUSE}. */
    boolean mustPause(String name, long now) {
        Long previous = returned.get(name);
        boolean mustPause = previous != null && now - previous < PAUSE;
        if (returned.size() >= NAMES_MAX) {
            returned.clear();
        }
        returned.put(name, mustPause ? now + PAUSE : now);
        return mustPause;
    }
}
