package org.example.plumeria;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.SortedMap;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/**
 * A local user with a ticket. It is not among the lock's waiters, and starts only with a grant that the cluster has
 * made for its secret (C13).
 */
final class Claim extends LockWaiter {
    private final Ticket ticket;
    private @Nullable Grant own;

    Claim(Clerk clerk, SortedMap<String, Mode> modes, Caching caching, @Nullable Duration maxHold, Ticket ticket) {
        super(clerk, modes, caching, maxHold);
        this.ticket = ticket;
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

    Outbox.Entry ask(Outbox outbox, LocalLock lock) {
        return outbox.number(Command.claim(name, ticket.secret), (asked, outcome) -> onOutcome(lock, asked, outcome));
    }

    /** Only a grant ends the session's place in the primary's queue. */
    private void onOutcome(LocalLock lock, long asked, Outcome outcome) {
        lock.isPending = false;
        clerk.touch(lock);
        switch (outcome.kind()) {
            case GRANTED -> {
                lock.onAcquire(new LocalLock.Place(asked, Mode.EXCLUSIVE, false), outcome);
                // If the caller has given up, its next attempt with this ticket gets the grant.
                lock.claims().stream()
                        .filter(heir -> Arrays.equals(heir.ticket.secret, ticket.secret))
                        .findFirst()
                        .ifPresent(heir -> heir.own = lock.grant);
            }
            // A release confirms the end of the forced grant. The claim is then sent again.
            case ALREADY_HELD -> lock.onForced(outcome.token());
            case DENIED, LIMIT_REACHED -> fail(RefusedException.of(name, outcome));
            default -> fail(new TicketSpentException(name));
        }
    }
}
