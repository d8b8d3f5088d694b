package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * The client's internal state for one acquisition. It is separate from the {@link Hold} that the application gets, so
 * that the garbage collector can detect a hold that the application has dropped.
 *
 * <p>Times are in ns. A step is code that runs under the clerk's mutex. A hold is in one of three states:
 *
 * <ul>
 *   <li>Valid: the application may rely on it.
 *   <li>Suspended: its lease has run out, but a renewal within its grace period makes it valid again (C14).
 *   <li>Lost: it is permanently invalid. It may still count as a user, which keeps its grants from being given back.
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

    /** Null unless the {@code outageGrace} option is set. */
    @Nullable
    OutageGrace outage;
    /** Null unless this acquisition is reported to a listener. */
    @Nullable
    Usage usage;
    /**
     * Whether the work finished while the hold was valid. If so, the only loss that the release reports is a forced
     * release.
     */
    volatile boolean isFinished;
    /**
     * Whether only the library is using the hold, because the application has not received it yet or is done with it.
     */
    volatile boolean isUnused;
    /** Whether the application might never receive the hold, because its job or task is not yet known to be due. */
    boolean isTentative;
    /** Whether the cluster has confirmed this as a run of a job or task. */
    boolean isRun;

    /** Why the hold is lost, or null. */
    volatile @Nullable Loss loss;
    /** Monotonic time until which the user may rely on the grant, even if the hold becomes invalid (L28). */
    long guaranteedUntil;
    /** Whether the hold counts as a user, in which case it is in the clerk's list. */
    boolean countsAsUser;

    /** The warnings that the application has disabled for this acquisition, as {@link Warning#bits}. */
    int allowedWarnings;

    Purpose purpose = Purpose.MANUAL;
    /** The thread running the critical section, if known. */
    @Nullable
    Thread runner;

    /** This and {@link #next} link the hold into the clerk's list of holds. */
    @Nullable
    HoldState previous;

    @Nullable
    HoldState next;
    /** Monotonic time at which the maximum hold time expires. */
    private volatile long deadline = Long.MAX_VALUE;
    /** The maximum hold time that the application requested, for use in error messages. */
    private volatile Duration maxHold = Duration.ZERO;
    /** How long the user has to stop once the maximum hold time has expired. */
    private long timeToStop;

    private boolean isReleased;
    /** Fires when the maximum hold time expires or, after a loss, when the guaranteed time is up. */
    private @Nullable Timer timer;
    /** The result of {@link #ended}, created on the first call. */
    private @Nullable Promise<Loss> end;

    /**
     * A strong reference to a manual hold, kept until its first check. Using a weak reference from the start would slow
     * down every acquisition of a cached lock.
     */
    private @Nullable Hold strongHold;

    private @Nullable WeakReference<Hold> weakHold;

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

    /** Starts the application's acquisition. */
    void begin(Hold hold, Purpose kind, @Nullable Thread sectionRunner) {
        purpose = kind;
        runner = sectionRunner;
        strongHold = kind == Purpose.MANUAL ? hold : null;
        clerk.add(this);
    }

    /**
     * Warns once if a manual hold was garbage-collected and no timer will end it. The client checks this periodically,
     * but releases nothing, because the application may still be relying on the lock.
     */
    void warnIfDropped() {
        if (strongHold != null) {
            weakHold = new WeakReference<>(strongHold);
            strongHold = null;
        } else if (weakHold != null && weakHold.refersTo(null) && timer == null) {
            weakHold = null;
            clerk.log(
                    Level.WARNING,
                    "the lock '" + name
                            + "' was garbage-collected without being released, so it stays held until the client "
                            + "is closed; close every guard, for example with try-with-resources",
                    null);
        }
    }

    /** Hands the hold for a job or task over to the application. */
    void onRunConfirmed() {
        clerk.step(() -> {
            isUnused = false;
            clerk.tries.onHandedOut(this);
            // Only now do waiters with a timeout learn that the lock is in use.
            locks.forEach(clerk::markDirty);
        });
    }

    boolean belongsToHook() {
        return grants.isEmpty() && permit == null;
    }

    boolean allows(Warning warning) {
        return warning.isIn(allowedWarnings);
    }

    Mode mode(LocalLock lock) {
        return grants.get(locks.indexOf(lock)).mode;
    }

    /** Returns how long the user may rely on the grant, and keeps the grant for that long (L28). */
    long guaranteeRemaining() {
        long left = updatedLoss() == null && !isSuspended() ? Math.min(clerk.leaseLeft(), deadline - clerk.now) : 0;
        if (left == 0 && outage != null) {
            outage.wasSeenInvalid = true;
        }
        guaranteedUntil = Math.max(guaranteedUntil, clerk.now + left);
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
     * Checking a valid hold does not need the mutex. A step invalidates the holds of an expired lease before renewing
     * it, and records a loss before ending a suspension, so the reads must be in this order: lease, suspension, loss.
     */
    boolean isValid() {
        long now = Clerk.mono();
        if (loss == null && (now >= deadline || !clerk.isLeaseValid(now) || isSuspended())) {
            return clerk.get(() -> updatedLoss() == null && !isSuspended());
        }
        return loss == null;
    }

    /** An application that sees a suspension may cut its work short, so this read is recorded. */
    boolean isValidForApplication() {
        boolean isValid = isValid();
        if (!isValid && outage != null) {
            outage.wasSeenInvalid = true;
        }
        return isValid;
    }

    /** Whether another client's try-acquire may fail immediately because of this hold (L45). Call it in a step. */
    boolean isInUse() {
        return !isUnused && loss == null && !isSuspended() && clerk.now < deadline;
    }

    boolean isSuspended() {
        return outage != null && outage.isSuspended();
    }

    /** Throws if the hold is lost, appending {@code detail} to the message. A suspended hold passes the check. */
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
        } else if (lost != Loss.LEASE_ENDED || belongsToHook()) {
            return lost.text;
        }
        String reason = outage != null ? outage.cause : lost.text + REMEDY;
        return reason + clerk.keeper.route.lastRefusal().orElse("");
    }

    /** Confirms the hold on the library's behalf: waits while it is suspended, then throws unless it is valid. */
    void confirm() throws InterruptedException {
        if (outage != null) {
            outage.confirm(false, Long.MAX_VALUE);
        }
        checkNotLost("");
    }

    /**
     * Like {@link #confirm}, for calls that do not declare {@link InterruptedException}. The interrupt flag stays set.
     */
    void confirmUnlessInterrupted() {
        try {
            confirm();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new UnavailableException(name, "the thread was interrupted while the lock was suspended");
        }
    }

    /**
     * Records that a critical section succeeded. See {@link OutageGrace#finish} for how it waits during an outage.
     */
    void finish() {
        if (outage != null) {
            outage.finish();
        }
    }

    /**
     * Suspends the hold if it has a grace period, and otherwise marks it as lost. {@code since} is the time since the
     * lease ran out.
     */
    void onLeaseExpired(long since) {
        if (outage != null && loss == null) {
            outage.suspend(since);
        } else {
            lose(Loss.LEASE_ENDED);
        }
    }

    /** Checks for a client failure or an expired maximum hold time or grace period. Returns the loss, or null. */
    @Nullable
    Loss updatedLoss() {
        if (clerk.failure != null) {
            invalidate(Loss.CLOSED);
        }
        if (loss == null && clerk.now >= deadline) {
            guaranteedUntil = Math.max(guaranteedUntil, clerk.now + timeToStop);
            lose(Loss.MAX_HOLD);
        }
        if (outage != null && outage.isOver()) {
            lose(Loss.LEASE_ENDED);
        }
        return loss;
    }

    boolean isPastStopDeadline() {
        return clerk.now - deadline >= timeToStop;
    }

    /** Sets or replaces the maximum hold time of a hold that is not lost. It stays valid for {@code validFor} ns. */
    void setMaxHold(Duration maxHold, long validFor, long toStop) {
        cancelTimer();
        this.maxHold = maxHold;
        deadline = clerk.now + validFor;
        timeToStop = toStop;
        timer = clerk.after(validFor, this::updatedLoss);
    }

    /** Records the first loss, and wakes any calls waiting on this hold. The hold still counts as a user. */
    void invalidate(Loss because) {
        if (permit != null) {
            permit.setHeld(false);
        }
        if (loss == null) {
            loss = because;
            // The application need not release a hold that ends by itself, so notify the listener here.
            if (usage != null
                    && because != Loss.RELEASED
                    && !isFinished
                    && (because == Loss.CLOSED || deadline != Long.MAX_VALUE)) {
                usage.end(Listener.Outcome.LOST);
            }
            // The critical section is still running, so the client's other critical sections must wait for it (C11).
            if (purpose != Purpose.MANUAL
                    && permit == null
                    && (because == Loss.LEASE_ENDED || because == Loss.SESSION_LOST)) {
                clerk.sections.onLost(
                        this, Math.min(deadline - clerk.now, Builder.DURATION_MAX.toNanos()) + timeToStop);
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
     * Invalidates the hold. Its grants accept no new users, and are given back after the release or when the guaranteed
     * time is up (L10, L28).
     */
    void lose(Loss because) {
        if (loss != null) {
            return;
        }
        invalidate(because);
        locks.forEach(LocalLock::giveUp);
        if (permit != null && because == Loss.LEASE_ENDED) {
            // The permit counts against the limit until the job has stopped (L34) or its maximum hold time has expired.
            if (deadline == Long.MAX_VALUE) {
                return;
            }
            guaranteedUntil = Math.max(guaranteedUntil, deadline + timeToStop);
        }
        if (guaranteedUntil <= clerk.now) {
            stopCounting();
        } else {
            cancelTimer();
            timer = clerk.after(guaranteedUntil - clerk.now, this::stopCounting);
        }
    }

    /** Stops counting the hold as a user, so that its locks or permit can pass to someone else. */
    void stopCounting() {
        cancelTimer();
        if (countsAsUser) {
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

    /** Whether this hold's release has yet to be added to a batch of requests. */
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
     * Ends the acquisition. The first call returns any earlier loss, or null. If {@code waits} is set, it waits a
     * limited time for the release to leave the process (C2).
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

    /** Reports this acquisition's outcome to the listener, unless one was already reported. */
    void report(Listener.Outcome outcome) {
        if (usage != null) {
            usage.end(outcome);
        }
    }

    /** Reports a run that got its lock but did not start. The failure is null if the run was skipped. */
    void reportUnstartedRun(@Nullable Throwable failure) {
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
