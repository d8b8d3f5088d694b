package org.example.plumeria;

/** A lease as the client counts it: from the time of sending (L2), and shorter by a margin (L9). Times are in ns. */
record Lease(long length, long startMono, long startWall) {
    long margin() {
        return Math.max(length / 10, 50 * Clerk.MS);
    }

    /** The monotonic time at which the lease ends at the latest. */
    long deadline() {
        return startMono + length - margin();
    }

    /** Only the time of day shows that the machine was suspended, so the clock that is further ahead counts. */
    long left(long mono, long wall) {
        long lead = (wall - startWall) - (mono - startMono);
        return lead > margin() ? 0 : Math.max(deadline() - mono - Math.max(lead, 0), 0);
    }
}
