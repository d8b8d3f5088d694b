package org.example.plumeria;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import org.jspecify.annotations.Nullable;

/** One use of a lock, a set of locks or a permit. Once it is invalid, it stays invalid. */
public sealed class Hold permits Guard, Permit {
    final Clerk clerk;
    final List<LocalLock> locks;
    private final String name;
    private final long token;

    /** Why the hold is invalid, or null. */
    @Nullable
    Loss loss;
    /** Monotonic time until which the user may rely on the grant, even if the hold is invalid (L28). */
    long promised;
    /** Whether the hold counts as a user. Then it is in the clerk's list. */
    boolean counts;

    @Nullable
    Hold previous;

    @Nullable
    Hold next;
    /** Monotonic time at which the maximum hold ends. */
    private long deadline = Long.MAX_VALUE;

    private boolean isReleased;
    private @Nullable Future<?> timer;
    private @Nullable CompletableFuture<Loss> end;

    Hold(Clerk clerk, String name, long token, List<LocalLock> locks) {
        this.clerk = clerk;
        this.name = name;
        this.token = token;
        this.locks = locks;
    }

    /** {@return the name of the lock or semaphore; for a set, the first one in the order of bytes} */
    public String name() {
        return name;
    }

    /**
     * Returns the fencing token. Present it to the protected store before you read, as {@link Fence} does.
     *
     * <p>Unless caching is explicit, no later exclusive use has a token that was read before the release (C3).
     *
     * @return a number that is greater for each later grant
     */
    public long token() {
        clerk.step(() -> {
            if (counts) {
                locks.forEach(LocalLock::onTokenRead);
            }
        });
        return token;
    }

    /** {@return whether the hold is valid at this moment} It reads the clock, and promises nothing about the future. */
    public boolean isValid() {
        return currentLoss() == null;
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
        Loss lost = currentLoss();
        if (lost != null) {
            throw new LockLostException(name, lost, detail);
        }
    }

    /** {@return the time for which no other user gets the lock, unless you release it; zero if the hold is invalid} */
    public Duration validFor() {
        return clerk.get(() -> {
            long left = updatedLoss() == null ? Math.min(clerk.leaseLeft(), deadline - clerk.now) : 0;
            promised = Math.max(promised, clerk.now + left);
            return Duration.ofNanos(left);
        });
    }

    /**
     * Returns a stage that completes when the hold becomes invalid, also by its release. A loss completes it before
     * another client can get the lock, unless the JVM is paused.
     *
     * @return a stage whose actions run on a thread of the client
     */
    public CompletionStage<Loss> lost() {
        return ended().thenApplyAsync(lost -> lost, clerk.callbacks);
    }

    /** It completes under the clerk's mutex, so no code of the program may depend on it directly. */
    CompletableFuture<Loss> ended() {
        return clerk.get(() -> {
            if (end == null) {
                end = updatedLoss() == null ? new CompletableFuture<>() : CompletableFuture.completedFuture(loss);
            }
            return end;
        });
    }

    @Override
    public String toString() {
        return "'" + name + "' (" + (isValid() ? "valid" : "invalid") + ")";
    }

    long unreadToken() {
        return token;
    }

    private @Nullable Loss currentLoss() {
        clerk.enter();
        try {
            return updatedLoss();
        } finally {
            clerk.leave();
        }
    }

    @Nullable
    Loss updatedLoss() {
        if (loss == null && clerk.now >= deadline) {
            // The user gets one margin to stop.
            promised = Math.max(promised, clerk.now + clerk.margin());
            lose(Loss.MAX_HOLD);
        }
        return loss;
    }

    void limit(Duration maxHold) {
        deadline = clerk.now + maxHold.toNanos();
        timer = clerk.after(maxHold.toNanos(), this::updatedLoss);
    }

    void invalidate(Loss because) {
        if (loss == null) {
            loss = because;
            if (end != null) {
                end.complete(because);
            }
        }
    }

    /** Its grants serve no further user, and go back after the release or at the end of the promise (L10, L28). */
    void lose(Loss because) {
        if (loss != null) {
            return;
        }
        invalidate(because);
        locks.forEach(LocalLock::giveUp);
        if (this instanceof Permit && because == Loss.LEASE_ENDED) {
            // It counts against the limit until the job has stopped (L34), or its maximum hold has passed.
            if (deadline == Long.MAX_VALUE) {
                return;
            }
            promised = Math.max(promised, deadline + clerk.margin());
        }
        if (promised <= clerk.now) {
            stopCounting();
        } else {
            cancelTimer();
            timer = clerk.after(promised - clerk.now, this::stopCounting);
        }
    }

    void stopCounting() {
        cancelTimer();
        if (counts) {
            clerk.remove(this);
            onStopped();
        }
    }

    void onStopped() {
        for (int i = 0; i < locks.size(); i++) {
            locks.get(i).onStopped();
        }
    }

    /** Whether the release of this hold waits for its place in a submission. */
    boolean isReleaseDue() {
        for (int i = 0; i < locks.size(); i++) {
            if (locks.get(i).isReleaseDue()) {
                return true;
            }
        }
        return false;
    }

    private void cancelTimer() {
        if (timer != null) {
            timer.cancel(false);
        }
    }

    /** Ends the use. The first call returns the loss that came before it, or null. */
    @Nullable
    Loss release(boolean waits) {
        clerk.enter();
        try {
            Loss before = isReleased ? null : updatedLoss();
            isReleased = true;
            invalidate(Loss.RELEASED);
            stopCounting();
            clerk.settle();
            if (waits && isReleaseDue() && clerk.link != null) {
                clerk.link.awaitWrite(this);
            }
            return before;
        } finally {
            clerk.leave();
        }
    }

    void releaseOrThrow() {
        Loss before = release(true);
        if (before != null) {
            throw new LockLostException(name, before, "");
        }
    }
}
