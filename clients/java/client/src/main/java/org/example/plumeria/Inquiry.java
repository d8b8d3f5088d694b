package org.example.plumeria;

import org.example.plumeria.wire.Call;
import org.jspecify.annotations.Nullable;

/**
 * The questions that a try-acquire asks to find out whether another client is using its locks (L45).
 *
 * <p>The first question is sent before the acquire, so that a failed try-acquire costs no op and revokes nothing. More
 * questions follow while the acquire is queued. Any of them can safely be skipped or lost, because the try-acquire also
 * has a timer.
 */
final class Inquiry {
    /** Maximum time that the first question may delay the acquire, since only the acquire can reveal a hung primary. */
    static final long FIRST_ANSWER_WAIT = 10 * Clerk.MS;
    /**
     * For a successful try-acquire, the first question only adds delay, so it is skipped after this many successes in a
     * row.
     */
    private static final int SUCCESSES_TO_SKIP = 8;
    /** While a try-acquire is queued, the pause between its questions doubles after each "no". */
    private static final long PAUSE_MIN = Clerk.MS;

    private static final long PAUSE_MAX = 100 * Clerk.MS;

    private final Clerk clerk;
    private final LockWaiter waiter;

    /** Whether the acquire is waiting for the answer to the first question. */
    boolean delaysAcquire;

    private boolean isQueued;
    private boolean isAcquired;
    private boolean isOver;
    private int pauses;
    private @Nullable Timer timer;
    /** The link that carries the unanswered question, or null if there is none. */
    private @Nullable Link link;

    private long callId;

    Inquiry(LockWaiter waiter) {
        this.waiter = waiter;
        clerk = waiter.clerk;
    }

    void askBeforeAcquire() {
        delaysAcquire = clerk.successfulTries < SUCCESSES_TO_SKIP && send();
        if (delaysAcquire) {
            timer = clerk.after(FIRST_ANSWER_WAIT, this::allowAcquire);
        }
    }

    /** Call it once, when the try-acquire starts waiting for a holder or an earlier waiter. */
    void onQueued() {
        isQueued = true;
        if (!delaysAcquire) {
            askAgain();
        }
    }

    /** Call it before {@link #end} if the try-acquire succeeded. */
    void onAcquired() {
        isAcquired = true;
    }

    void end() {
        if (!isOver) {
            clerk.successfulTries = isAcquired ? clerk.successfulTries + 1 : 0;
        }
        isOver = true;
        delaysAcquire = false;
        cancel();
    }

    private void allowAcquire() {
        // A timer that is already due can still fire after being cancelled.
        if (!delaysAcquire) {
            return;
        }
        delaysAcquire = false;
        cancel();
        waiter.locks.forEach(clerk::markDirty);
        if (isQueued) {
            askAgain();
        }
    }

    private void askAgain() {
        if (!isOver && !send()) {
            pause();
        }
    }

    private void pause() {
        timer = clerk.after(Pace.exponentialBackoff(PAUSE_MIN, pauses++, PAUSE_MAX), this::askAgain);
    }

    /** Returns false if the client cannot ask at the moment. */
    private boolean send() {
        Link current = clerk.link;
        if (current == null || !clerk.isServed() || !current.acceptsQuestion()) {
            return false;
        }
        link = current;
        callId = current.sendQuestion(Call.isInUse(clerk.openSession().id, waiter.wanted()), this::onAnswer);
        return true;
    }

    private void onAnswer(boolean isInUse) {
        link = null;
        if (isInUse) {
            failAsInUse();
        } else if (delaysAcquire) {
            allowAcquire();
        } else {
            pause();
        }
    }

    private void failAsInUse() {
        if (clerk.refusals.mustPause(waiter.name, clerk.now)) {
            // This replaces the timer that would let the acquire begin.
            cancel();
            timer = clerk.after(Refusals.PAUSE, () -> waiter.fail(waiter.inUse()));
        } else {
            waiter.fail(waiter.inUse());
        }
    }

    /** Also frees the call's slot on the member (C7). */
    private void cancel() {
        if (timer != null) {
            timer.cancel();
        }
        if (link != null) {
            link.cancelIfCurrent(callId);
        }
        link = null;
    }
}
