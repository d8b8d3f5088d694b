package org.example.plumeria;

import java.time.Duration;
import java.util.Objects;
import java.util.SortedMap;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * A request for one lock, or for a lock set of up to 64. A lock set is granted atomically, and the client holds none of
 * its locks while waiting.
 *
 * <p>These locks are not reentrant. Threads that share a client exclude each other just as separate processes do.
 */
public final class LockRequest extends Request<Guard> {
    private static final int SET_MAX = 64;

    private final SortedMap<String, Mode> locks;
    private final Caching caching;
    private final @Nullable Duration maxHold;
    private final @Nullable TicketOption ticket;
    /** Null unless this is a job. */
    private @Nullable RunPoller poller;

    /** A ticket, and whether to wait for the lock if the ticket is spent. */
    record TicketOption(Ticket content, boolean waits) {}

    LockRequest(Clerk clerk, String name, Mode mode, @Nullable TicketOption ticket) {
        this(clerk, new TreeMap<>(Names.ORDER), clerk.settings.caching(), null, 0, ticket);
        locks.put(Names.check(name), Objects.requireNonNull(mode, "mode"));
    }

    private LockRequest(
            Clerk clerk,
            SortedMap<String, Mode> locks,
            Caching caching,
            @Nullable Duration maxHold,
            long outageGrace,
            @Nullable TicketOption ticket) {
        super(clerk, outageGrace);
        this.ticket = ticket;
        this.locks = locks;
        this.caching = caching;
        this.maxHold = maxHold;
    }

    /**
     * Adds a lock to the lock set. If a name appears twice, the stronger mode applies.
     *
     * @param name the lock name
     * @param mode the lock mode
     * @return a new request
     */
    public LockRequest and(String name, Mode mode) {
        if (ticket != null) {
            throw new IllegalArgumentException("a claim cannot be part of a set");
        }
        SortedMap<String, Mode> more = new TreeMap<>(locks);
        more.merge(
                Names.check(name),
                Objects.requireNonNull(mode, "mode"),
                (first, second) -> first == second ? first : Mode.EXCLUSIVE);
        if (more.size() > SET_MAX) {
            throw new IllegalArgumentException("a lock set must contain 1 to " + SET_MAX
                    + " locks; acquire them one at a time in sorted order, and never mix that with lock sets on"
                    + " the same names, which can deadlock");
        }
        return copy(more, caching, maxHold, outageGrace, null);
    }

    /**
     * Adds a ticket. If it is valid, the request claims the lock ahead of all waiters. Otherwise, it waits as usual, so
     * a queue can retry the job. {@link Guard#isClaimed} reports which happened.
     *
     * @param text the ticket returned by {@link Guard#transfer}
     * @return a new request
     * @throws IllegalArgumentException if the ticket is damaged or belongs to another lock. If it belongs to a cluster
     *     with a different name, the acquire call throws this exception instead.
     */
    public LockRequest ticket(String text) {
        Ticket parsed = Ticket.parse(text);
        if (locks.size() > 1 || locks.containsValue(Mode.SHARED)) {
            throw new IllegalArgumentException("a ticket can only be used with a single exclusive lock");
        } else if (!locks.containsKey(parsed.name)) {
            throw new IllegalArgumentException("the ticket is for another lock ('" + parsed.name + "', not '"
                    + String.join(", ", locks.keySet()) + "')");
        }
        return copy(locks, caching, maxHold, outageGrace, new TicketOption(parsed, true));
    }

    /**
     * Overrides {@link Builder#cache} for these locks.
     *
     * @param cache whether the client keeps them between acquisitions
     * @return a new request
     */
    public LockRequest cache(boolean cache) {
        return copy(locks, cache ? Caching.EXPLICIT : Caching.NEVER, maxHold, outageGrace, ticket);
    }

    /**
     * Limits how long the acquisition may keep its locks. When the time expires, the guard becomes invalid, and the
     * locks are released a tenth of the lease later.
     *
     * @param maxHold the maximum hold time, which must be positive
     * @return a new request
     */
    public LockRequest maxHold(Duration maxHold) {
        return copy(locks, caching, Builder.maxHold(maxHold), outageGrace, ticket);
    }

    /**
     * Lets the acquisition wait for an outage to end. When the lease runs out, the guard is suspended instead of lost,
     * and it becomes valid again, with the same token, if the cluster has kept its grant. The request also waits this
     * long for a primary, unless it has a timeout above zero.
     *
     * <p>A client that is cut off cannot tell whether another holder has taken over. Work that continues without
     * {@link Hold#confirm()} or a {@link Fence} can therefore overlap with that holder for the entire grace period.
     *
     * @param grace the grace period, from 1 s to 24 h; zero means none
     * @return a new request
     */
    public LockRequest outageGrace(Duration grace) {
        return copy(locks, caching, maxHold, OutageGrace.validatedNanos(grace), ticket);
    }

    /**
     * Disables the checks for the given mistakes in this acquisition, even if the client is strict.
     *
     * @param warnings the warnings to disable
     * @return a new request
     */
    public LockRequest allow(Warning... warnings) {
        LockRequest request = copy(locks, caching, maxHold, outageGrace, ticket);
        request.allowed |= Warning.bits(warnings);
        return request;
    }

    private LockRequest copy(
            SortedMap<String, Mode> locks,
            Caching caching,
            @Nullable Duration maxHold,
            long outageGrace,
            @Nullable TicketOption ticket) {
        LockRequest request = new LockRequest(clerk, locks, caching, maxHold, outageGrace, ticket);
        request.allowed = allowed;
        return request;
    }

    /** A job that kept waiting for a primary after its period could prevent the next period's run. */
    LockRequest within(Duration periodLeft) {
        LockRequest request = copy(locks, caching, maxHold, outageGrace, ticket);
        if (periodLeft.compareTo(Duration.ofNanos(outageGrace)) < 0) {
            request.outageWait = periodLeft.isNegative() ? 0 : periodLeft.toNanos();
        }
        return request;
    }

    /** Returns a request that is reported to the listener as this kind, or not at all if it is null. */
    LockRequest as(Listener.@Nullable Kind reported) {
        LockRequest request = copy(locks, caching, maxHold, outageGrace, ticket);
        request.outageWait = outageWait;
        request.kind = reported;
        return request;
    }

    /** Returns the request for one invocation of a job. */
    LockRequest asJob(RunPoller poller) {
        LockRequest request = as(Listener.Kind.RUN);
        request.poller = poller;
        return request;
    }

    @Override
    void checkTransaction() {
        if (!Warning.RELEASE_BEFORE_COMMIT.isIn(allowed) && locks.containsValue(Mode.EXCLUSIVE)) {
            Mistakes.beforeCriticalSection(locks.firstKey());
        }
    }

    @Override
    Waiter<Guard> waiter() {
        Waiter<Guard> waiter = ticket == null
                ? new LockWaiter(clerk, locks, caching, maxHold)
                : new Claim(clerk, locks, caching, maxHold, ticket.content(), ticket.waits());
        waiter.poller = poller;
        return waiter;
    }

    @Override
    @Nullable
    Guard useCached(Purpose purpose) {
        return locks.size() == 1 && maxHold == null && outageGrace == 0 && ticket == null && kind == Listener.Kind.LOCK
                ? clerk.cache.use(locks.firstKey(), locks.values().iterator().next(), caching, purpose, allowed)
                : null;
    }
}
