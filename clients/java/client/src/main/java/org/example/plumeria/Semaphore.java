package org.example.plumeria;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** A request for a semaphore permit. It is granted once it is first in the queue and fits within its limit. */
public final class Semaphore extends Request<Permit> {
    final String name;
    final int limit;
    final int weight;
    private final @Nullable Duration maxHold;

    Semaphore(Clerk clerk, String name, int limit, int weight, @Nullable Duration maxHold, long outageGrace) {
        super(clerk, outageGrace);
        if (limit < 1) {
            throw new IllegalArgumentException("the limit must be at least 1, not " + limit);
        } else if (weight < 1 || weight > limit) {
            throw new IllegalArgumentException(
                    "the weight must be between 1 and the limit (" + limit + "), not " + weight);
        }
        this.name = Names.check(name);
        kind = Listener.Kind.PERMIT;
        this.limit = limit;
        this.weight = weight;
        this.maxHold = maxHold;
    }

    /**
     * Sets how many units the permit counts towards the limit.
     *
     * @param weight from 1 to the limit
     * @return a new request
     */
    public Semaphore weight(int weight) {
        return copy(weight, maxHold, outageGrace);
    }

    /**
     * Limits how long the permit may be held, like {@link LockRequest#maxHold}.
     *
     * @param maxHold the maximum hold time, which must be positive
     * @return a new request
     */
    public Semaphore maxHold(Duration maxHold) {
        return copy(weight, Builder.maxHold(maxHold), outageGrace);
    }

    /**
     * Lets the acquisition wait for an outage to end, like {@link LockRequest#outageGrace}.
     *
     * @param grace the grace period, from 1 s to 24 h; zero means none
     * @return a new request
     */
    public Semaphore outageGrace(Duration grace) {
        return copy(weight, maxHold, OutageGrace.validatedNanos(grace));
    }

    /**
     * Disables the given warnings, like {@link LockRequest#allow}.
     *
     * @param warnings the warnings to disable
     * @return a new request
     */
    public Semaphore allow(Warning... warnings) {
        Semaphore request = copy(weight, maxHold, outageGrace);
        request.allowed |= Warning.bits(warnings);
        return request;
    }

    private Semaphore copy(int weight, @Nullable Duration maxHold, long outageGrace) {
        Semaphore request = new Semaphore(clerk, name, limit, weight, maxHold, outageGrace);
        request.allowed = allowed;
        return request;
    }

    @Override
    Waiter<Permit> waiter() {
        return new PermitWaiter(this, maxHold);
    }
}
