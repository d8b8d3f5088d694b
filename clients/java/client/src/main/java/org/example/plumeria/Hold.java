package org.example.plumeria;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import org.jspecify.annotations.Nullable;

/** One use of a lock, a set of locks or a permit. Once it is invalid, it stays invalid. */
public sealed class Hold permits Guard, Permit {
    final Clerk clerk;
    final List<LocalLock> locks;
    private final String name;
    private final long token;

    /** Why the hold is invalid, or null. */
    volatile @Nullable Loss loss;
    /** Monotonic time until which the user may rely on the grant, even if the hold is invalid (L28). */
    long promised;
    /** Whether the hold counts as a user. Then it is in the clerk's list. */
    boolean counts;

    Use use = Use.BARE;
    /** The thread that runs the block, if that is known. */
    @Nullable
    Thread runner;

    @Nullable
    Hold previous;

    @Nullable
    Hold next;
    /** Monotonic time at which the maximum hold ends. */
    private volatile long deadline = Long.MAX_VALUE;
    /** Time that the user gets to stop after its maximum hold. */
    private long grace;

    private boolean isReleased;
    private @Nullable Timer timer;
    private @Nullable Promise<Loss> end;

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
     * <p>Unless caching is explicit, no two exclusive uses return the same token. If the first call comes after the
     * release, and a later use has had the same grant, it logs a warning and returns 0. Each fence refuses 0.
     *
     * @return a number that is greater for each later grant, or 0
     */
    public long token() {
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
        CompletableFuture<Loss> lost = new CompletableFuture<>();
        clerk.step(() -> {
            Promise<Loss> ended = ended();
            ended.onDone(() -> clerk.callbacks.execute(() -> lost.complete(ended.get())));
        });
        return lost;
    }

    Promise<Loss> ended() {
        Loss lost = updatedLoss();
        end = end == null ? new Promise<>() : end;
        if (lost != null) {
            end.complete(lost);
        }
        return end;
    }

    @Override
    public String toString() {
        return "'" + name + "' (" + (isValid() ? "valid" : "invalid") + ")";
    }

    long unreadToken() {
        return token;
    }

    /**
     * A valid hold needs no mutex. A step makes the holds of an ended lease invalid before it renews the lease, so the
     * loss is read after the lease.
     */
    private @Nullable Loss currentLoss() {
        long now = Clerk.mono();
        if (loss == null && (now >= deadline || !clerk.isLeased(now))) {
            clerk.step(this::updatedLoss);
        }
        return loss;
    }

    @Nullable
    Loss updatedLoss() {
        if (clerk.failure != null) {
            invalidate(Loss.CLOSED);
        }
        if (loss == null && clerk.now >= deadline) {
            promised = Math.max(promised, clerk.now + grace);
            lose(Loss.MAX_HOLD);
        }
        return loss;
    }

    boolean isPastGrace() {
        return clerk.now - deadline >= grace;
    }

    /** Sets or replaces the maximum hold of a valid hold. */
    void limit(long maxHold, long timeToStop) {
        cancelTimer();
        deadline = clerk.now + maxHold;
        grace = timeToStop;
        timer = clerk.after(maxHold, this::updatedLoss);
    }

    void invalidate(Loss because) {
        if (loss == null) {
            loss = because;
            if (use != Use.BARE
                    && this instanceof Guard block
                    && (because == Loss.LEASE_ENDED || because == Loss.SESSION_LOST)) {
                clerk.blocks.onLost(block, Math.min(deadline - clerk.now, Builder.LONGEST.toNanos()) + grace);
            }
        }
        if (end != null) {
            end.complete(loss);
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
            promised = Math.max(promised, deadline + grace);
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
            timer.cancel();
        }
    }

    /** Ends the use. The first call returns the loss that came before it, or null. */
    @Nullable
    Loss release(boolean waits) {
        Released released;
        try {
            released = clerk.getOrClose(this::stop);
        } catch (Error e) {
            if (!isReleased) {
                clerk.failure = e; // Otherwise the client would keep the lock forever.
            }
            throw e;
        }
        Link link = released.unwrittenOn();
        if (waits && link != null) {
            link.awaitWrite(this);
        }
        return released.earlierLoss();
    }

    private record Released(
            @Nullable Loss earlierLoss, @Nullable Link unwrittenOn) {}

    private Released stop() {
        Loss before = isReleased ? null : updatedLoss();
        isReleased = true;
        invalidate(Loss.RELEASED);
        stopCounting();
        if (this instanceof Guard guard) {
            clerk.blocks.end(guard);
        }
        clerk.settle();
        return new Released(before, isReleaseDue() ? clerk.link : null);
    }

    void releaseOrThrow() {
        Loss before = release(true);
        if (before != null) {
            throw new LockLostException(name, before, "");
        }
    }
}
