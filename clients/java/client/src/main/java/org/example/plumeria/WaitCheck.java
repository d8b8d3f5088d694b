package org.example.plumeria;

import java.util.ArrayList;
import java.util.List;
import org.example.plumeria.wire.Answers.SessionWaits;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** Compares the client's queued acquires with the primary's list, so that a lost notice does no harm (L11). */
final class WaitCheck {
    /** A lock or a permit. */
    interface Acquire {
        /** Number of the acquire if the primary has queued it, or else 0. */
        long queuedNumber();

        void askAgain();
    }

    private final Clerk clerk;
    private final Link link;
    private final Call<SessionWaits> call;
    /** A version whose list contained all the queued acquires. */
    private @Nullable Long checkedVersion;
    /** Every link starts with a check, because notices can be lost when a connection drops. */
    private boolean isDue = true;

    private boolean isFetching;

    WaitCheck(Clerk clerk, Link link, long session) {
        call = Call.listWaits(session);
        this.clerk = clerk;
        this.link = link;
    }

    void onNoticesLost() {
        clerk.ticker.scheduleSoon();
        isDue = true;
    }

    void onVersion(@Nullable Long version) {
        isDue |= version != null && !isFetching && !version.equals(checkedVersion);
    }

    /** Monotonic time at which the check needs a tick. */
    long nextDue() {
        return isDue && !clerk.waiters.isEmpty() ? clerk.now : Long.MAX_VALUE;
    }

    void onTick() {
        if (isDue && !isFetching) {
            isDue = false;
            isFetching = !clerk.waiters.isEmpty() && !queued().isEmpty();
            if (isFetching) {
                link.send(call, false, this::onListed, this::onRefusal);
            }
        }
    }

    private void onListed(SessionWaits waits) {
        List<Acquire> stale = queued();
        stale.removeIf(acquire -> !waits.lacks(acquire.queuedNumber()));
        stale.forEach(Acquire::askAgain);
        isFetching = false;
        checkedVersion = stale.isEmpty() ? waits.version() : null;
    }

    private void onRefusal(Refusal refusal) {
        isFetching = false;
        isDue = true;
        clerk.ticker.scheduleSoon();
        link.onRefusal(refusal);
    }

    private List<Acquire> queued() {
        return new ArrayList<>(clerk.waiters.stream()
                .<Acquire>flatMap(waiter -> waiter.acquires().stream())
                .filter(acquire -> acquire.queuedNumber() != 0)
                .distinct()
                .toList());
    }
}
