package org.example.plumeria;

import java.util.HashMap;
import java.util.Map;

/**
 * Throttles a loop that retries a busy lock without pausing. Every try-acquire queries the primary and the holder
 * (L45), so such a loop would cost both of them a lot of CPU time.
 */
final class Refusals {
    /** A refusal that follows the previous one for the same lock within this time is delayed by this time. */
    static final long PAUSE = Clerk.MS;
    /** All names are forgotten once there are this many, which at worst lets a loop skip one pause. */
    private static final int NAMES_MAX = 256;

    /** The monotonic time at which the latest refusal of each lock reached its caller, or will reach it. */
    private final Map<String, Long> returnedAt = new HashMap<>();

    /** Records a refusal. Returns whether its caller must first wait for {@link #PAUSE}. */
    boolean mustPause(String name, long now) {
        Long previous = returnedAt.get(name);
        boolean mustPause = previous != null && now - previous < PAUSE;
        if (returnedAt.size() >= NAMES_MAX) {
            returnedAt.clear();
        }
        returnedAt.put(name, mustPause ? now + PAUSE : now);
        return mustPause;
    }
}
