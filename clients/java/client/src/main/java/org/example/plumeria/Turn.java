package org.example.plumeria;

import java.util.Optional;
import java.util.function.Function;
import org.example.plumeria.wire.Answers.Written;
import org.example.plumeria.wire.Call;
import org.jspecify.annotations.Nullable;

/** One call of a {@link Job}: its run, or the reason to skip it. Any thread may close it. */
public final class Turn implements AutoCloseable {
    /** Whether a call runs the job. */
    public enum Status {
        /** This call runs it. */
        RUNS,
        /** Another call has marked this period or a later one. */
        DONE,
        /** Another run is still active. */
        ACTIVE
    }

    private final Status status;
    private final @Nullable Party by;
    private final @Nullable Guard guard;
    /** Sets the mark, if that waits for the success. */
    private final @Nullable Function<Call.Write, Call<Written>> mark;

    Turn(Status status, @Nullable Party by, @Nullable Guard guard, @Nullable Function<Call.Write, Call<Written>> mark) {
        this.status = status;
        this.by = by;
        this.guard = guard;
        this.mark = mark;
    }

    /** {@return whether this call runs the job} */
    public Status status() {
        return status;
    }

    /** {@return the other run, if this call skips the job and the access rules show that run} */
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
        if (guard == null) {
            throw new IllegalStateException("this call skips the job");
        }
        return guard;
    }

    /**
     * Marks the period as done. Only a job with {@link Job#retryAfterFailure} needs this call.
     *
     * @throws LockLostException if the job's lock is lost
     * @throws InterruptedException if the thread is interrupted
     */
    public void succeeded() throws InterruptedException {
        if (mark != null) {
            guard().write(mark);
        }
    }

    /** Ends the run, like {@link Guard#close}. */
    @Override
    public void close() {
        if (guard != null) {
            guard.close();
        }
    }
}
