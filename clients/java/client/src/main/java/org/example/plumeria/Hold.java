package org.example.plumeria;

import java.lang.ref.Reference;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;

/** One use of a lock, a set of locks or a permit. Once it is invalid, it stays invalid. */
public sealed class Hold permits Guard, Permit {
    final HoldState state;

    Hold(HoldState state) {
        this.state = state;
    }

    /** {@return the name of the lock or semaphore; for a set, the first one in the order of bytes} */
    public String name() {
        return state.name;
    }

    /**
     * Returns the fencing token. Present it to the protected store before you read, as {@link Fence} does.
     *
     * <p>Unless caching is explicit, no two exclusive uses return the same token. If the first call comes after the
     * release, and a later use has had the same grant, it logs a warning and returns 0. Each fence refuses 0.
     *
     * @return a number that is greater for each later grant, or 0
     */
    public long token() {
        return state.token;
    }

    /** {@return whether the hold is valid at this moment} It reads the clock, and promises nothing about the future. */
    public boolean isValid() {
        return state.currentLoss() == null;
    }

    /**
     * Checks that the hold is valid.
     *
     * @throws LockLostException if it is not
     */
    public void check() {
        check("");
    }

    void check(String detail) {
        Loss lost = state.currentLoss();
        if (lost != null) {
            throw new LockLostException(name(), lost, detail);
        }
    }

    /** {@return the time for which no other user gets the lock, unless you release it; zero if the hold is invalid} */
    public Duration validFor() {
        return Duration.ofNanos(state.clerk.get(state::promise));
    }

    /**
     * Returns a stage that completes when the hold becomes invalid, also by its release. A loss completes it before
     * another client can get the lock, unless the JVM is paused.
     *
     * @return a stage whose actions run on a thread of the client
     */
    public CompletionStage<Loss> lost() {
        CompletableFuture<Loss> lost = new CompletableFuture<>();
        state.clerk.step(() -> {
            Promise<Loss> ended = state.ended();
            ended.onDone(() -> state.clerk.callbacks.execute(() -> lost.complete(ended.get())));
        });
        return lost;
    }

    @Override
    public String toString() {
        return "'" + name() + "' (" + (isValid() ? "valid" : "invalid") + ")";
    }

    void releaseOrThrow() {
        try {
            Loss before = state.release(true);
            if (before != null) {
                throw new LockLostException(name(), before, "");
            }
        } finally {
            // Otherwise a guard in a try statement could count as dropped.
            Reference.reachabilityFence(this);
        }
    }
}
