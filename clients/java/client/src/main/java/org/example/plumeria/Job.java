package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import org.example.plumeria.wire.Answers;
import org.jspecify.annotations.Nullable;

/**
 * A job for a single period, or a {@linkplain Plumeria#recurringJob recurring} job. At most one caller starts it in
 * each period, and runs never overlap. A job is immutable.
 *
 * <p>Schedulers can tick slightly early, so the last second of a period (or its last tenth, if that is shorter) counts
 * towards the next period, and a run waits for that period to start. This does not apply to a job with an explicit
 * start and end.
 */
public final class Job {
    private static final Duration PERIOD_MAX = Duration.ofDays(366);
    /** How early a call can arrive and still count towards the next period. */
    private static final long EARLY_CALL_MAX_MS = 1000;
    /** How often a call that is waiting for its period checks whether the client is closed. */
    private static final long CLOSE_CHECK_MS = 20;

    private static final String REUSED =
            "this job belongs to a period that has ended, so it would never run for the current one; create it with client.recurringJob instead of client.job. To retry the past period, add .allow(Warning.PAST_PERIOD) to the job";

    /**
     * The work that a job performs.
     *
     * @param <E> the exception type that the work throws
     */
    @FunctionalInterface
    public interface Work<E extends Exception> {
        /**
         * Does the work.
         *
         * @param guard the job's lock
         * @throws E if the work fails
         */
        void run(Guard guard) throws E;
    }

    private final Plumeria client;
    private final String name;
    private final Instant start;
    private final Instant end;
    private final Periods periods;
    /** Whether a turn has been taken by this job, or by a copy of the same original job with different options. */
    private final AtomicBoolean wasUsed;

    private final boolean retries;
    private final LockRequest lock;

    enum Periods {
        /** A period whose start and end were chosen by the application. */
        CHOSEN,
        /** One period in a series with a fixed length and offset. */
        REGULAR,
        /** Every period in such a series. */
        RECURRING
    }

    Job(Plumeria client, String name, Instant start, Instant end, Periods periods) {
        checkPeriod(start, Duration.between(start, end));
        this.client = client;
        this.name = name;
        this.start = start;
        this.end = end;
        this.periods = periods;
        wasUsed = new AtomicBoolean();
        retries = false;
        lock = client.request(name).cache(false);
    }

    private Job(Job origin, boolean retries, LockRequest lock) {
        client = origin.client;
        name = origin.name;
        start = origin.start;
        end = origin.end;
        periods = origin.periods;
        wasUsed = origin.wasUsed;
        this.retries = retries;
        this.lock = lock;
    }

    /** Returns the job for the period that a call made now would count towards. */
    static Job forCurrentPeriod(Plumeria client, String name, Duration period, Duration offset, Periods periods) {
        checkLength(period);
        if (Builder.boundedDuration("the offset", offset).compareTo(period) >= 0) {
            throw new IllegalArgumentException("the offset must be shorter than the period ("
                    + Durations.readable(period) + "), not " + Durations.readable(offset));
        }
        long dueMs =
                client.clerk.settings.wallClockMs().getAsLong() + Math.min(period.toMillis() / 10, EARLY_CALL_MAX_MS);
        Instant start = Instant.ofEpochMilli(dueMs - Math.floorMod(dueMs - offset.toMillis(), period.toMillis()));
        return new Job(client, name, start, start.plusMillis(period.toMillis()), periods);
    }

    static void checkPeriod(Instant start, Duration length) {
        checkLength(length);
        if (start.isBefore(Instant.EPOCH)) {
            throw new IllegalArgumentException("the period must start and end after 1970");
        }
    }

    private static void checkLength(Duration period) {
        Durations.between("the period", period, Duration.ofMillis(1), PERIOD_MAX);
    }

    /** {@return the job for the current period if this job is recurring, or else this job} */
    public Job current() {
        if (periods != Periods.RECURRING) {
            return this;
        }
        Duration length = Duration.between(start, end);
        Duration offset = Duration.ofMillis(start.toEpochMilli() % length.toMillis());
        return new Job(forCurrentPeriod(client, name, length, offset, Periods.REGULAR), retries, lock);
    }

