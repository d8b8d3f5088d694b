package org.example.plumeria;

import org.example.plumeria.wire.Call;
import org.jspecify.annotations.Nullable;

/**
 * The questions with which a try learns that another client uses its locks (L45).
 *
 * <p>The first question precedes the acquire, so that a failed try costs no op and revokes nothing. Further questions
 * follow while the acquire is queued. Any of them can be skipped or lost, because the try also has a timer.
 */
final class Inquiry {
    /** Longest time for which the first question delays the acquire. Only the acquire shows that the primary hangs. */
    private static final long FIRST_ANSWER_WAIT = 10 * Clerk.MS;
    /** The first question only delays a try that succeeds, so it is skipped after this many successes in a row. */
    private static final int SUCCESSES_TO_SKIP = 8;
    /** The pause between the questions of a queued try doubles after each "no". */
    private static final long PAUSE_MIN = Clerk.MS;

    private static final long PAUSE_MAX = 100 * Clerk.MS;

    private final Clerk clerk;
    private final LockWaiter waiter;

    /** Whether the acquire waits for the answer to the first question. */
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

    /** Call it once, when the try begins to wait for a holder or an earlier waiter. */
    void onQueued() {
        isQueued = true;
        if (!delaysAcquire) {
            askAgain();
        }
    }

    /** Call it before {@link #end} if the try has succeeded. */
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
        // A timer that is due can run after its cancellation.
        if (!delaysAcquire) {
            return;
        }
        delaysAcquire = false;
        cancel();
        waiter.locks.forEach(clerk::touch);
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
        timer = clerk.after(Pace.doubled(PAUSE_MIN, pauses++, PAUSE_MAX), this::askAgain);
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
            refuse();
        } else if (delaysAcquire) {
            allowAcquire();
        } else {
            pause();
        }
    }

    private void refuse() {
        if (clerk.refusals.mustPause(waiter.name, clerk.now)) {
            // This replaces the timer that would let the acquire begin.
            cancel();
            timer = clerk.after(Refusals.PAUSE, () -> waiter.fail(waiter.inUse()));
        } else {
            waiter.fail(waiter.inUse());
        }
    }

    /** Also frees the call's place in the member (C7). */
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
