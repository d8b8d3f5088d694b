package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicLong;
import org.jspecify.annotations.Nullable;

/**
 * The grace period of one hold (C14). Times are in ns.
 *
 * <p>Invariants:
 *
 * <ul>
 *   <li>A suspended hold is invalid but still counts as a user, so the client does not release its grant.
 *   <li>It only becomes valid again in the step that handles a renewal whose lease is still valid, after the notices in
 *       that answer have been applied. This proves that the session and the grant never ended.
 *   <li>A loss is final, and takes precedence over a suspension.
 *   <li>No thread waits out a suspension inside a fenced transaction.
 * </ul>
 */
final class OutageGrace {
    private static final Duration MAX = Duration.ofHours(24);

    private static final String EXPIRED_MESSAGE =
            "its lease could not be renewed within its outage grace period; stop the work and reacquire the lock";
    private static final String INCOMPLETE_MESSAGE =
            "the work may be incomplete, because the application saw the lock as invalid during an outage; next time, call confirm() before continuing";
    private static final String UNCONFIRMED_MESSAGE =
            "it was released while it was suspended by an outage, so the work may not have been protected; next time, call confirm() before releasing it";

    /** Whether the application has seen the hold suspended, and has not confirmed it since. */
    volatile boolean wasSeenInvalid;
    /** How many times the application has confirmed the hold after seeing it suspended. */
    final AtomicLong confirmations = new AtomicLong();
    /** The message for {@link Loss#LEASE_ENDED}. */
    volatile String cause = EXPIRED_MESSAGE;

    private final HoldState hold;
    private final Clerk clerk;
    private final long length;
    /** Completes when the hold is valid again or lost. Null unless it is suspended. */
    private volatile @Nullable Promise<Boolean> suspension;
    /** End of the grace period on the monotonic clock and on the wall clock. Whichever comes first applies. */
    private long endMono;

    private long endWall;
    private @Nullable Timer timer;

    OutageGrace(HoldState hold, long length) {
        this.hold = hold;
        this.length = length;
        clerk = hold.clerk;
    }

    static long validatedNanos(Duration grace) {
        Duration least = grace.isZero() ? Duration.ZERO : Duration.ofSeconds(1);
        return Durations.between("outageGrace", grace, least, MAX).toNanos();
    }

    boolean isSuspended() {
        return suspension != null;
    }

    /** The grace period starts when the lease ran out, which may be long ago if the JVM was paused. */
    void suspend(long sinceLeaseEnd) {
        suspension = new Promise<>();
        endWall = clerk.wall + length - sinceLeaseEnd;
        endAt(clerk.now + length - sinceLeaseEnd);
    }

    private void endAt(long mono) {
        cancelTimer();
        endMono = mono;
        timer = clerk.after(mono - clerk.now, hold::updatedLoss);
    }

    boolean isOver() {
        if (!isSuspended()) {
            return false;
        }
        long byWallClock = clerk.now + (endWall - clerk.wall);
        if (byWallClock < endMono - Lease.CLOCK_NOISE) {
            endAt(byWallClock);
        }
        return clerk.now >= endMono;
    }

    /** Makes the suspended holds valid again, unless their time has run out. */
    static void resumeAll(Clerk clerk) {
        // Apply losses first, because they mark grants as spent that other holds may share.
        clerk.holds().forEach(HoldState::updatedLoss);
        int count = 0;
        for (HoldState hold : clerk.holds()) {
            if (hold.outage != null && hold.outage.isSuspended()) {
                hold.grants.forEach(Grant::onResumed);
                hold.outage.endSuspension();
                count++;
            }
        }
        if (count > 0) {
            clerk.log(Level.INFO, "the lease is renewed, so suspended guards are valid again: " + count, null);
        }
    }

    void endSuspension() {
        Promise<Boolean> ended = suspension;
        if (ended != null) {
            cancelTimer();
            ended.complete(true);
            suspension = null;
        }
    }

    private void cancelTimer() {
        if (timer != null) {
            timer.cancel();
        }
    }

    /**
     * Waits outside a step until the hold is valid. Only a call by the application makes up for having seen it invalid.
     */
    void confirm(boolean isFromApplication, long timeout) throws InterruptedException {
        long began = Clerk.mono();
        while (!hold.isValid() || wasSeenInvalid) {
            Optional<Promise<Boolean>> wait = clerk.get(() -> {
                hold.checkNotLost("");
                if (wasSeenInvalid && !isFromApplication) {
                    throw incomplete();
                }
                if (wasSeenInvalid && !isSuspended()) {
                    wasSeenInvalid = false;
                    confirmations.incrementAndGet();
                }
                return Optional.ofNullable(suspension);
            });
            if (wait.isEmpty()) {
                return;
            } else if (FenceAttempts.isInTransaction()) {
                throw FenceAttempts.suspended(hold.name);
            } else if (!wait.get().await(timeout - (Clerk.mono() - began))) {
                throw clerk.unavailable(hold.name, true);
            }
        }
    }

    LockLostException incomplete() {
        return LockLostException.inOutage(hold.name, INCOMPLETE_MESSAGE);
    }

    /** Records that the work succeeded. If this returns a suspension, wait for it to end and call this again. */
    Optional<Promise<Boolean>> tryFinish() {
        return clerk.getOrClose(() -> {
            if (hold.updatedLoss() != null || wasSeenInvalid) {
                return Optional.empty();
            }
            hold.isFinished |= !isSuspended();
            return Optional.ofNullable(suspension);
        });
    }

    /** Waits until the release can report the work's result. An interrupt ends the wait, and the flag stays set. */
    void finish() {
        try {
            for (var wait = tryFinish(); wait.isPresent() && !FenceAttempts.isInTransaction(); wait = tryFinish()) {
                wait.get().await(Long.MAX_VALUE);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    /** Marks a hold as lost if it is released without being confirmed. Other shared users can still join its grants. */
    void onRelease() {
        if (isSuspended() || wasSeenInvalid) {
            cause = wasSeenInvalid ? INCOMPLETE_MESSAGE : UNCONFIRMED_MESSAGE;
            hold.loss = Loss.LEASE_ENDED;
            hold.grants.forEach(grant -> grant.isLastAcquisition = true);
        }
    }
}
