package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * The client's state of one acquisition. The program has the {@link Hold}. They are two objects, so that the garbage
 * collector can find a hold that the program has dropped.
 *
 * <p>Times are in ns. A step is code that runs under the clerk's mutex. A hold is in one of three states:
 *
 * <ul>
 *   <li>Valid: the program may rely on it.
 *   <li>Suspended: its lease has ended, but a renewal within its outage grace makes it valid again (C14).
 *   <li>Lost: it is invalid for good. It can still count as a user, which keeps its grants from going back.
 * </ul>
 */
final class HoldState {
    private static final String REMEDY = "; set outageGrace to wait out outages";

    final Clerk clerk;
    final String name;
    final long token;
    /** Empty for a permit. */
    final List<LocalLock> locks;
    /** The grant of each lock, in the same order. Empty for a permit or a revoke hook. */
    final List<Grant> grants;
    /** Null unless this is a permit. */
    final @Nullable PermitWaiter permit;

    /** Null without the option {@code outageGrace}. */
    @Nullable
    OutageGrace outage;
    /** Null unless a listener gets this acquisition. */
    @Nullable
    Usage usage;
    /** Whether the work has ended under a valid hold. The release then reports only a forced release. */
    volatile boolean isFinished;
    /** Whether only the library has the hold, because the application has not received it yet or is done with it. */
    volatile boolean isUnused;
    /** Whether the application may never get the hold, because its job or task is not yet known to be due. */
    boolean isTentative;
    /** Whether the cluster has confirmed this as a run of a job or task. */
    boolean isRun;

    /** Why the hold is lost, or null. */
    volatile @Nullable Loss loss;
    /** Monotonic time until which the user may rely on the grant, even if the hold is invalid (L28). */
    long guaranteed;
    /** Whether the hold counts as a user. Then it is in the clerk's list. */
    boolean counts;

    /** The warnings that the program has turned off for this acquisition, as {@link Warning#bits}. */
    int allowed;

    Purpose purpose = Purpose.MANUAL;
    /** The thread that runs the critical section, if that is known. */
    @Nullable
    Thread runner;

    /** With {@link #next}, the neighbours in the clerk's list of holds. */
    @Nullable
    HoldState previous;

    @Nullable
    HoldState next;
    /** Monotonic time at which the maximum hold ends. */
    private volatile long deadline = Long.MAX_VALUE;
    /** The maximum hold that the application has asked for, for error messages. */
    private volatile Duration maxHold = Duration.ZERO;
    /** Time that the user gets to stop after its maximum hold. */
    private long timeToStop;

    private boolean isReleased;
    /** Fires at the end of the maximum hold, or after a loss at the end of the guaranteed time. */
    private @Nullable Timer timer;
    /** The result of {@link #ended}. Null until its first call. */
    private @Nullable Promise<Loss> end;

    /**
     * A manual hold until its first check. A weak reference from the start would slow down each acquisition of a cached
     * lock.
     */
    private @Nullable Hold unwatched;

    private @Nullable WeakReference<Hold> watched;

    HoldState(
            Clerk clerk,
            String name,
            long token,
            List<LocalLock> locks,
            List<Grant> grants,
            @Nullable PermitWaiter permit) {
        this.clerk = clerk;
        this.name = name;
        this.token = token;
        this.locks = locks;
        this.grants = grants;
        this.permit = permit;
    }

    /** Begins the acquisition by the program. */
    void begin(Hold hold, Purpose kind, @Nullable Thread sectionRunner) {
        purpose = kind;
        runner = sectionRunner;
        unwatched = kind == Purpose.MANUAL ? hold : null;
        clerk.add(this);
    }

    /**
     * Warns once if the garbage collector has freed a manual hold that no timer will end. The client checks this
     * periodically. It releases nothing, because the program may still rely on the lock.
     */
    void warnIfDropped() {
        if (unwatched != null) {
            watched = new WeakReference<>(unwatched);
            unwatched = null;
        } else if (watched != null && watched.refersTo(null) && timer == null) {
            watched = null;
            clerk.log(
                    Level.WARNING,
                    "the lock '" + name
                            + "' was garbage-collected without being released, so it stays held until the client "
                            + "is closed; close every guard, for example with try-with-resources",
                    null);
        }
    }

    /** Gives the hold of a job or task to the application. */
    void onRunConfirmed() {
        clerk.step(() -> {
            isUnused = false;
            clerk.tries.onGivenOut(this);
            // The waiters that have a timeout learn only now that the lock is in use.
            locks.forEach(clerk::touch);
        });
    }

