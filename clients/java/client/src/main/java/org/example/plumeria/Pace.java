package org.example.plumeria;

/** The measurements from which timeouts follow, in ns. */
final class Pace {
    private final long lease;
    /** Longest recent time that a primary took to answer a keep-alive. */
    private long answerTime;
    /** Time that a member needs to take over all clients (L32). */
    long spread;
    /** Number of members in a row that the client has left because they were silent. */
    int silences;
    /** Tests add this time to each timeout, so that a slow host does not look like an outage. */
    long extraTimeout;

    Pace(long lease) {
        this.lease = lease;
    }

    /** Returns {@code least}, unless the cluster is slow or has many clients. */
    long timeout(long least) {
        return Math.max(least, Math.min(2 * answerTime, lease)) + spread + extraTimeout;
    }

    void onRenewed(long took, long spreadMs) {
        silences = 0;
        answerTime = Math.max(took, answerTime / 4 * 3);
        spread = Math.min(Math.max(spreadMs * Clerk.MS, spread / 4 * 3), lease / 5);
    }

    static long doubled(long first, int times, long limit) {
        for (; times > 0 && first < limit; times--) {
            first *= 2;
        }
        return Math.min(first, limit);
    }
}