    /** {@return the start of the period} */
    public Instant start() {
        return current().start;
    }

    /** {@return the end of the period, exclusive} */
    public Instant end() {
        return current().end;
    }

    /**
     * Marks the period only once the work has succeeded. After a failure or crash, the next call runs the job again, so
     * it may run more than once.
     *
     * @return a new job
     */
    public Job retryAfterFailure() {
        return new Job(this, true, lock);
    }

    /**
     * Limits how long a run may keep its lock, like {@link LockRequest#maxHold}.
     *
     * @param maxHold the maximum hold time, which must be positive
     * @return a new job
     */
    public Job maxHold(Duration maxHold) {
        return new Job(this, retries, lock.maxHold(maxHold));
    }

    /**
     * Lets a run wait for an outage to end, like {@link LockRequest#outageGrace}. This also applies to starting the run
     * and reporting its success. The start does not wait beyond the end of the period, unless the period was already
     * over.
     *
     * @param grace the grace period, from 1 s to 24 h; zero means none
     * @return a new job
     */
    public Job outageGrace(Duration grace) {
        return new Job(this, retries, lock.outageGrace(grace));
    }

    /**
     * Disables the given warnings, like {@link LockRequest#allow}.
     *
     * @param warnings the warnings to disable
     * @return a new job
     */
    public Job allow(Warning... warnings) {
        return new Job(this, retries, lock.allow(warnings));
    }

    /**
     * Runs the work on this thread, unless the job has already run in this period or another run is active. The call
     * never waits for another run, but up to 5 s for any other holder of the job's lock.
     *
     * @param <E> the exception type that the work throws
     * @param work the work to run
     * @return the closed turn, which reports whether this call ran the job
     * @throws E if the work fails
     * @throws LockLostException if the job's lock was lost during the run
     * @throws FenceException if this thread has a Spring transaction that could roll the job's writes back
     * @throws UnavailableException if no primary responds
     * @throws InterruptedException if the thread is interrupted
     */
    public <E extends Exception> Turn runOnce(Work<E> work) throws E, InterruptedException {
        Objects.requireNonNull(work, "work");
        return run(begin(Purpose.SECTION), work);
    }

    /**
     * Like {@link #runOnce}, but runs on one of the client's threads.
     *
     * @param work the work to run
     * @return a future; cancelling it stops the wait, but work that has been given its turn still runs uninterrupted
     */
    @SuppressWarnings("FutureReturnValueIgnored") // The action only ends the wait.
    public CompletableFuture<Turn> runOnceAsync(Work<?> work) {
        Objects.requireNonNull(work, "work");
        AtomicReference<Throwable> refusal = new AtomicReference<>();
        AtomicReference<Turn> begun = new AtomicReference<>();
        // A cancelled task would drop its own result, and with it the turn.
        FutureTask<Boolean> wait = new FutureTask<>(
                () -> {
                    try {
                        begun.set(begin(Purpose.SECTION));
                    } catch (InterruptedException | RuntimeException | Error e) {
                        refusal.set(e);
                    }
                },
                true);
        CompletableFuture<Turn> result = new CompletableFuture<>();

        result.whenComplete((turn, failure) -> wait.cancel(true));
        client.clerk.callbacks.execute(() -> {
            wait.run();
            Thread.interrupted(); // The interrupt of a cancel arrives before run returns.
            try {
                Turn turn = begun.get();
                if (turn != null) {
                    result.complete(run(turn, work));
                } else if (refusal.get() != null) {
                    result.completeExceptionally(refusal.get());
                }
            } catch (Exception | Error e) {
                result.completeExceptionally(e);
            }
        });
        return result;
    }

    private static <E extends Exception> Turn run(Turn turn, Work<E> work) throws E, InterruptedException {
        try (turn) {
            if (turn.status() == Turn.Status.RUNS) {
                try {
                    runWork(turn.guard(), work);
                } catch (Throwable e) {
                    turn.failed();
                    throw e;
                }
                turn.succeeded();
            }
            return turn;
        }
    }

