package org.example.plumeria;

/**
 * A lease as the client measures it: starting when the request was sent (L2), and shortened by a safety margin (L9).
 * Times are in ns.
 *
 * <p>Only the wall clock reveals that the machine has slept, so its lead over the monotonic clock counts as elapsed
 * time. {@code wallClockLead} is the largest lead so far, and does not shrink if the clock is set back.
 */
record Lease(long length, long startMono, long startWall, long wallClockLead) {
    /** Smaller changes in the lead may be rounding errors, so they are not stored. */
    static final long CLOCK_NOISE = 5 * Clerk.MS;

    long margin() {
        return Math.max(length / 10, 50 * Clerk.MS);
    }

    /** The latest monotonic time at which the lease can expire. */
    long deadline() {
        return startMono + length - margin();
    }

    /** The monotonic time at which the next renewal is due, regardless of the connection. */
    long renewalDue() {
        return startMono + length / 5 - wallClockLead;
    }

    /** Time until the lease expires. Negative once it has expired. */
    long remaining(long mono, long wall) {
        return deadline() - mono - Math.max(wallOffset(mono, wall), wallClockLead);
    }

    boolean hasNewWallOffset(long mono, long wall) {
        return wallOffset(mono, wall) > wallClockLead + CLOCK_NOISE;
    }

    /** Read the wall-clock time first. Otherwise a pause between the two reads would count twice. */
    Lease withWallOffset(long mono, long wall) {
        return new Lease(length, startMono, startWall, Math.max(wallOffset(mono, wall), wallClockLead));
    }

    private long wallOffset(long mono, long wall) {
        return (wall - startWall) - (mono - startMono);
    }
}
