package org.example.plumeria;

import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * Runs a client's periodic work, and sleeps until more is due. Ticks are aligned to a grid, so that all clients in a
 * JVM wake together. Only the {@link Keeper} gets exact timing. Safety never depends on a tick.
 */
final class Ticker {
    /** Maximum sleep while a lock is in use, because timers stop while the machine is suspended. */
    private static final long HOLDING_SLEEP_MAX = 5 * Clerk.SECOND;
    /** Minimum interval between checks for dropped holds. These checks never schedule a tick of their own. */
    private static final long DROP_CHECK_INTERVAL = 2 * Clerk.SECOND;

    private final Clerk clerk;
    /**
     * The grid spacing. It is at most half the safety margin, so a hold learns of its loss before the lease expires.
     */
    private final long spacing;

    private @Nullable Timer next;
    private long nextDropCheck;

    Ticker(Clerk clerk) {
        this.clerk = clerk;
        spacing = Math.min(clerk.settings.lease().toNanos() / 20, 100 * Clerk.MS);
    }

    /** Reports a change that may make work due earlier than planned. */
    void scheduleSoon() {
        if (next == null || next.due > clerk.now + spacing) {
            tickAt(clerk.now);
        }
    }

    void reschedule() {
        long due = Math.min(
                clerk.cache.nextDue(),
                clerk.now
                        + (clerk.isLive
                                ? clerk.leaseLeft()
                                : clerk.settings.lease().toNanos()));
        if (clerk.link != null) {
            due = Math.min(due, clerk.link.nextDue());
        }
        if (!clerk.locks.isEmpty() || !clerk.permits.isEmpty()) {
            due = Math.min(due, clerk.now + HOLDING_SLEEP_MAX);
        }
        tickAt(clerk.session == null && !clerk.waiters.isEmpty() ? clerk.now : due);
    }

    void cancel() {
        if (next != null) {
            next.cancel();
        }
    }

    private void tickAt(long due) {
        if (!clerk.isStopped) {
            long at = (Math.max(due, clerk.now) / spacing + 1) * spacing;
            at = Math.min(at, Math.max(clerk.keeper.nextDue(), clerk.now + Clerk.MS));
            Timer planned = clerk.after(at - clerk.now, this::tick);
            cancel();
            next = planned;
        }
    }

    private void tick() {
        if (clerk.link != null) {
            clerk.link.onTick();
        }
        clerk.keeper.onTick();
        clerk.cache.onTick();
        if (clerk.now >= nextDropCheck) {
            nextDropCheck = clerk.now + DROP_CHECK_INTERVAL;
            clerk.holds().forEach(HoldState::warnIfDropped);
        }
        if (!clerk.isLive) {
            // A grace period's timer does not notice that the machine has slept.
            clerk.holds().forEach(HoldState::updatedLoss);
        }
        if (clerk.session == null) {
            Route route = clerk.keeper.route;
            boolean mayOutlastConnectTimeout =
                    !clerk.settings.isConnectTimeoutSet() && !route.hasMetLimit() && !route.hasFailedInTls();
            for (Waiter<?> waiter : List.copyOf(clerk.waiters)) {
                long searchTimeout = mayOutlastConnectTimeout ? waiter.searchTimeout() : 0;
                long limit = Math.max(clerk.settings.connectTimeout().toNanos(), searchTimeout);
                if (clerk.now - Math.max(waiter.startedAt, clerk.sessionEndedAt) >= limit) {
                    waiter.fail(clerk.unavailable(waiter.name, false));
                }
            }
        }
        reschedule();
    }
}