    private static <E extends Exception> void runWork(Guard guard, Work<E> work) throws E {
        try {
            work.run(guard);
        } finally {
            // The library keeps the guard for another round trip, to report the outcome.
            guard.state.isUnused = true;
        }
    }

    /**
     * Like {@link #runOnce}, for work that does not fit in a single callback.
     *
     * @return the turn, which the caller must close
     * @throws FenceException if this thread has a Spring transaction that could roll the job's writes back
     * @throws UnavailableException if no primary responds
     * @throws InterruptedException if the thread is interrupted
     */
    public Turn begin() throws InterruptedException {
        return begin(Purpose.MANUAL);
    }

    private Turn begin(Purpose purpose) throws InterruptedException {
        if (periods == Periods.RECURRING) {
            return current().begin(purpose);
        }
        if (!Warning.RELEASE_BEFORE_COMMIT.isIn(lock.allowed)) {
            Mistakes.beforeJob(name);
        }
        if (periods == Periods.REGULAR
                && wasUsed.getAndSet(true)
                && client.clerk.settings.wallClockMs().getAsLong() >= end.toEpochMilli()
                && !Warning.PAST_PERIOD.isIn(lock.allowed)) {
            throw new IllegalStateException("'" + name + "': " + REUSED);
        }
        if (periods == Periods.REGULAR) {
            awaitStart();
        }
        Duration left = Duration.between(Instant.now(), end);
        // An application may choose a past period on purpose.
        boolean isBackfill = left.isNegative() && periods == Periods.CHOSEN;
        LockRequest request = isBackfill ? lock : lock.within(left);
        RunPoller poller = new RunPoller(client.clerk, name, start, end, isBackfill);
        Guard guard;
        try {
            guard = request.asJob(poller).await(Duration.ZERO, purpose);
        } catch (InUseException e) {
            Answers.Mark done = poller.done;
            return done != null ? skippedFor(done) : new Turn(Turn.Status.ACTIVE, activeRun(), null);
        }
        boolean runs = false;
        try {
            Answers.Mark seen = poller.awaitFirstPoll();
            Run run = new Run(guard, start, end, retries);
            Answers.Mark other = seen != null ? seen : run.begin();
            Turn turn = other == null ? new Turn(Turn.Status.RUNS, null, run) : skippedFor(other);
            if (other == null) {
                guard.state.onRunConfirmed();
                runs = true;
            } else {
                guard.state.reportUnstartedRun(null);
            }
            return turn;
        } catch (InterruptedException | RuntimeException e) {
            guard.state.reportUnstartedRun(e);
            throw e;
        } finally {
            if (!runs) {
                guard.state.release(true);
            }
        }
    }

    /** Delays a call that arrives just before its period. Setting the clock back does not prolong the wait. */
    private void awaitStart() throws InterruptedException {
        long earlyMs =
                start.toEpochMilli() - client.clerk.settings.wallClockMs().getAsLong();
        long until = Clerk.mono() + Math.min(earlyMs, EARLY_CALL_MAX_MS) * Clerk.MS;
        while (earlyMs > 0 && Clerk.mono() < until && client.state() != State.CLOSED) {
            TimeUnit.NANOSECONDS.sleep(Math.min(until - Clerk.mono(), CLOSE_CHECK_MS * Clerk.MS));
        }
    }

    private Turn skippedFor(Answers.Mark mark) {
        // A job's regular periods are either identical or disjoint, but chosen periods may overlap on purpose.
        if (periods == Periods.REGULAR && !mark.isFor(start, end) && mark.fromMs() < end.toEpochMilli()) {
            String cause =
                    "' was skipped, because a run with another period or offset already covers the current period; ";
            String remedy = "give each job its own name, or run 'lockctl delete-mark' after changing the schedule";
            client.clerk.log(Level.WARNING, "the job '" + name + cause + remedy, null);
        }
        return new Turn(Turn.Status.DONE, Party.of(mark.by()), null);
    }

    private @Nullable Party activeRun() throws InterruptedException {
        try {
            return client.inspect(name).holders().stream().findFirst().orElse(null);
        } catch (RefusedException | UnavailableException e) {
            return null;
        }
    }
}
