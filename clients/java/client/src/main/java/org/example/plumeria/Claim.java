package org.example.plumeria;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.SortedMap;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/**
 * A local caller with a ticket. The cluster grants it the lock in exchange for the ticket's secret, ahead of all
 * waiters (C13). If it {@link #waits}, it also joins the lock's waiters, and retries a rejected claim at the renewal
 * interval.
 */
final class Claim extends LockWaiter implements Outbox.Handler {
    /** Maximum time that a lock can stay parked. */
    private static final long TRANSFER_MAX = 3600 * Clerk.SECOND;

    private final Ticket ticket;
    private final boolean waits;
    private @Nullable Grant claimedGrant;
    private @Nullable Timer resendTimer;

    Claim(
            Clerk clerk,
            SortedMap<String, Mode> modes,
            Caching caching,
            @Nullable Duration maxHold,
            Ticket ticket,
            boolean waits) {
        super(clerk, modes, caching, maxHold);
        this.ticket = ticket;
        this.waits = waits;
    }

    @Override
    long searchTimeout() {
        return Math.max(super.searchTimeout(), hasTimeout ? 0 : TRANSFER_MAX);
    }

    /** A plain claim reports a spent ticket instead of a lock in use. */
    @Override
    List<PendingTries.Target> targets() {
        return waits ? super.targets() : List.of();
    }

    /** Only the claim can tell whether the ticket is valid. */
    @Override
    boolean asksBeforeAcquire() {
        return false;
    }

    @Override
    void enqueue() {
        locks.clear();
        locks.add(clerk.lock(name));
        beginClaim();
        if (waits) {
            super.enqueue();
        } else {
            blocksCaller = false; // It never waits for a user of the lock.
            clerk.sections.excludeIfNeeded(this);
        }
    }

    private void beginClaim() {
        resendTimer = null;
        clerk.claims.computeIfAbsent(locks.get(0), _ -> new ArrayList<>()).add(this);
        clerk.markDirty(locks.get(0));
    }

    @Override
    boolean hasClaimed() {
        return claimedGrant == locks.get(0).grant;
    }

    @Override
    void leave() {
        super.leave();
        endClaim();
    }

    private void onSpent() {
        if (!waits) {
            fail(new TicketSpentException(name));
        } else if (locks.get(0).waiters.contains(this)) {
            endClaim();
            // A timer that is already due can still fire after being cancelled.
            resendTimer = clerk.after(clerk.pace.renewalInterval(true, false), () -> {
                if (resendTimer != null) {
                    beginClaim();
                }
            });
        }
    }

    private void endClaim() {
        if (resendTimer != null) {
            resendTimer.cancel();
            resendTimer = null;
        }
        clerk.claims.computeIfPresent(locks.get(0), (lock, all) -> all.remove(this) && all.isEmpty() ? null : all);
    }

    /** A lock that the session holds cannot be parked, so all other tickets must be spent. */
    void settle(LocalLock lock) {
        Session session = clerk.session;
        if (session != null && !session.cluster.equals(ticket.cluster)) {
            // The lower half of an id is a hash of the cluster's name.
            if (waits && session.cluster.getLeastSignificantBits() == ticket.cluster.getLeastSignificantBits()) {
                endClaim(); // For an acquire, a ticket from before a restore is spent.
            } else {
                String ids = (ticket.cluster + "), not this client's (" + session.cluster).replace("-", "");
                fail(new IllegalArgumentException("the ticket belongs to another cluster (" + ids + ")"));
            }
        } else if (lock.grant != null && !lock.isForced() && clerk.isLive) {
            if (lock.grant == claimedGrant) {
                tryStart();
            } else {
                onSpent();
            }
        }
    }

    Outbox.Entry ask(Outbox outbox) {
        return outbox.number(Command.claim(name, ticket.secret), this);
    }

    /** Returns this claim if it is still waiting, or else the next claim with the same ticket. */
    private Optional<Claim> nextWaitingClaim() {
        return locks.get(0).claims().stream()
                .filter(other -> Arrays.equals(other.ticket.secret, ticket.secret))
                .findFirst();
    }

    /**
     * If no caller is left, resending the claim would only spend the ticket. A cancel is sent instead, which ends the
     * grant if there is one.
     */
    @Override
    public Outbox.Entry repeat(Outbox.Entry entry, Outbox outbox) {
        return nextWaitingClaim().isPresent() ? entry : locks.get(0).cancel(outbox, entry.request.number());
    }

    /** The session keeps its place in the primary's queue unless the claim is granted. */
    @Override
    public void onOutcome(long asked, Outcome outcome) {
        LocalLock lock = locks.get(0);
        lock.hasPendingRequest = false;
        clerk.markDirty(lock);
        switch (outcome.kind()) {
            case GRANTED -> {
                lock.onAcquire(new LocalLock.Place(asked, Mode.EXCLUSIVE, false), outcome);
                nextWaitingClaim().ifPresent(heir -> heir.claimedGrant = lock.grant);
            }
            // A release acknowledges the forced release, and the claim is then resent.
            case ALREADY_HELD -> lock.onForced(outcome.token());
            case DENIED, LIMIT_REACHED -> fail(RefusedException.of(name, outcome));
            default -> onSpent();
        }
    }
}
