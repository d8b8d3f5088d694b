package org.example.plumeria;

import java.time.Instant;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import org.example.plumeria.wire.Answers;
import org.example.plumeria.wire.Call;
import org.jspecify.annotations.Nullable;

/**
 * Polls a job's latest run, to tell its caller when it need not wait for the job's lock (L35).
 *
 * <p>Most callers only find out that their period is already done, so a caller looks at the job's latest run while
 * requesting the lock, and leaves the queue as soon as it knows enough. A poll can only make a caller skip: permission
 * to run always comes from {@link Run#begin}.
 *
 * <p>A busy lock alone is no reason to skip. Its holder may be another caller that is about to find the period done, or
 * a process that is not running the job at all, and skipping would then leave the period without a run.
 */
final class RunPoller {
    /** How long a job that is due waits for its lock, if the holder is not running the job. */
    private static final long JOB_WAIT = 5 * Clerk.SECOND;
    /** The pause between polls starts at the minimum and doubles up to the maximum. */
    private static final long PAUSE_MIN = 10 * Clerk.MS;

    private static final long PAUSE_MAX = 500 * Clerk.MS;

    /** The mark showing that the period is done, or null. */
    volatile Answers.@Nullable Mark done;

    private final Clerk clerk;
    private final String name;
    private final Instant start;
    private final Instant end;
    /** Whether the application chose a period that was already over. */
    private final boolean isBackfill;
    /** Completes after the first poll, even if it failed. */
    private final Promise<Boolean> firstPoll = new Promise<>();

    private @Nullable LockWaiter waiter;
    private boolean isRunning;
    private boolean isQueued;
    private boolean isOver;
    private int pauses;
    /** Cancels the current call or pause. */
    private Runnable cancel = () -> {};

    RunPoller(Clerk clerk, String name, Instant start, Instant end, boolean isBackfill) {
        this.clerk = clerk;
        this.name = name;
        this.start = start;
        this.end = end;
        this.isBackfill = isBackfill;
    }

    /** Call it in the step in which the waiter arrives, so that the first poll shares a commit with its acquire. */
    void begin(LockWaiter waiter) {
        this.waiter = waiter;
        poll();
    }

    /**
     * How long the call waits for a holder, in ns. The wait stops at the end of the period, because a later run could
     * prevent the next period's run. A backfill has no known successor.
     */
    long holderWait() {
        if (isBackfill) {
            return JOB_WAIT;
        }
        long leftMs = end.toEpochMilli() - clerk.settings.wallClockMs().getAsLong();
        return Math.clamp(leftMs, Waiter.TRY_WAIT / Clerk.MS, JOB_WAIT / Clerk.MS) * Clerk.MS;
    }

    /** Call it once, when the waiter starts waiting for a holder or an earlier waiter. */
    void onQueued() {
        isQueued = true;
        if (firstPoll.isDone()) {
            askHolder();
        }
    }

    /** Call it outside a step, once the caller holds the lock. Returns {@link #done}. */
    Answers.@Nullable Mark awaitFirstPoll() throws InterruptedException {
        try {
            if (!firstPoll.isDone()) {
                firstPoll.await(clerk.get(clerk::answerTimeout));
            }
            return done;
        } finally {
            clerk.step(() -> end(false));
        }
    }

    /** Called when the wait is over. If it succeeded, the first poll continues. */
    void end(boolean isAcquired) {
        isOver = true;
        if (!isAcquired || firstPoll.isDone()) {
            cancel.run();
        }
    }

    private void poll() {
        Promise<Optional<Answers.Job>> answer =
                clerk.queries.start(name, () -> Call.latestRun(clerk.openSession().id, name), false);
        cancel = answer::cancel;
        // Errors are left for the acquire to report.
        answer.onDone(() -> onPoll(answer.failure() == null ? answer.get().orElse(null) : null));
    }

    private void onPoll(Answers.@Nullable Job latest) {
        isRunning = latest != null && latest.isRunning();
        // Only the cluster can interpret a mark for a different period, because the job's schedule may have changed.
        if (latest != null && latest.isMarked() && !isRunning && latest.run().isFor(start, end)) {
            done = latest.run();
            skip();
        }
        firstPoll.complete(true);
        if (isQueued) {
            askHolder();
        }
    }

    /**
     * Only the holder knows whether it has finished. The cluster considers a run "running" until its release arrives,
     * and cannot tell a cached lock from one in use.
     */
    private void askHolder() {
        if (isOver) {
            return;
        }
        Link link = clerk.link;
        if (link == null || !clerk.isServed() || !link.acceptsQuestion()) {
            pause();
            return;
        }
        Call<Boolean> question = Call.isInUse(
                clerk.openSession().id, Objects.requireNonNull(waiter).wanted());
        long id = link.sendQuestion(question, this::onAnswer);
        cancel = () -> link.cancelIfCurrent(id);
    }

    private void onAnswer(boolean isInUse) {
        if (!isInUse) {
            pause();
        } else if (isRunning) {
            skip();
        } else {
            Promise<Answers.Page> answer = clerk.queries.start(name, Call.readLocks(name, null, 1, false), false);
            cancel = answer::cancel;
            // The access rules may hide the holder.
            answer.onDone(() -> onLocks(answer.failure() == null ? answer.get().rows() : List.of()));
        }
    }

    private void onLocks(List<Answers.Row> rows) {
        boolean isHeldForLong = rows.stream()
                .filter(row -> row.name().equals(name))
                .flatMap(row -> row.holders().stream())
                .anyMatch(holder -> holder.sinceMs() >= JOB_WAIT / Clerk.MS);
        if (isHeldForLong) {
            skip();
        } else {
            pause();
        }
    }

    private void pause() {
        if (isOver) {
            return;
        }
        Timer timer = clerk.after(Pace.exponentialBackoff(PAUSE_MIN, pauses++, PAUSE_MAX), () -> {
            // A timer that is already due can still fire after being cancelled.
            if (!isOver) {
                poll();
            }
        });
        cancel = timer::cancel;
    }

    private void skip() {
        Objects.requireNonNull(waiter).fail(new InUseException(name));
    }
}
