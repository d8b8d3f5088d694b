package org.example.plumeria;

import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/**
 * A result that the clerk provides later. It only changes under the clerk's mutex, but threads wait for it without
 * holding the mutex.
 *
 * <p>A {@code CompletableFuture} is unsuitable here. In a fork-join pool, waiting on one runs other tasks on the
 * waiting thread, and those tasks then appear to own that thread's locks. It also swallows errors thrown by its
 * actions.
 */
final class Promise<T> {
    private final CountDownLatch done = new CountDownLatch(1);
    private final List<Runnable> actions = new ArrayList<>(0);
    private volatile @Nullable T value;
    private volatile @Nullable RuntimeException failure;

    boolean isDone() {
        return value != null || failure != null;
    }

    @Nullable
    RuntimeException failure() {
        return failure;
    }

    /** The first result wins. */
    void complete(T result) {
        finish(result, null);
    }

    void fail(RuntimeException cause) {
        finish(null, cause);
    }

    void cancel() {
        if (!isDone()) {
            fail(new CancellationException());
        }
    }

    /** If an error interrupts this method, the next call finishes the job. */
    private void finish(@Nullable T result, @Nullable RuntimeException cause) {
        Headroom.require(Headroom.WAKE_FRAMES);
        if (!isDone()) {
            value = result;
            failure = cause;
        }
        done.countDown();
        for (Runnable action : List.copyOf(actions)) {
            action.run();
            actions.remove(action);
        }
    }

    /** The action runs under the clerk's mutex, so it must not be application code. */
    void onDone(Runnable action) {
        if (isDone()) {
            action.run();
        } else {
            actions.add(action);
        }
    }

    /** Cancels this promise as soon as the other one is done. */
    void cancelOn(Promise<?> other) {
        Runnable action = this::cancel;
        other.onDone(action);
        onDone(() -> other.actions.remove(action));
    }

    /** Waits up to the given time in ns, and returns whether the promise is done. */
    boolean await(long time) throws InterruptedException {
        ForkJoinPool pool = ForkJoinTask.getPool();
        // A short wait needs no spare thread, and a terminating pool may report an interrupt on every attempt.
        if (pool == null || time <= Clerk.SECOND || pool.isTerminating()) {
            return awaitLatch(time);
        }
        try {
            ForkJoinPool.managedBlock(new PoolWait(time));
            return isDone();
        } catch (RejectedExecutionException e) {
            return awaitLatch(time);
        }
    }

    private boolean awaitLatch(long time) throws InterruptedException {
        return isDone() || done.await(time, TimeUnit.NANOSECONDS);
    }

    /** Lets a fork-join pool start a spare thread, because the lock holder may need that pool to finish its work. */
    private final class PoolWait implements ForkJoinPool.ManagedBlocker {
        private final long time;

        PoolWait(long time) {
            this.time = time;
        }

        @Override
        public boolean block() throws InterruptedException {
            awaitLatch(time);
            return true;
        }

        @Override
        public boolean isReleasable() {
            return isDone();
        }
    }

    /** Like {@link #await}, but an interrupt only sets the thread's interrupt flag. */
    boolean awaitUninterruptibly(long time) {
        long began = System.nanoTime();
        boolean wasInterrupted = false;
        try {
            while (true) {
                try {
                    return await(time - (System.nanoTime() - began));
                } catch (InterruptedException e) {
                    wasInterrupted = true;
                }
            }
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** Returns a completed promise's value, or throws its failure with the caller's stack trace. */
    T get() {
        RuntimeException cause = failure;
        if (cause != null) {
            cause.fillInStackTrace();
            throw cause;
        }
        return Objects.requireNonNull(value);
    }
}
