package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import org.example.plumeria.wire.Answers.Written;
import org.example.plumeria.wire.Call;
import org.jspecify.annotations.Nullable;

/**
 * A lock for a scheduled task, used by adapters for schedulers such as ShedLock. It is held for a minimum and a maximum
 * time. Any thread may extend or close it.
 *
 * <p>The minimum time is stored as a mark in the cluster, so it outlives the process. The guard becomes invalid before
 * the maximum time expires, by a tenth of that time or of the lease, whichever is shorter.
 */
public final class TaskLock implements AutoCloseable {
    /** Smallest mark extension worth storing, since schedulers repeat the same end time with some jitter. */
    private static final Duration JITTER = Duration.ofMillis(100);

    private final Guard guard;
    private volatile Instant markedUntil = Instant.EPOCH;

    private TaskLock(Guard guard) {
        this.guard = guard;
        guard.isManaged = true;
    }

    /**
     * Acquires the lock unless another client holds it, or an earlier run's minimum time has not yet passed. The call
     * does not wait for a release, because a short task would then run twice.
     *
     * @param client the client
     * @param name the name of the lock and its mark
     * @param start the wall-clock time from which {@code atLeast} counts
     * @param atLeast the minimum time, up to 366 days
     * @param atMost the maximum time, counted from when this call returns
     * @return the lock, or empty if the task must be skipped
     * @throws UnavailableException if no primary responds
     * @throws InterruptedException if the thread is interrupted
     */
    public static Optional<TaskLock> tryAcquire(
            Plumeria client, String name, Instant start, Duration atLeast, Duration atMost)
            throws InterruptedException {
        return tryAcquire(client, name, start, atLeast, atMost, Duration.ZERO);
    }

    /**
     * Like {@link #tryAcquire(Plumeria, String, Instant, Duration, Duration)}, but with a
     * {@linkplain LockRequest#outageGrace grace period}.
     *
     * @param client the client
     * @param name the name of the lock and its mark
     * @param start the wall-clock time from which {@code atLeast} counts
     * @param atLeast the minimum time, up to 366 days
     * @param atMost the maximum time, counted from when this call returns and including any suspensions
     * @param outageGrace how long to wait for a primary, and how long the lock may be suspended; zero means none
     * @return the lock, or empty if the task must be skipped
     * @throws UnavailableException if no primary responds
     * @throws InterruptedException if the thread is interrupted
     */
    public static Optional<TaskLock> tryAcquire(
            Plumeria client, String name, Instant start, Duration atLeast, Duration atMost, Duration outageGrace)
            throws InterruptedException {
        Duration longest = checked(start, atLeast, atMost);
        Guard guard = client.request(name)
                .cache(false)
                .outageGrace(outageGrace)
                .as(Listener.Kind.RUN)
                .attempt(Purpose.TASK);
        Optional<TaskLock> taken = Optional.empty();
        if (guard != null) {
            try {
                TaskLock lock = new TaskLock(guard);
                if (atLeast.toMillis() == 0 ? lock.isUnmarked(start) : lock.mark(start, start.plus(atLeast))) {
                    guard.state.confirm();
                    lock.limit(longest);
                    guard.state.onRunConfirmed();
                    taken = Optional.of(lock);
                } else {
                    guard.state.reportUnstartedRun(null);
                }
            } catch (InterruptedException | RuntimeException e) {
                guard.state.reportUnstartedRun(e);
                throw e;
            } finally {
                if (taken.isEmpty()) {
                    release(guard);
                }
            }
        }
        return taken;
    }

    /** {@return the guard, for reading its token and checking its validity} */
    public Guard guard() {
        return guard;
    }

