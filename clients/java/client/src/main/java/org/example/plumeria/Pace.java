package org.example.plumeria;

/**
 * The measurements from which timeouts are derived, in ns. spec/pacing.txt contains the traces that all three clients
 * follow.
 */
final class Pace {
    /** Maximum renewal interval for a waiting session. Renewals reveal whether a notice was lost. */
    private static final long WAITING_RENEWAL_INTERVAL = 3 * Clerk.SECOND;
    /** A session opens its spare connections at this age, or after a fifth of its lease if that is sooner. */
    private static final long FIRST_UPKEEP_MAX = 3 * Clerk.SECOND;
    /**
     * The same delay after a reconnect, when the members are busy and list a failed primary as in sync for another 10
     * s.
     */
    private static final long UPKEEP_AFTER_RECONNECT = 15 * Clerk.SECOND;
    /** Spare connections are further delayed by a random time of up to this multiple of the announced spread. */
    private static final int SPARE_DELAY_FACTOR = 8;
    /** Interval between status calls on every connection, chosen to be below typical load balancer idle timeouts. */
    static final long UPKEEP_INTERVAL = 30 * Clerk.SECOND;
    /** Maximum pause between attempts to open the missing spare connections. */
    private static final long FILL_PAUSE_MAX = 3600 * Clerk.SECOND;
    /** Number of dials per missing member in the first attempt, if the addresses may lead to any member. */
    private static final int BLIND_DIALS_MAX = 8;
    /** While the lease is valid, a search dials a possible load balancer at least this many times per lease. */
    private static final int REDIALS_IN_LEASE = 15;
    /**
     * Without a session, a connection postpones dials for half the default lease, regardless of the configured lease.
     */
    private static final long DIAL_POSTPONEMENT_WITHOUT_SESSION = 7500 * Clerk.MS;
    /** How long to wait for a welcome, capped at half the lease, since a firewall may have dropped the connection. */
    private static final long WELCOME_WAIT_MAX = 10 * Clerk.SECOND;
    /** Timeout for an answer that may be late. A lightly loaded cluster replaces a silent primary in less time. */
    static final long LATE_ANSWER_TIMEOUT = 500 * Clerk.MS;
    /**
     * The client suspects a member once an answer has been due for this multiple of the usual response time, or for the
     * minimum timeout.
     */
    private static final int SUSPICION_FACTOR = 4;

    private static final long SUSPICION_TIMEOUT_MIN = 100 * Clerk.MS;
    /** The weight of each answer in the average response time is the reciprocal of this number. */
    private static final int AVERAGED_SAMPLES = 8;
    /** Longer waits are capped at this value, or a single stall would delay the next failover by seconds. */
    private static final long RESPONSE_SAMPLE_MAX = Clerk.SECOND;
    /** Maximum extra wait for that answer before a search starts, not counting the spread. */
    private static final long SEARCH_DELAY_MAX = 100 * Clerk.MS;
    /** Initial pause before a search retries. It doubles each time, up to a second. */
    private static final long RETRY_PAUSE_MIN = 25 * Clerk.MS;
    /** Minimum time without an answer before a client that is waiting for or caching a lock sends a probe. */
    private static final long PROBE_DELAY_MIN = 250 * Clerk.MS;
    /** Number of connections per 1 ms of spread that a primary announces. */
    private static final int CONNECTIONS_PER_MS = 6;

    private static final int TLS_CONNECTIONS_PER_MS = 2;

    private final long lease;
    /** The primary's slowest recent response to a keep-alive. */
    private long answerTime;
    /** Moving average of the current member's response time for submissions. */
    private long averageSubmitTime;
    /** The same for status calls, which need no commit. */
    private long averageStatusTime;
    /** How long a member needs to take over all clients (L32). */
    private long announcedSpread;
    /** The same time, capped at a fifth of the lease. */
    long spread;
    /** Duration of the last successful dial. */
    private long lastDialDuration;
    /** Tests add this to every timeout, so that a slow host does not look like an outage. */
    long extraTimeout;

    Pace(long lease) {
        this.lease = lease;
    }

    /** Returns {@code least}, unless the cluster is slow or has many clients. */
    long timeout(long least) {
        return Math.max(least, Math.min(2 * answerTime, lease)) + spread + extraTimeout;
    }

    /** The primary answers a keep-alive on its next tick. */
    long primaryTick() {
        return Math.clamp(lease / 20, 50 * Clerk.MS, Clerk.SECOND);
    }

    /**
     * How long the client goes without any answer before looking for another connection. Slow answers raise this to at
     * most a third of the lease, because the client must still have time to reconnect after a long cluster pause.
     */
    long silenceTimeout() {
        long least = Math.max(Math.min(lease / 5, Clerk.ANSWER_WAIT), 2 * primaryTick() + 100 * Clerk.MS);
        return Math.max(least, Math.min(2 * answerTime, lease / 3)) + spread + extraTimeout;
    }

    /** The interval is never shorter for a slow primary than for a fast one. */
    long renewalInterval(boolean isWaiting, boolean isUnanswered) {
        return isWaiting && !isUnanswered ? Math.min(lease / 5, WAITING_RENEWAL_INTERVAL) : lease / 5;
    }

    /** Time after which the answer to a keep-alive is due. */
    long renewalDue() {
        return timeout(primaryTick() + LATE_ANSWER_TIMEOUT) - extraTimeout;
    }

