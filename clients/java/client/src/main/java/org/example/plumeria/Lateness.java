package org.example.plumeria;

import java.util.concurrent.ThreadLocalRandom;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;

/**
 * Detects when a link's member stops responding. All times are monotonic.
 *
 * <p>A hung process keeps its connections open, so a late answer is the only symptom. A client that is waiting for a
 * lock or caching one has no request that could be late, so it sends a status call as a probe if it has had no answer
 * for a while.
 */
final class Lateness {
    enum Health {
        RESPONSIVE,
        /** An answer is overdue. The client searches for another primary, but does not dial this one again. */
        LATE,
        /**
         * Nothing has arrived within the silence timeout, not even the answer to a status call, which needs no commit.
         * The member may be hung, or a firewall may have dropped the connection.
         */
        SILENT
    }

    /** The fraction of the spread, from 0 to 1, that this client waits if the member fails (L32). */
    final double jitterFraction = ThreadLocalRandom.current().nextDouble();

    Health health = Health.RESPONSIVE;
    /** Number of the view in which the member was the primary, or 0. */
    long view;
    /**
     * Whether the client needs a status to learn the view and its members. Every new link does, because a reconnect can
     * mean that members are being replaced.
     */
    boolean needsView = true;
    /** Whether the client has a route to another member, without which probing is pointless. */
    boolean canReachOtherMember;

    private final Clerk clerk;
    private final Link link;
    /** The link does not count as late before this time, because a new primary is slow while its clients arrive. */
    private final long quietUntil;

    private long statusSentAt = Long.MAX_VALUE;
    private long lastAnswerAt;

    Lateness(Clerk clerk, Link link, boolean isReconnect) {
        this.clerk = clerk;
        this.link = link;
        quietUntil = isReconnect ? clerk.now + clerk.pace.quietTime() : 0;
    }

    void askForView() {
        needsView = true;
        sendStatusIfDue();
    }

    private long nextStatus() {
        if (statusSentAt != Long.MAX_VALUE) {
            return Long.MAX_VALUE;
        } else if (needsView) {
            return 0;
        }
        long since = awaitedSince();
        long next = since == Long.MAX_VALUE ? since : since + clerk.pace.silenceTimeout() / 2;
        boolean probes = canReachOtherMember && !(clerk.waiters.isEmpty() && clerk.cache.isEmpty());
        long probe = lastAnswerAt + clerk.pace.probeInterval(clerk.settings.tls() != null);
        return probes ? Math.min(next, probe) : next;
    }

    /** When the oldest unanswered call was sent, or {@code Long.MAX_VALUE}. */
    long oldestCall() {
        return Math.min(link.oldestCall(), statusSentAt);
    }

    /** When the client began waiting for an answer without receiving anything, or {@code Long.MAX_VALUE}. */
    private long awaitedSince() {
        long sent = oldestCall();
        return sent == Long.MAX_VALUE ? sent : Math.max(sent, Clerk.mono() - link.connection.quietTime());
    }

    /** When the link will count as silent if nothing arrives. */
    private long silentFrom() {
        if (statusSentAt == Long.MAX_VALUE) {
            return Long.MAX_VALUE;
        }
        long timeout = clerk.pace.silenceTimeout();
        // Even if this process was paused, the status call still gets time to be answered.
        return Math.max(awaitedSince() + timeout, statusSentAt + timeout / 2);
    }

    /**
     * When the link will count as late if no answer arrives. Each client waits its own fraction of the spread (L32).
     */
    private long lateFrom() {
        long slack = statusSentAt == Long.MAX_VALUE ? 0 : clerk.pace.statusSlack(clerk.settings.tls() != null);
        long due = Math.min(link.answerDue(), statusSentAt + slack);
        return due == Long.MAX_VALUE
                ? due
                : Math.max(quietUntil, due + clerk.pace.suspicionTimeout()) + clerk.pace.searchDelay(jitterFraction);
    }

    /** When the next status call is due, or the link's health will get worse. */
    long nextDue() {
        return switch (health) {
            case RESPONSIVE -> Math.min(nextStatus(), Math.min(lateFrom(), silentFrom()));
            case LATE -> Math.min(nextStatus(), silentFrom());
            case SILENT -> nextStatus();
        };
    }

    void onTick() {
        sendStatusIfDue();
        checkHealth();
    }

    void beforeAnswer() {
        lastAnswerAt = clerk.now;
    }

    void afterAnswer() {
        if (health != Health.RESPONSIVE) {
            checkHealth();
        }
    }

    private void sendStatusIfDue() {
        if (clerk.now >= nextStatus()) {
            statusSentAt = clerk.now;
            link.send(Call.status(), false, this::onStatus, link::leave);
        }
    }

    private void onStatus(Status status) {
        clerk.pace.onStatus(clerk.now - statusSentAt);
        statusSentAt = Long.MAX_VALUE;
        view = status.view();
        clerk.keeper.route.onMembers(status.members());
        if (needsView) {
            needsView = false;
            clerk.keeper.wake();
        }
        clerk.ticker.reschedule();
    }

    private void checkHealth() {
        Health before = health;
        if (clerk.now >= silentFrom()) {
            health = Health.SILENT;
        } else if (clerk.now >= lateFrom()) {
            health = Health.LATE;
        } else {
            health = Health.RESPONSIVE;
        }
        if (health != before) {
            clerk.keeper.wake();
        }
    }
}
