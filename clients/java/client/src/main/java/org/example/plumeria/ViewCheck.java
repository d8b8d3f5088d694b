package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.Optional;
import java.util.concurrent.ThreadLocalRandom;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/**
 * Notices when the member of a link stops answering. A process that hangs keeps its connections open, but a client must
 * not leave a primary that is only slow. So a late answer leads to {@link Questions}, and silence to a {@link Search},
 * both while the link stays open. A client that waits for a lock or caches one has no request that would show the hang.
 * So it sends a status call, a probe, if nothing was answered for some time.
 *
 * <p>A link is silent if nothing at all has arrived for the silence timeout, although even a status call is waiting. Its
 * member may hang, or a firewall may have dropped the connection. A member that is merely slow to commit is not silent,
 * because a status call needs no commit.
 *
 * <p>A new connection is most of the work of a failover, above all with TLS. So in a large cluster, the client opens a
 * spare connection to the successor in advance. It carries no session until the client leaves its primary (L32).
 */
final class ViewCheck {
    private static final long MEMBERS_INTERVAL = 60 * Clerk.SECOND;

    private final Clerk clerk;
    private final Route route;
    private final Pool pool;
    private final Link link;
    private final Connection current;
    /** The part of the spread for which the client waits if the member fails, from 0 to 1 (L32). */
    private final double lot = ThreadLocalRandom.current().nextDouble();
    /** Number of the view in which the member was the primary, or 0. */
    private long view;
    /** The member that would replace this one. */
    private Optional<Endpoint> successor = Optional.empty();
    /** Whether the client knows the address of another member. Otherwise a probe is of no use. */
    private boolean hasOthers;
    // Monotonic times.
    private final long quietUntil;
    private long nextQuestion;
    private long nextMembers;
    private long statusSent = Long.MAX_VALUE;
    private long lastAnswer;

    private boolean hasWarned;
    /** Whether the link is silent. Errands read it outside a step. */
    volatile boolean isSilent;
    /** The questions about the answer that is late, or null if none is. */
    private @Nullable Questions questions;
    /** Whether another thread asks a question or searches. */
    private boolean hasErrand;

    /** Asks no question before the monotonic time {@code first}. */
    ViewCheck(Clerk clerk, Link link, Connection current, long first) {
        this.clerk = clerk;
        this.link = link;
        this.current = current;
        route = clerk.keeper.route;
        pool = clerk.keeper.pool;
        quietUntil = first;
        nextMembers = first + clerk.pace.stagger(lot);
    }

    /** Time that the client must still wait before it dials other members. It waits for its part only once. */
    long pause() {
        return questions != null || isSilent ? 0 : (long) (lot * clerk.pace.spread);
    }

    private long nextStatus() {
        if (statusSent != Long.MAX_VALUE) {
            return Long.MAX_VALUE;
        }
        long next = nextMembers;
        long since = awaitedSince();
        if (since != Long.MAX_VALUE) {
            next = Math.min(next, since + clerk.pace.silenceTimeout() / 2);
        }
        boolean probes = hasOthers && !(clerk.waiters.isEmpty() && clerk.cache.isEmpty());
        long probe = lastAnswer + clerk.pace.probeInterval(clerk.settings.tls() != null);
        return probes ? Math.min(next, probe) : next;
    }

    /** Monotonic time since which the client has waited for an answer and received nothing, or {@code Long.MAX_VALUE}. */
    private long awaitedSince() {
        long sent = Math.min(link.oldestCall(), statusSent);
        return sent == Long.MAX_VALUE ? sent : Math.max(sent, Clerk.mono() - current.quietTime());
    }

    /** Monotonic time from which the link is silent if nothing arrives. */
    private long silentFrom() {
        if (statusSent == Long.MAX_VALUE) {
            return Long.MAX_VALUE;
        }
        long timeout = clerk.pace.silenceTimeout();
        // After a pause of this process, the status call still gets its time.
        return Math.max(awaitedSince() + timeout, statusSent + timeout / 2);
    }

