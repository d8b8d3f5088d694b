package org.example.plumeria;

import java.lang.ref.Reference;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;

/**
 * One acquisition of a lock, lock set or permit. Once lost, a hold never becomes valid again.
 *
 * <p>A hold with a {@linkplain LockRequest#outageGrace grace period} is <em>suspended</em> when its lease runs out, and
 * is invalid until a primary renews the lease. If {@link #isValid}, {@link #check} or {@link #validFor} reveals the
 * suspension, your work may be incomplete, so the acquisition is reported as lost unless you call {@link #confirm()}
 * afterwards.
 */
public sealed class Hold permits Guard, Permit {
    final HoldState state;

    Hold(HoldState state) {
        this.state = state;
    }

    /** {@return the name of the lock or semaphore; for a lock set, the first name in byte order} */
    public String name() {
        return state.name;
    }

    /**
     * Returns the fencing token. Present it to the protected store before you read, as {@link Fence} does.
     *
     * <p>Without explicit caching, no two exclusive acquisitions return the same token. If you first call this method
     * after the release, and a later acquisition has reused the grant, it logs a warning and returns 0, which every
     * fence rejects.
     *
     * @return a number that increases with each grant, or 0
     */
    public long token() {
        return state.token;
    }

    /**
     * {@return whether the hold is currently valid} This reads the clock, and does not guarantee that it stays valid.
     */
    public boolean isValid() {
        return state.isValidForApplication();
    }

    /**
     * Checks that the hold is valid.
     *
     * @throws LockLostException if it is lost or suspended
     */
    public void check() {
        if (!state.isValidForApplication()) {
            state.checkNotLost("");
            throw LockLostException.suspended(name());
        }
    }

    /**
     * Returns immediately if the hold is valid, and waits if it is suspended. It does not send a request. Without a
     * grace period, it is equivalent to {@link #check}.
     *
     * @throws LockLostException if the hold is lost
     * @throws UnavailableException if the hold is suspended and this thread is inside a fenced transaction
     * @throws InterruptedException if the thread is interrupted while waiting
     */
    public void confirm() throws InterruptedException {
        confirm(Builder.DURATION_MAX);
    }

    /**
     * Like {@link #confirm()}, but with a timeout.
     *
     * @param timeout the maximum time to wait
     * @throws UnavailableException if the hold is still suspended after the timeout
     * @throws InterruptedException if the thread is interrupted while waiting
     */
    public void confirm(Duration timeout) throws InterruptedException {
        long limit = Builder.boundedDuration("the timeout", timeout).toNanos();
        if (state.outage != null) {
            state.outage.confirm(true, limit);
        } else {
            check();
        }
    }

    /** {@return how long nobody else can acquire the lock, unless you release it; zero if the hold is invalid} */
    public Duration validFor() {
        return Duration.ofNanos(state.clerk.get(state::guaranteeRemaining));
    }

    /**
     * Returns a stage that completes when the hold is lost or released, but not when it is suspended. If the hold is
     * lost, the stage completes before another client can acquire the lock, unless the JVM is paused or the hold has a
     * grace period.
     *
     * @return a stage whose actions run on one of the client's threads
     */
    public CompletionStage<Loss> lost() {
        CompletableFuture<Loss> lost = new CompletableFuture<>();
        state.clerk.step(() -> {
            Promise<Loss> ended = state.ended();
            ended.onDone(() -> state.clerk.callbacks.execute(() -> lost.complete(ended.get())));
        });
        return lost;
    }

    /**
     * Like {@link LockRequest#allow}, for the rest of this acquisition. Use it in code that has no access to the
     * request, such as a ShedLock task. In a {@code @Transactional} method, {@link Request#use},
     * {@link Request#call} and jobs fail before there is a hold, so allow {@link Warning#RELEASE_BEFORE_COMMIT} on
     * their request or job.
     *
     * @param warnings the warnings to disable
     */
    public void allow(Warning... warnings) {
        state.allowedWarnings |= Warning.bits(warnings);
    }

    @Override
    public String toString() {
        return "'" + name() + "' (" + (state.isValid() ? "valid" : state.isSuspended() ? "suspended" : "invalid") + ")";
    }

    void releaseOrThrow() {
        try {
            boolean wasInUse = state.loss == null;
            Loss before = state.release(true);
            if (before != null) {
                throw state.error(before, "");
            } else if (wasInUse) {
                state.clerk.mistakes.onReleased(state);
            }
        } finally {
            // Otherwise, a guard in a try statement could be mistaken for a dropped one.
            Reference.reachabilityFence(this);
        }
    }
}
