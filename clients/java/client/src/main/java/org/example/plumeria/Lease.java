package org.example.plumeria;

/**
 * A lease as the client counts it: from the time of sending (L2), and shorter by a margin (L9). Times are in ns.
 *
 * <p>Only the wall-clock time shows that the machine has slept. So its lead over the monotonic clock counts as elapsed
 * time. {@code slept} is the greatest lead so far, which a backward step does not undo.
 */
record Lease(long length, long startMono, long startWall, long slept) {
    /** A smaller change of the lead can come from rounding, and is not stored. */
    static final long CLOCK_NOISE = 5 * Clerk.MS;

    long margin() {
        return Math.max(length / 10, 50 * Clerk.MS);
    }

    /** The monotonic time at which the lease ends at the latest. */
    long deadline() {
        return startMono + length - margin();
    }

    /** The monotonic time at which the next renewal is due, on whichever connection. */
    long renewalDue() {
        return startMono + length / 5 - slept;
    }

    /** Time until the end of the lease. It is negative after the end. */
    long left(long mono, long wall) {
        return deadline() - mono - Math.max(lead(mono, wall), slept);
    }

    boolean hasNewLead(long mono, long wall) {
        return lead(mono, wall) > slept + CLOCK_NOISE;
    }

    /** Read the wall-clock time first. Otherwise a pause between the two reads would count twice. */
    Lease withLead(long mono, long wall) {
        return new Lease(length, startMono, startWall, Math.max(lead(mono, wall), slept));
    }

    private long lead(long mono, long wall) {
        return (wall - startWall) - (mono - startMono);
    }
}
