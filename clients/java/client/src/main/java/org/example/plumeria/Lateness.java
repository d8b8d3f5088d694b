package org.example.plumeria;

import java.util.concurrent.ThreadLocalRandom;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;

/**
 * Notices when the member of a link stops answering. Its times are monotonic.
 *
 * <p>A process that hangs keeps its connections open, so a late answer is the only sign of it. A client that waits for
 * a lock or caches one has no request that could be late. So it sends a status call, a probe, if nothing was answered
 * for some time.
 */
final class Lateness {
    enum Health {
        PROMPT,
        /** An answer is overdue. The client searches for another primary, but does not dial this one again. */
        LATE,
        /**
         * Nothing at all has arrived for the silence timeout, although even a status call is waiting, which needs no
         * commit. The member may hang, or a firewall may have dropped the connection.
         */
        SILENT
    }

    /** The part of the spread for which the client waits if the member fails, from 0 to 1 (L32). */
    final double lot = ThreadLocalRandom.current().nextDouble();

    Health health = Health.PROMPT;
    /** Number of the view in which the member was the primary, or 0. */
    long view;
    /**
     * Whether the client waits for a status, to learn the view and its members. Each new link does, because a reconnect
     * can mean that they are being replaced.
     */
    boolean needsView = true;
    /** Whether the client has a way to another member. Otherwise a probe is of no use. */
    boolean hasOthers;

    private final Clerk clerk;
    private final Link link;
    /** The link does not count as late before this time, because a new primary is slow while its clients arrive. */
    private final long quietUntil;

    private long statusSent = Long.MAX_VALUE;
    private long lastAnswer;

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
        if (statusSent != Long.MAX_VALUE) {
            return Long.MAX_VALUE;
        } else if (needsView) {
            return 0;
        }
        long since = awaitedSince();
        long next = since == Long.MAX_VALUE ? since : since + clerk.pace.silenceTimeout() / 2;
        boolean probes = hasOthers && !(clerk.waiters.isEmpty() && clerk.cache.isEmpty());
        long probe = lastAnswer + clerk.pace.probeInterval(clerk.settings.tls() != null);
        return probes ? Math.min(next, probe) : next;
    }

    /** When the oldest unanswered call was sent, or {@code Long.MAX_VALUE}. */
    long oldestCall() {
        return Math.min(link.oldestCall(), statusSent);
    }

    /** Since when the client has waited for an answer and received nothing, or {@code Long.MAX_VALUE}. */
    private long awaitedSince() {
        long sent = oldestCall();
        return sent == Long.MAX_VALUE ? sent : Math.max(sent, Clerk.mono() - link.connection.quietTime());
    }

    /** From when the link is silent if nothing arrives. */
    private long silentFrom() {
        if (statusSent == Long.MAX_VALUE) {
            return Long.MAX_VALUE;
        }
        long timeout = clerk.pace.silenceTimeout();
        // After a pause of this process, the status call still gets its time.
        return Math.max(awaitedSince() + timeout, statusSent + timeout / 2);
    }

    /** From when the link is late if no answer arrives. Each client waits for its own part of the spread (L32). */
    private long lateFrom() {
        long slack = statusSent == Long.MAX_VALUE ? 0 : clerk.pace.statusSlack(clerk.settings.tls() != null);
        long due = Math.min(link.answerDue(), statusSent + slack);
        return due == Long.MAX_VALUE
                ? due
                : Math.max(quietUntil, due + clerk.pace.suspicionTimeout()) + clerk.pace.searchDelay(lot);
    }

    /** Time of the next status call, or at which the health gets worse. */
    long nextDue() {
        return switch (health) {
            case PROMPT -> Math.min(nextStatus(), Math.min(lateFrom(), silentFrom()));
            case LATE -> Math.min(nextStatus(), silentFrom());
            case SILENT -> nextStatus();
        };
    }

    void onTick() {
        sendStatusIfDue();
        checkHealth();
    }

    void beforeAnswer() {
        lastAnswer = clerk.now;
    }

    void afterAnswer() {
        if (health != Health.PROMPT) {
            checkHealth();
        }
    }

    private void sendStatusIfDue() {
        if (clerk.now >= nextStatus()) {
            statusSent = clerk.now;
            link.send(Call.status(), false, this::onStatus, link::leave);
        }
    }

    private void onStatus(Status status) {
        clerk.pace.onStatus(clerk.now - statusSent);
        statusSent = Long.MAX_VALUE;
        view = status.view();
        clerk.keeper.route.onMembers(status.members());
        if (needsView) {
            needsView = false;
            clerk.keeper.wake();
        }
        clerk.ticker.plan();
    }

    private void checkHealth() {
        Health before = health;
        if (clerk.now >= silentFrom()) {
            health = Health.SILENT;
        } else if (clerk.now >= lateFrom()) {
            health = Health.LATE;
        } else {
            health = Health.PROMPT;
        }
        if (health != before) {
            clerk.keeper.wake();
        }
    }
}
