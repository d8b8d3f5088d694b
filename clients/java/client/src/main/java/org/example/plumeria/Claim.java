package org.example.plumeria;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Optional;
import java.util.SortedMap;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/**
 * A local user with a ticket. It is not among the lock's waiters, and starts only with a grant that the cluster has
 * made for its secret (C13).
 */
final class Claim extends LockWaiter implements Outbox.Handler {
    /** Longest time for which a lock can be parked. */
    private static final long PATIENCE = 3600 * Clerk.SECOND;

    private final Ticket ticket;
    private @Nullable Grant own;

    Claim(Clerk clerk, SortedMap<String, Mode> modes, Caching caching, @Nullable Duration maxHold, Ticket ticket) {
        super(clerk, modes, caching, maxHold);
        this.ticket = ticket;
    }

    @Override
    long patience() {
        return Math.max(super.patience(), hasTimeout ? 0 : PATIENCE);
    }

    @Override
    void enqueue() {
        blocksCaller = false; // It never waits for a user of the lock.
        LocalLock lock = clerk.lock(name);
        locks.clear();
        locks.add(lock);
        clerk.claims.computeIfAbsent(lock, unused -> new ArrayList<>()).add(this);
        clerk.touch(lock);
        clerk.blocks.excludeIfNeeded(this);
    }

    @Override
    void leave() {
        super.leave();
        clerk.claims.computeIfPresent(locks.get(0), (lock, all) -> all.remove(this) && all.isEmpty() ? null : all);
    }

    /** While the session holds the lock, the lock is not parked, so all other tickets are spent. */
    void settle(LocalLock lock) {
        Session session = clerk.session;
        if (session != null && !session.cluster.equals(ticket.cluster)) {
            String ids = (ticket.cluster + ", but this client uses " + session.cluster).replace("-", "");
            fail(new IllegalArgumentException("the ticket belongs to another cluster: " + ids));
        } else if (lock.grant != null && !lock.isForced() && clerk.isLive) {
            if (lock.grant == own) {
                tryStart();
            } else {
                fail(new TicketSpentException(name));
            }
        }
    }

    Outbox.Entry ask(Outbox outbox) {
        return outbox.number(Command.claim(name, ticket.secret), this);
    }

    /** Returns this claim while it waits, and otherwise the next one with the same ticket. */
    private Optional<Claim> heir() {
        return locks.get(0).claims().stream()
                .filter(other -> Arrays.equals(other.ticket.secret, ticket.secret))
                .findFirst();
    }

    /** Without a user, a repetition would only spend the ticket. A cancel ends the grant only if there is one. */
    @Override
    public Outbox.Entry repeat(Outbox.Entry entry, Outbox outbox) {
        return heir().isPresent() ? entry : locks.get(0).cancel(outbox, entry.request.number());
    }

    /** Only a grant ends the session's place in the primary's queue. */
    @Override
    public void onOutcome(long asked, Outcome outcome) {
        LocalLock lock = locks.get(0);
        lock.isPending = false;
        clerk.touch(lock);
        switch (outcome.kind()) {
            case GRANTED -> {
                lock.onAcquire(new LocalLock.Place(asked, Mode.EXCLUSIVE, false), outcome);
                heir().ifPresent(heir -> heir.own = lock.grant);
            }
            // A release confirms the end of the forced grant. The claim is then sent again.
            case ALREADY_HELD -> lock.onForced(outcome.token());
            case DENIED, LIMIT_REACHED -> fail(RefusedException.of(name, outcome));
            default -> fail(new TicketSpentException(name));
        }
    }
}
