package org.example.plumeria;

import java.util.Optional;
import org.example.plumeria.wire.Call.RunOutcome;
import org.jspecify.annotations.Nullable;

/**
 * The result of one attempt to start a {@link Job}: either a run, or the reason to skip it. Any thread may close it.
 */
public final class Turn implements AutoCloseable {
    /** Whether a call runs the job. */
    public enum Status {
        /** This call runs the job. */
        RUNS,
        /** Another call has already marked this period or a later one. */
        DONE,
        /** Another run is still active, or something else keeps the job's lock. */
        ACTIVE
    }

    private final Status status;
    private final @Nullable Party by;
    private final @Nullable Run run;

    Turn(Status status, @Nullable Party by, @Nullable Run run) {
        this.status = status;
        this.by = by;
        this.run = run;
    }

    /** {@return whether this call runs the job} */
    public Status status() {
        return status;
    }

    /** {@return the other run, if this call skips the job and the access rules allow it to see that run} */
    public Optional<Party> by() {
        return Optional.ofNullable(by);
    }

    /**
     * Returns the job's lock.
     *
     * @return its guard
     * @throws IllegalStateException if this call skips the job
     */
    public Guard guard() {
        if (run == null) {
            throw new IllegalStateException("the job was skipped, so it has no guard; check status() first");
        }
        return run.guard;
    }

    /**
     * Records that the run succeeded. For a job with {@link Job#retryAfterFailure}, this marks the period as done.
     * During an outage, the call keeps retrying until the job's lock is lost.
     *
     * @throws LockLostException if the job's lock is lost before the period is marked or, with a grace period, if the
     *     lock cannot be confirmed
     * @throws InterruptedException if the thread is interrupted
     */
    public void succeeded() throws InterruptedException {
        if (run != null) {
            run.succeed();
        }
    }

    /** Records that the run failed, unless an outcome has already been recorded. */
    public void failed() {
        if (run != null) {
            run.report(RunOutcome.FAILED);
        }
    }

    /**
     * Immediately records the outcome as unknown, and keeps the lock. The run is then not considered hung if it
     * continues beyond its period.
     */
    public void withoutOutcome() {
        if (run != null) {
            run.report(RunOutcome.UNKNOWN);
        }
    }

    @Override
    public String toString() {
        return "Turn[" + status + (by == null ? "" : ", by=" + by) + "]";
    }

    /** Finishes the run, like {@link Guard#close}. If no outcome was recorded, operators see it as unknown. */
    @Override
    public void close() {
        if (run != null) {
            run.guard.state.isUnused = true;
            try (run.guard) {
                run.report(RunOutcome.UNKNOWN);
            }
        }
    }
}
