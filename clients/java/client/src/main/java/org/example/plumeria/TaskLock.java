package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import org.example.plumeria.wire.Answers.Written;
import org.example.plumeria.wire.Call;
import org.jspecify.annotations.Nullable;

/**
 * The lock of a scheduled task, for adapters of schedulers such as ShedLock. It stays taken at least for one time, and
 * at most for another. Any thread may extend or close it.
 *
 * <p>The shortest time is a mark in the cluster, so it outlasts the process. The guard becomes invalid before the
 * longest time ends, by a tenth of that time or of the lease, whichever is shorter.
 */
public final class TaskLock implements AutoCloseable {
    /** Shortest extension of a mark that is stored. Schedulers repeat the same end with some jitter. */
    private static final Duration JITTER = Duration.ofMillis(100);

    private final Guard guard;
    private volatile Instant markedUntil = Instant.EPOCH;

    private TaskLock(Guard guard) {
        this.guard = guard;
        guard.isManaged = true;
    }

    /**
     * Takes the lock unless another client has it, or the shortest time of an earlier run has not passed. It does not
     * wait for a release, because a short task would then run twice.
     *
     * @param client the client
     * @param name name of the lock and the mark
     * @param start the wall-clock time from which {@code atLeast} counts
     * @param atLeast the shortest time, up to 366 days
     * @param atMost the longest time, from the end of this call
     * @return the lock, or nothing if the task must be skipped
     * @throws UnavailableException if no primary answers
     * @throws InterruptedException if the thread is interrupted
     */
    public static Optional<TaskLock> tryAcquire(
            Plumeria client, String name, Instant start, Duration atLeast, Duration atMost)
            throws InterruptedException {
        return tryAcquire(client, name, start, atLeast, atMost, Duration.ZERO);
    }

    /**
     * Like {@link #tryAcquire(Plumeria, String, Instant, Duration, Duration)}, with an
     * {@linkplain LockRequest#outageGrace outage grace}.
     *
     * @param client the client
     * @param name name of the lock and the mark
     * @param start the wall-clock time from which {@code atLeast} counts
     * @param atLeast the shortest time, up to 366 days
     * @param atMost the longest time, from the end of this call. It includes suspensions.
     * @param outageGrace the longest wait for a primary, and the longest suspension; zero means none
     * @return the lock, or nothing if the task must be skipped
     * @throws UnavailableException if no primary answers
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
                .attempt(Use.TASK);
        Optional<TaskLock> taken = Optional.empty();
        if (guard != null) {
            try {
                TaskLock lock = new TaskLock(guard);
                if (atLeast.toMillis() == 0 ? lock.isUnmarked(start) : lock.mark(start, start.plus(atLeast))) {
                    guard.state.confirm();
                    lock.limit(longest);
                    taken = Optional.of(lock);
                } else {
                    guard.state.reportNoRun(null);
                }
            } catch (InterruptedException | RuntimeException e) {
                guard.state.reportNoRun(e);
                throw e;
            } finally {
                if (taken.isEmpty()) {
                    release(guard);
                }
            }
        }
        return taken;
    }

    /** {@return the guard, for its token and its validity} */
    public Guard guard() {
        return guard;
    }

    /**
     * Sets both times anew. A mark never becomes shorter. It can grow only in its last five minutes, and an earlier
     * attempt logs a warning. If the guard is suspended, the call waits until it is valid again or lost.
     *
     * @param start the wall-clock time from which {@code atLeast} counts
     * @param atLeast the shortest time, up to 366 days
     * @param atMost the longest time, from now
     * @return false if the lock is lost; it must still be closed
     * @throws InterruptedException if the thread is interrupted
     */
    public boolean extend(Instant start, Duration atLeast, Duration atMost) throws InterruptedException {
        Duration longest = checked(start, atLeast, atMost);
        // The periods of a name never overlap.
        Instant from = markedUntil.isAfter(start) ? markedUntil : start;
        Instant until = start.plus(atLeast);
        try {
            // The new limit comes first, because the old one could pass during the wait.
            limit(longest);
            if (guard.state.isSuspended()) {
                guard.state.confirm();
            }
            return atLeast.toMillis() == 0 || until.isBefore(markedUntil.plus(JITTER)) || mark(from, until);
        } catch (LockLostException e) {
            // The caller learns that the lock has expired, so other nodes must find it free.
            if (e.loss() == Loss.MAX_HOLD && guard.state.clerk.get(guard.state::isPastTimeToStop)) {
                release(guard);
            }
            return false;
        } catch (RefusedException e) {

            guard.state.clerk.log(
                    Level.WARNING, "'" + guard.name() + "' can run again at " + from + " instead of " + until, e);
            return true;
        }
    }

    /**
     * Releases the lock. It only logs an earlier loss, because an exception could hide that of the task. If the guard
     * is suspended, it first waits like {@link ThreadLock#unlock}.
     */
    @Override
    public void close() {
        guard.state.finish();
        boolean wasInUse = guard.state.loss == null;
        Loss loss = release(guard);
        if (loss == null && wasInUse) {
            guard.state.clerk.mistakes.onReleased(guard.state);
        } else if (loss != null) {
            String text = "the task '" + guard.name() + "' has outlasted its lock: " + guard.state.describe(loss);
            guard.state.clerk.log(Level.WARNING, text, null);
        }
    }

    /** Other clients do not wait for a release that is on its way, so this one waits for its outcome. */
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
        return Builder.bounded("the longest time", atMost);
    }

    private void limit(Duration atMost) {
        guard.state.clerk.step(() -> {
            guard.state.checkNotLost("");
            long toStop = Math.min(atMost.toNanos() / 10, guard.state.clerk.margin());
            guard.state.limit(atMost.toNanos() - toStop, toStop);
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
            guard.state.clerk.log(Level.WARNING, "'" + guard.name() + "' runs without a check of its mark", e);
            return true;
        }
    }

    private boolean mark(Instant from, Instant until) throws InterruptedException {
        Run run = new Run(guard, from, until, false);
        if (run.begin() != null) {
            return false;
        }
        markedUntil = until;
        // The end of this period is not the next start, so the run must not count as hung after it.
        run.report(Call.RunOutcome.UNKNOWN);
        return true;
    }
}
