package org.example.plumeria;

import java.time.Instant;
import java.util.concurrent.atomic.AtomicBoolean;
import org.example.plumeria.wire.Answers;
import org.example.plumeria.wire.Answers.Written;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Call.RunOutcome;
import org.jspecify.annotations.Nullable;

/** Records a job's run in the cluster. */
final class Run {
    final Guard guard;
    private final Clerk clerk;
    private final Call.Write write;
    private final long fromMs;
    private final long untilMs;
    private final long startedMs;
    private final boolean marksOnSuccess;
    /** Whether the cluster is still waiting for the outcome. */
    private final AtomicBoolean isOpen = new AtomicBoolean();

    private volatile boolean hasSucceeded;

    Run(Guard guard, Instant start, Instant end, boolean marksOnSuccess) {
        this.guard = guard;
        guard.isManaged = true;
        this.marksOnSuccess = marksOnSuccess;
        clerk = guard.state.clerk;
        write = guard.nextWrite();
        fromMs = start.toEpochMilli();
        untilMs = end.toEpochMilli();
        startedMs = clerk.settings.wallClockMs().getAsLong();
    }

    /** Returns the mark of another run, or null if the period belongs to this one (L35). */
    Answers.@Nullable Mark begin() throws InterruptedException {
        Written written = guard.ask(Call.beginRun(write, fromMs, untilMs, startedMs, marksOnSuccess))
                .orElseThrow(() -> new RefusedException(
                        write.name(),
                        "the primary neither began nor rejected the run; this is a bug, so please report it"));
        isOpen.set(true);
        Answers.Mark other = guard.checked(written).taken();
        // After an outage, this answer can arrive before the renewal.
        if (other == null && guard.state.outage != null) {
            guard.state.confirm();
        }
        return other;
    }

    /** Retries the report until the guard is lost. Work that finished under a valid guard still counts as a success. */
    void succeed() throws InterruptedException {
        HoldState state = guard.state;
        if (state.outage != null && !hasSucceeded) {
            try {
                state.confirm();
            } catch (LockLostException e) {
                isOpen.set(false); // A run without an outcome counts as lost.
                throw e;
            }
        }
        boolean wasValid = state.outage != null || state.isValid();
        if (!marksOnSuccess) {
            report(RunOutcome.SUCCEEDED);
        } else if (!hasSucceeded && (!isOpen.getAndSet(false) || !guard.ask(end(RunOutcome.SUCCEEDED)))) {
            // The run already has a different outcome, or the cluster no longer stores it.
            guard.checked(guard.ask(Call.setMark(guard.nextWrite(), fromMs, untilMs, startedMs, false)));
        }
        // The application can continue under a manual guard that is still valid.
        if (!hasSucceeded && wasValid && (state.purpose != Purpose.MANUAL || !state.isValid())) {
            state.isFinished = true;
        }
        hasSucceeded = true;
    }

    /** The first report wins. It is only for operators' information, so an outage or a rejection is not an error. */
    void report(RunOutcome outcome) {
        if (isOpen.getAndSet(false)) {
            Promise<Boolean> answer = clerk.get(() -> guard.query(end(outcome)));
            // Stop waiting before the lease runs out, or the wait could cause a loss that the release would report.
            answer.awaitUninterruptibly(clerk.get(() -> Math.min(clerk.answerTimeout(), clerk.leaseLeft() / 2)));
            try {
                if (outcome == RunOutcome.SUCCEEDED) {
                    guard.await(answer);
                }
            } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
            } finally {
                clerk.step(answer::cancel);
            }
        }
    }

    private Call<Boolean> end(RunOutcome outcome) {
        return Call.endRun(write, outcome, clerk.settings.wallClockMs().getAsLong());
    }
}