    private void setSilent(boolean isSilent) {
        if (this.isSilent != isSilent) {
            this.isSilent = isSilent;
            pool.wake();
        }
    }

    void onAnswer() {
        lastAnswer = clerk.now;
        setSilent(false);
    }

    private void onStatus(Status status) {
        clerk.pace.onStatus(clerk.now - statusSent);
        statusSent = Long.MAX_VALUE;
        view = status.view();
        successor = Route.parse(status.successor());
        route.onMembers(status.members());
        hasOthers = status.members().size() > 1 && route.endpoints().size() > 1;
        clerk.ticker.plan();
    }

    /** Monotonic time from which the client asks other members if no answer arrives. */
    private long suspectFrom() {
        long slack = statusSent == Long.MAX_VALUE ? 0 : clerk.pace.statusSlack(clerk.settings.tls() != null);
        long due = Math.min(link.answerDue(), statusSent + slack);
        return due == Long.MAX_VALUE
                ? due
                : Math.max(quietUntil, due + clerk.pace.suspicionTimeout()) + clerk.pace.questionPause(0, lot);
    }

    /** Monotonic time of the next status call, question or search. */
    long nextDue() {
        if (hasErrand && isSilent) {
            return nextStatus();
        }
        long question = hasErrand ? Long.MAX_VALUE : Math.max(suspectFrom(), nextQuestion);
        return Math.min(Math.min(nextStatus(), silentFrom()), question);
    }

    void onTick() {
        if (clerk.now >= nextStatus()) {
            statusSent = clerk.now;
            nextMembers = clerk.now + MEMBERS_INTERVAL + clerk.pace.stagger(lot);
            link.send(Call.status(), false, this::onStatus, link::end);
        }
        setSilent(clerk.now >= silentFrom());
        if (hasErrand) {
            return;
        }
        if (isSilent) {
            hasErrand = true;
            clerk.keeper.searchBeside(link, current.endpoint, this::onSilenceEnded);
        } else if (clerk.now >= nextQuestion) {
            if (clerk.now >= suspectFrom()) {
                ask();
            } else if (questions != null) {
                questions = null;
                closeDuplicates();
            }
        }
    }

    private void onSilenceEnded() {
        hasErrand = false;
        questions = null;
        pool.tidy(current);
        link.reclaimNotices();
        clerk.ticker.plan();
    }

    private void ask() {
        if (questions == null) {
            questions = new Questions(pool, current, () -> link.isCurrent() && !isSilent);
        }
        Questions asking = questions;
        long knownView = view;
        long spread = clerk.pace.spread;
        hasErrand = true;
        clerk.keeper.runBeside(link, () -> asking.newPrimary(knownView, spread).ifPresent(this::leaveFor), () -> {
            hasErrand = false;
            double drawn = ThreadLocalRandom.current().nextDouble();
            nextQuestion = clerk.now + clerk.pace.questionPause(asking.asked, drawn);
            clerk.ticker.plan();
        });
    }

    private void leaveFor(String primary) {
        clerk.step(() -> link.end(new Refusal(Refusal.Kind.NOT_PRIMARY, primary)));
    }

    /** Several addresses can lead to the primary, and a search may have attached the session through each of them. */
    void closeDuplicates() {
        if (pool.tidy(current)) {
            link.reclaimNotices();
        }
    }

    /** Looks after the unused connections after a renewal, and opens the spare one if it is time for that. */
    void onRenewed() {
        if (hasErrand || questions != null) {
            return;
        }
        Optional<IOException> failure = successor.flatMap(pool::failure).filter(Route::isOfTls);
        if (failure.isPresent() && !hasWarned) {
            hasWarned = true;
            clerk.log(Level.WARNING, "TLS fails on the spare connection, and so would a failover", failure.get());
        }
        closeDuplicates();
        boolean hasSpare = successor.map(pool::has).orElse(true);
        if (clerk.pace.opensSpare(clerk.now, lot, hasSpare)) {
            long timeout = route.dialTimeout(route.endpoints().size(), 0) + clerk.pace.spread;
            successor.ifPresent(member -> pool.open(member, timeout));
        }
    }
}