    void onAnswered(long took) {
        averageSubmitTime = movingAverage(averageSubmitTime, took);
    }

    void onStatus(long took) {
        averageStatusTime = movingAverage(averageStatusTime, took);
    }

    private static long movingAverage(long usual, long took) {
        return (usual * (AVERAGED_SAMPLES - 1) + Math.min(took, RESPONSE_SAMPLE_MAX)) / AVERAGED_SAMPLES;
    }

    long suspicionTimeout() {
        return Math.max(SUSPICION_TIMEOUT_MIN, SUSPICION_FACTOR * Math.max(averageSubmitTime, averageStatusTime));
    }

    long searchDelay(double fraction) {
        return jitter(SEARCH_DELAY_MAX, fraction);
    }

    /** The pause after this many rejections or rounds. A session must find the primary before its lease expires. */
    long retryPause(int count, double fraction, boolean hasSession) {
        long limit = hasSession ? Math.min(lease / 10, Clerk.SECOND) : Clerk.SECOND;
        return jitter(exponentialBackoff(RETRY_PAUSE_MIN, count - 1, limit), fraction);
    }

    /**
     * Returns half the time, plus a fraction of the other half and of the spread. The fraction is a random
     * number from 0 to 1.
     */
    private long jitter(long time, double fraction) {
        long half = time / 2;
        return half + (long) (fraction * (half + spread));
    }

    /** How long after a reconnect the members are busy with all the other reconnecting clients. */
    long quietTime() {
        return LATE_ANSWER_TIMEOUT + 2 * spread;
    }

    /** Time without an answer before a probe is sent: 1 ms for each connection to the primary. */
    long probeInterval(boolean hasTls) {
        return Math.max(PROBE_DELAY_MIN, announcedSpread * (hasTls ? TLS_CONNECTIONS_PER_MS : CONNECTIONS_PER_MS));
    }

    /** Time after which the answer to a status call is due. */
    long statusSlack(boolean hasTls) {
        return probeInterval(hasTls) - PROBE_DELAY_MIN;
    }

    /**
     * A fraction of the lease, so that dead hosts cannot use it all up. To cope with slow networks, the timeout doubles
     * after each round of dials that time out. At most one address per round gets the longer timeout, in rotation.
     */
    long dialTimeout(int addresses, int silences) {
        int doublings = (silences + 1) % (addresses + 1) == 0 ? silences / addresses : 0;
        long first = Math.max(Math.min(lease / Math.max(5, addresses + 2), Clerk.SECOND), 2 * lastDialDuration);
        return exponentialBackoff(first, doublings, Math.clamp(lease / 3, Clerk.SECOND, 8 * Clerk.SECOND)) + spread;
    }

    void onDialled(long took) {
        lastDialDuration = took;
    }

    long welcomeTimeout() {
        return Math.min(lease / 2, WELCOME_WAIT_MAX);
    }

    /**
     * How long a connection can postpone dials while a lease is at risk. Any shorter, and clients would dial a new
     * primary that is merely short of CPU time. Any longer, and too little of the lease would be left to replace a lost
     * connection.
     */
    long dialPostponement() {
        return Math.min(lease / 5, Clerk.ANSWER_WAIT) + spread;
    }

    /** The postponement when no lease is at risk, which gives an overloaded primary more time. */
    long dialPostponementWithoutLease(boolean hasSession) {
        return (hasSession ? welcomeTimeout() : DIAL_POSTPONEMENT_WITHOUT_SESSION) + spread;
    }

    /**
     * Interval between dials to a possible load balancer. It may pick a hung member several times in a row, so many
     * dials must fit into the rest of the lease, even if the spread is long.
     */
    long redialInterval() {
        return Math.min(lease / REDIALS_IN_LEASE, Clerk.SECOND);
    }

    /** How old a link must be before the client opens its spare connections. A short job will have finished by then. */
    long firstUpkeepAge(boolean isReconnect, double fraction) {
        long least = isReconnect ? UPKEEP_AFTER_RECONNECT : Math.min(lease / 5, FIRST_UPKEEP_MAX);
        return least + (long) (fraction * SPARE_DELAY_FACTOR * (double) announcedSpread);
    }

    /** The pause after this many attempts in one view have left a member without a spare connection. */
    static long refillDelay(int failures) {
        return exponentialBackoff(UPKEEP_INTERVAL, 2 * (failures - 1), FILL_PAUSE_MAX);
    }

    /** Number of dials for each missing member after this many such attempts. */
    static int blindDials(int failures) {
        return Math.max(1, BLIND_DIALS_MAX >> Math.min(failures, Integer.SIZE - 1));
    }

    /** The measurements decay slowly, because a new primary has few connections at first. */
    void onRenewed(long took, long spreadMs) {
        answerTime = Math.max(took, answerTime / 4 * 3);
        announcedSpread = Math.max(spreadMs * Clerk.MS, announcedSpread / 4 * 3);
        spread = Math.min(announcedSpread, lease / 5);
    }

    void onConnected() {
        averageSubmitTime = 0;
        averageStatusTime = 0;
    }

    static long exponentialBackoff(long first, int times, long limit) {
        for (; times > 0 && first < limit; times--) {
            first *= 2;
        }
        return Math.min(first, limit);
    }
}