    boolean isOfHook() {
        return grants.isEmpty() && permit == null;
    }

    boolean allows(Warning warning) {
        return warning.isIn(allowed);
    }

    Mode mode(LocalLock lock) {
        return grants.get(locks.indexOf(lock)).mode;
    }

    /** Returns the time for which the user may rely on the grant, and keeps the grant that long (L28). */
    long promise() {
        long left = updatedLoss() == null && !isSuspended() ? Math.min(clerk.leaseLeft(), deadline - clerk.now) : 0;
        if (left == 0 && outage != null) {
            outage.wasSeenInvalid = true;
        }
        guaranteed = Math.max(guaranteed, clerk.now + left);
        return left;
    }

    /** Returns a future that completes when the hold is lost or released. */
    Promise<Loss> ended() {
        Loss lost = updatedLoss();
        end = end == null ? new Promise<>() : end;
        if (lost != null) {
            end.complete(lost);
        }
        return end;
    }

    /**
     * A valid hold needs no mutex. A step makes the holds of an ended lease invalid before it renews the lease, and
     * sets a loss before it ends a suspension. So the order of the reads is: lease, suspension, loss.
     */
    boolean isValid() {
        long now = Clerk.mono();
        if (loss == null && (now >= deadline || !clerk.isLeased(now) || isSuspended())) {
            return clerk.get(() -> updatedLoss() == null && !isSuspended());
        }
        return loss == null;
    }

    /** A program that sees a suspension may cut its work short, so this read is recorded. */
    boolean isValidForProgram() {
        boolean isValid = isValid();
        if (!isValid && outage != null) {
            outage.wasSeenInvalid = true;
        }
        return isValid;
    }

    /** Whether a try of another client may fail at once because of this hold (L45). Call it in a step. */
    boolean isInUse() {
        return !isUnused && loss == null && !isSuspended() && clerk.now < deadline;
    }

    boolean isSuspended() {
        return outage != null && outage.isSuspended();
    }

    /** Throws if the hold is lost, with {@code detail} at the end of the message. A suspended hold passes. */
    void checkNotLost(String detail) {
        Loss lost = isValid() ? null : loss;
        if (lost != null) {
            throw error(lost, detail);
        }
    }

    LockLostException error(Loss lost, String detail) {
        return LockLostException.withCause(name, lost, describe(lost) + detail);
    }

    String describe(Loss lost) {
        if (lost == Loss.MAX_HOLD && !maxHold.isZero()) {
            return "its maximum hold time of " + Durations.readable(maxHold)
                    + " has expired; increase maxHold if the work needs longer";
        } else if (lost != Loss.LEASE_ENDED || isOfHook()) {
            return lost.text;
        }
        String reason = outage != null ? outage.cause : lost.text + REMEDY;
        return reason + clerk.keeper.route.lastRefusal().orElse("");
    }

    /** The library's own confirmation. It throws unless the hold is valid, and first waits while it is suspended. */
    void confirm() throws InterruptedException {
        if (outage != null) {
            outage.confirm(false, Long.MAX_VALUE);
        }
        checkNotLost("");
    }

    /** Like {@link #confirm}, for a call that declares no {@link InterruptedException}. The interrupt stays set. */
    void confirmUnlessInterrupted() {
        try {
            confirm();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new UnavailableException(name, "the thread was interrupted while the lock was suspended");
        }
    }

    /**
     * Records that the work of a critical section has succeeded. See {@link OutageGrace#finish} for the wait in an
     * outage.
     */
    void finish() {
        if (outage != null) {
            outage.finish();
        }
    }

    /** Suspends a hold with an outage grace, and loses any other. {@code since} is the time since the lease ended. */
    void onLeaseEnded(long since) {
        if (outage != null && loss == null) {
            outage.suspend(since);
        } else {
            lose(Loss.LEASE_ENDED);
        }
    }

    /** Applies a failure of the client, and the end of the maximum hold or grace. Returns the loss, or null. */
    @Nullable
    Loss updatedLoss() {
        if (clerk.failure != null) {
            invalidate(Loss.CLOSED);
        }
        if (loss == null && clerk.now >= deadline) {
            guaranteed = Math.max(guaranteed, clerk.now + timeToStop);
            lose(Loss.MAX_HOLD);
        }
        if (outage != null && outage.isOver()) {
            lose(Loss.LEASE_ENDED);
        }
        return loss;
    }

    boolean isPastTimeToStop() {
        return clerk.now - deadline >= timeToStop;
    }

