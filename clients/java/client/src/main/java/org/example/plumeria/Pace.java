package org.example.plumeria;

/** The measurements from which timeouts follow, in ns. spec/pacing.txt has the traces that all three clients follow. */
final class Pace {
    /** Longest interval between the renewals of a session that waits. They show whether a notice was lost. */
    private static final long WAITING_RENEWAL = 3 * Clerk.SECOND;
    /** Announced spread from which a client opens a spare connection. */
    private static final long SPARE_FROM = 500 * Clerk.MS;
    /** A client opens its spare connection after a random delay of at most this multiple of the announced spread. */
    private static final int SPARE_DELAY_FACTOR = 8;
    /** Longest wait for a welcome, unless half of the lease is shorter. A firewall may have dropped the connection. */
    private static final long WELCOME_MAX = 10 * Clerk.SECOND;
    /** Time for an answer that may come late. A quiet cluster needs less to replace a silent primary. */
    static final long LATE_ANSWER_TIMEOUT = 500 * Clerk.MS;
    /** The client suspects a member whose answer has been due for this many usual answer times, or for the minimum. */
    private static final int SUSPICION_FACTOR = 4;

    private static final long SUSPICION_TIMEOUT_MIN = 100 * Clerk.MS;
    /** Each answer has a weight of one divided by this number in the usual answer time. */
    private static final int AVERAGED_ANSWERS = 8;
    /** Pause before a question to another member. After the quick questions, it doubles up to a second. */
    private static final long QUESTION_PAUSE = 100 * Clerk.MS;

    private static final int QUICK_QUESTIONS = 5;
    /** Shortest time without an answer after which a client that waits or caches sends a probe. */
    private static final long PROBE_MIN = 250 * Clerk.MS;
    /** Connections for which a primary announces a spread of 1 ms. */
    private static final int CONNECTIONS_PER_MS = 6;

    private static final int TLS_CONNECTIONS_PER_MS = 2;

    private final long lease;
    /** Longest recent time that a primary took to answer a keep-alive. */
    private long answerTime;
    /** Moving average of the time that submissions take at the current member. */
    private long usualAnswer;
    /** The same for status calls, which need no commit. */
    private long usualStatus;
    /** Time that a member needs to take over all clients (L32). */
    private long announced;
    /** The same, cut to a fifth of the lease. */
    long spread;
    /** Monotonic time since which the client waits to open a spare connection, or {@code Long.MAX_VALUE}. */
    private long missingSince = Long.MAX_VALUE;
    /** Tests add this time to each timeout, so that a slow host does not look like an outage. */
    long extraTimeout;

    Pace(long lease) {
        this.lease = lease;
    }

    /** Returns {@code least}, unless the cluster is slow or has many clients. */
    long timeout(long least) {
        return Math.max(least, Math.min(2 * answerTime, lease)) + spread + extraTimeout;
    }

    /** The primary answers a keep-alive with its next tick. */
    long primaryTick() {
        return Math.min(Math.max(lease / 20, 50 * Clerk.MS), Clerk.SECOND);
    }

    /**
     * Time without any answer after which the client looks for another connection. Slow answers raise it to at most a
     * third of the lease, because the client must still have time to reconnect after a long pause of the cluster.
     */
    long silenceTimeout() {
        long least = Math.max(Math.min(lease / 5, Clerk.ANSWER_WAIT), 2 * primaryTick() + 100 * Clerk.MS);
        return Math.max(least, Math.min(2 * answerTime, lease / 3)) + spread + extraTimeout;
    }

    /** The interval is never shorter for a slow primary than for a fast one. */
    long renewalInterval(boolean isWaiting, boolean isUnanswered) {
        return isWaiting && !isUnanswered ? Math.min(lease / 5, WAITING_RENEWAL) : lease / 5;
    }

    /** Time after which the answer to a keep-alive is due. */
    long renewalDue() {
        return timeout(primaryTick() + LATE_ANSWER_TIMEOUT) - extraTimeout;
    }

    void onAnswered(long took) {
        usualAnswer = (usualAnswer * (AVERAGED_ANSWERS - 1) + took) / AVERAGED_ANSWERS;
    }

    void onStatus(long took) {
        usualStatus = (usualStatus * (AVERAGED_ANSWERS - 1) + took) / AVERAGED_ANSWERS;
    }

    long suspicionTimeout() {
        return Math.max(SUSPICION_TIMEOUT_MIN, SUSPICION_FACTOR * Math.max(usualAnswer, usualStatus));
    }

    /** The pause after this many questions. The lot is a random number from 0 to 1. */
    long questionPause(int asked, double lot) {
        long half = doubled(QUESTION_PAUSE, asked + 1 - QUICK_QUESTIONS, Clerk.SECOND) / 2;
        return half + (long) (lot * (half + spread));
    }

    /** Time after a reconnect in which the members are busy with all clients that return. */
    long quietTime() {
        return LATE_ANSWER_TIMEOUT + 2 * spread;
    }

    /** Time without an answer before a probe: 1 ms for each connection of the primary. */
    long probeInterval(boolean hasTls) {
        return Math.max(PROBE_MIN, announced * (hasTls ? TLS_CONNECTIONS_PER_MS : CONNECTIONS_PER_MS));
    }

    /** Time after which the answer to a status call is due. */
    long statusSlack(boolean hasTls) {
        return probeInterval(hasTls) - PROBE_MIN;
    }

    /** Delay of the question for the members. Otherwise all clients of a failover would ask together each minute. */
    long stagger(double lot) {
        return (long) (lot * 4 * spread);
    }

    /** Time between two dials of a load balancer. */
    static long overlapInterval(long dialTimeout) {
        return dialTimeout / 2;
    }

    /** Longest wait for a welcome. Any thread may call this. */
    long welcomeTimeout() {
        return Math.min(lease / 2, WELCOME_MAX);
    }

    /** Whether the cluster is so large that the client needs a connection to the successor. */
    boolean needsSpare() {
        return announced >= SPARE_FROM;
    }

    /** The times shrink slowly, because a new primary has few connections at first. */
    void onRenewed(long took, long spreadMs) {
        answerTime = Math.max(took, answerTime / 4 * 3);
        announced = Math.max(spreadMs * Clerk.MS, announced / 4 * 3);
        spread = Math.min(announced, lease / 5);
    }

    /** The wait for a spare connection begins anew, so that the end of an outage brings no wave of dials. */
    void onConnected() {
        usualAnswer = 0;
        usualStatus = 0;
        missingSince = Long.MAX_VALUE;
    }

    /** Whether to open a spare connection after a renewal. After a slow renewal or a failed dial, it waits anew. */
    boolean opensSpare(long now, double lot, boolean hasSpare) {
        missingSince = Math.min(missingSince, now);
        boolean isMissing = needsSpare() && !hasSpare;
        boolean opens = isMissing && (double) (now - missingSince) > lot * SPARE_DELAY_FACTOR * (double) announced;
        if (opens || !isMissing) {
            missingSince = Long.MAX_VALUE;
        }
        return opens && answerTime <= primaryTick() + SUSPICION_TIMEOUT_MIN;
    }

    static long doubled(long first, int times, long limit) {
        for (; times > 0 && first < limit; times--) {
            first *= 2;
        }
        return Math.min(first, limit);
    }
}