    /**
     * Resets the minimum and maximum times. The mark is never shortened, and can be lengthened only in its last five
     * minutes; an earlier attempt logs a warning. If the guard is suspended, the call waits until it is valid again or
     * lost.
     *
     * @param start the wall-clock time from which {@code atLeast} counts
     * @param atLeast the minimum time, up to 366 days
     * @param atMost the maximum time, counted from now
     * @return false if the lock is lost; it must still be closed
     * @throws InterruptedException if the thread is interrupted
     */
    public boolean extend(Instant start, Duration atLeast, Duration atMost) throws InterruptedException {
        Duration longest = checked(start, atLeast, atMost);
        // Periods for the same name never overlap.
        Instant from = markedUntil.isAfter(start) ? markedUntil : start;
        Instant until = start.plus(atLeast);
        try {
            // Set the new limit first, because the old one could expire during the wait.
            limit(longest);
            if (guard.state.isSuspended()) {
                guard.state.confirm();
            }
            return atLeast.toMillis() == 0 || until.isBefore(markedUntil.plus(JITTER)) || mark(from, until);
        } catch (LockLostException e) {
            // The caller is told that the lock has expired, so other nodes must find it free.
            if (e.loss() == Loss.MAX_HOLD && guard.state.clerk.get(guard.state::isPastStopDeadline)) {
                release(guard);
            }
            return false;
        } catch (RefusedException e) {

            guard.state.clerk.log(
                    Level.WARNING,
                    "the cluster refused to extend lockAtLeastFor, so the task '" + guard.name() + "' can run again at "
                            + from + " instead of " + until + "; see the attached cause",
                    e);
            return true;
        }
    }

    /**
     * Releases the lock. An earlier loss is only logged, because throwing could hide the task's own exception. If the
     * guard is suspended, the call first waits like {@link ThreadLock#unlock}.
     */
    @Override
    public void close() {
        guard.state.finish();
        boolean wasInUse = guard.state.loss == null;
        Loss loss = release(guard);
        if (loss == null && wasInUse) {
            guard.state.clerk.mistakes.onReleased(guard.state);
        } else if (loss != null) {
            String text =
                    "the task '" + guard.name() + "' lost its lock before it finished: " + guard.state.describe(loss);
            guard.state.clerk.log(Level.WARNING, text, null);
        }
    }

    /** Other clients do not wait for a release that is in flight, so this client waits for the outcome. */
    private static @Nullable Loss release(Guard guard) {
        Loss loss = guard.state.release(false);
        Link link = guard.state.clerk.link;
        if (link != null) {
            link.awaitOutcome(guard.state);
        }
        return loss;
    }

    private static Duration checked(Instant start, Duration atLeast, Duration atMost) {
        Job.checkPeriod(start, atLeast.toMillis() == 0 ? Duration.ofMillis(1) : atLeast);
        return Builder.maxHold(atMost);
    }

    private void limit(Duration atMost) {
        guard.state.clerk.step(() -> {
            guard.state.checkNotLost("");
            long toStop = Math.min(atMost.toNanos() / 10, guard.state.clerk.margin());
            guard.state.setMaxHold(atMost, atMost.toNanos() - toStop, toStop);
        });
    }

    private boolean isUnmarked(Instant time) throws InterruptedException {
        long ms = time.toEpochMilli();
        try {
            Written answer = guard.ask(Call.setMark(guard.nextWrite(), ms, ms + 1, ms, true));
            // Only a name without a mark can reach the limit on marks.
            return answer.limit() != null || guard.checked(answer).taken() == null;
        } catch (RefusedException e) {
            // This task needs no mark of its own, so a wrong clock must not stop it.
            guard.state.clerk.log(
                    Level.WARNING,
                    "cannot check whether the task '" + guard.name()
                            + "' has already run, so it is running anyway; check this host's clock",
                    e);
            return true;
        }
    }

    private boolean mark(Instant from, Instant until) throws InterruptedException {
        Run run = new Run(guard, from, until, false);
        if (run.begin() != null) {
            return false;
        }
        markedUntil = until;
        // The end of this period is not the next start time, so the run must not count as hung after it.
        run.report(Call.RunOutcome.UNKNOWN);
        return true;
    }
}