    /** Sets or replaces the maximum hold of a hold that is not lost. The hold stays valid for {@code validFor} ns. */
    void limit(Duration maxHold, long validFor, long toStop) {
        cancelTimer();
        this.maxHold = maxHold;
        deadline = clerk.now + validFor;
        timeToStop = toStop;
        timer = clerk.after(validFor, this::updatedLoss);
    }

    /** Records the first loss, and wakes the calls that wait on this hold. The hold still counts as a user. */
    void invalidate(Loss because) {
        if (permit != null) {
            permit.setHeld(false);
        }
        if (loss == null) {
            loss = because;
            // The program need not release a hold that ends by itself, so the listener gets the outcome here.
            if (usage != null
                    && because != Loss.RELEASED
                    && !isFinished
                    && (because == Loss.CLOSED || deadline != Long.MAX_VALUE)) {
                usage.end(Listener.Outcome.LOST);
            }
            // The critical section still runs, so the client's other sections must wait for it (C11).
            if (purpose != Purpose.MANUAL
                    && permit == null
                    && (because == Loss.LEASE_ENDED || because == Loss.SESSION_LOST)) {
                clerk.sections.onLost(this, Math.min(deadline - clerk.now, Builder.LONGEST.toNanos()) + timeToStop);
            }
        }
        if (end != null) {
            end.complete(loss);
        }
        if (outage != null) {
            outage.endSuspension();
        }
    }

    /**
     * Makes the hold invalid. Its grants serve no further user, and go back after the release or at the end of the
     * guarantee (L10, L28).
     */
    void lose(Loss because) {
        if (loss != null) {
            return;
        }
        invalidate(because);
        locks.forEach(LocalLock::giveUp);
        if (permit != null && because == Loss.LEASE_ENDED) {
            // It counts against the limit until the job has stopped (L34), or its maximum hold has passed.
            if (deadline == Long.MAX_VALUE) {
                return;
            }
            guaranteed = Math.max(guaranteed, deadline + timeToStop);
        }
        if (guaranteed <= clerk.now) {
            stopCounting();
        } else {
            cancelTimer();
            timer = clerk.after(guaranteed - clerk.now, this::stopCounting);
        }
    }

    /** Stops counting the hold as a user, so that its locks or its permit can pass on. */
    void stopCounting() {
        cancelTimer();
        if (counts) {
            clerk.remove(this);
            onStopped();
        }
    }

    private void onStopped() {
        if (permit != null) {
            permit.leave();
        }
        for (int i = 0; i < locks.size(); i++) {
            locks.get(i).onStopped();
        }
    }

    /** Whether the release of this hold is still to be put into a batch of requests. */
    boolean isReleaseDue() {
        for (int i = 0; i < locks.size(); i++) {
            if (locks.get(i).isReleaseDue()) {
                return true;
            }
        }
        return permit != null && permit.due == Outbox.Due.FREEING;
    }

    private void cancelTimer() {
        if (timer != null) {
            timer.cancel();
        }
    }

    /**
     * Ends the acquisition. The first call returns the loss that came before it, or null. With {@code waits}, it waits
     * for a limited time until the release has left the process (C2).
     */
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

    /** Gives the listener the outcome of this acquisition, unless it has one. */
    void report(Listener.Outcome outcome) {
        if (usage != null) {
            usage.end(outcome);
        }
    }

    /** A run has its lock, but does not begin. The failure is null if the run is skipped. */
    void reportNoRun(@Nullable Throwable failure) {
        if (usage != null) {
            clerk.step(() ->
                    report(failure == null ? Listener.Outcome.SKIPPED : Usage.outcomeOf(failure, Listener.Kind.RUN)));
        }
    }

    /** {@code unwrittenOn} is the connection that must still send the release, or null. */
    private record Released(
            @Nullable Loss earlierLoss, @Nullable Link unwrittenOn) {}

    /** Returns the loss that the release reports, or null. An unconfirmed suspension becomes a loss here (C14). */
    private @Nullable Loss lossAtRelease() {
        if (updatedLoss() == null && outage != null && !isFinished) {
            outage.onRelease();
        }
        return isFinished && loss != Loss.FORCED ? null : loss;
    }

    /** The part of {@link #release} that runs under the mutex. */
    private Released stop() {
        Loss before = isReleased ? null : lossAtRelease();
        isReleased = true;
        report(before == null ? Listener.Outcome.RELEASED : Listener.Outcome.LOST);
        invalidate(Loss.RELEASED);
        stopCounting();
        clerk.sections.end(this);
        clerk.settle();
        return new Released(before, isReleaseDue() ? clerk.link : null);
    }
}
