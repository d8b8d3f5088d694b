package org.example.plumeria;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import org.example.plumeria.wire.Answers.SessionWaits;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** Compares the queued acquires with those of a link's primary, so that a lost notice does no harm (L11). */
final class WaitCheck {
    /** If the member cannot list waits, the client repeats at most this many acquires in each interval. */
    private static final int ROUND_MAX = 256;

    private static final long ROUND_INTERVAL = 3 * Clerk.SECOND;

    /** A lock or a permit. */
    interface Acquire {
        /** Number of the acquire if the primary has queued it, or else 0. */
        long queuedNumber();

        void askAgain();
    }

    private final Clerk clerk;
    private final Link link;
    private final Call<SessionWaits> call;
    /** A version whose list had all queued acquires. */
    private @Nullable Long checked;
    /** A link begins with a check, because notices get lost with a connection. */
    private boolean isDue = true;

    private boolean isAsked;
    /** Monotonic time of the next round. */
    private long nextRound;
    /** Position of the acquire that had the last turn. */
    private int turn;

    WaitCheck(Clerk clerk, Link link, long session) {
        call = Call.listWaits(session);
        this.clerk = clerk;
        this.link = link;
    }

    void onNoticesLost() {
        clerk.ticker.soon();
        isDue = true;
    }

    void onVersion(@Nullable Long version) {
        isDue |= version != null && !isAsked && !version.equals(checked);
    }

    /** Monotonic time at which the check needs a tick. */
    long nextDue() {
        return clerk.waiters.isEmpty()
                ? Long.MAX_VALUE
                : !link.knows(call) ? nextRound : isDue ? clerk.now : Long.MAX_VALUE;
    }

    void onTick() {
        if (!link.knows(call)) {
            repeatRound();
        } else if (isDue && !isAsked) {
            isDue = false;
            isAsked = !clerk.waiters.isEmpty() && !queued().isEmpty();
            if (isAsked) {
                link.send(call, false, this::onListed, this::onRefusal);
            }
        }
    }

    private void onListed(SessionWaits waits) {
        List<Acquire> stale = queued();
        stale.removeIf(acquire -> !waits.lacks(acquire.queuedNumber()));
        stale.forEach(Acquire::askAgain);
        isAsked = false;
        checked = stale.isEmpty() ? waits.version() : null;
    }

    private void onRefusal(Refusal refusal) {
        isAsked = false;
        isDue = true;
        clerk.ticker.soon();
        link.onRefusal(refusal);
    }

    /** Half of a round are the oldest acquires, which a semaphore grants first. The others take turns. */
    private void repeatRound() {
        if (clerk.now < nextRound) {
            return;
        }
        List<Acquire> all = queued();
        all.sort(Comparator.comparingLong(Acquire::queuedNumber));
        int oldest = isDue || all.size() <= ROUND_MAX ? all.size() : ROUND_MAX / 2;
        all.subList(0, oldest).forEach(Acquire::askAgain);
        for (int count = oldest; count < Math.min(ROUND_MAX, all.size()); count++) {
            turn = (turn + 1) % (all.size() - oldest);
            all.get(oldest + turn).askAgain();
        }
        isDue = false;
        nextRound = clerk.now + ROUND_INTERVAL;
    }

    private List<Acquire> queued() {
        return new ArrayList<>(clerk.waiters.stream()
                .<Acquire>flatMap(waiter -> waiter.acquires().stream())
                .filter(acquire -> acquire.queuedNumber() != 0)
                .distinct()
                .toList());
    }
}
