package org.example.plumeria;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * What a program asks for. A request is immutable, and can be used any number of times.
 *
 * <p>Waiters are served in their order, and a wait outlasts a failover or the loss of the session. Each form can
 * also fail with an {@link UnavailableException}, a {@link RefusedException} or a {@link ClosedException}.
 *
 * @param <T> what the program gets, and must close
 */
public abstract sealed class Request<T extends Hold> permits LockRequest, Semaphore {
    final Clerk clerk;

    Request(Clerk clerk) {
        this.clerk = clerk;
    }

    abstract Waiter<T> waiter();

    /**
     * Waits without a limit.
     *
     * @return the hold
     * @throws InterruptedException if the thread is interrupted; the request then leaves the queue
     */
    public T acquire() throws InterruptedException {
        return await(null);
    }

    /**
     * Waits at most this long. A very short wait lasts until the primary's answer, at most 250 ms (C6).
     *
     * @param timeout the longest wait; zero is a try
     * @return the hold
     * @throws InUseException if it stays in use
     * @throws InterruptedException if the thread is interrupted; the request then leaves the queue
     */
    public T acquire(Duration timeout) throws InterruptedException {
        return await(Builder.bounded("the timeout", timeout));
    }

    /**
     * Waits only until it is known that the lock or semaphore is in use. An outage is an exception (C6).
     *
     * @return the hold, or nothing if it is in use
     * @throws InterruptedException if the thread is interrupted
     */
    public Optional<T> tryAcquire() throws InterruptedException {
        try {
            return Optional.of(await(Duration.ZERO));
        } catch (InUseException e) {
            return Optional.empty();
        }
    }

    /**
     * Like {@link #acquire()}, without blocking.
     *
     * @return a future; cancelling it leaves the queue. If a dependent stage is cancelled or times out, its action
     *     never runs and cannot close the hold, so prefer {@link #useAsync(Duration, Function)}.
     */
    public CompletableFuture<T> acquireAsync() {
        return start(null);
    }

    /**
     * Like {@link #acquire(Duration)}, without blocking.
     *
     * @param timeout the longest wait; zero is a try
     * @return a future; cancelling it leaves the queue. If a dependent stage is cancelled or times out, its action
     *     never runs and cannot close the hold, so prefer {@link #useAsync(Duration, Function)}.
     */
    public CompletableFuture<T> acquireAsync(Duration timeout) {
        return start(Builder.bounded("the timeout", timeout));
    }

    /**
     * Like {@link #useAsync(Duration, Function)}, but waits without a limit.
     *
     * @param <R> the result of the work
     * @param work starts the work, and returns a stage that completes when the work has stopped
     * @return the result of the work
     */
    public <R extends @Nullable Object> CompletableFuture<R> useAsync(
            Function<? super T, ? extends CompletionStage<R>> work) {
        Objects.requireNonNull(work, "work");
        return use(acquireAsync(), work);
    }

    /**
     * Acquires without blocking, starts the work on a thread of the client, and closes the hold when the work's stage
     * completes or the function throws.
     *
     * <p>Cancelling the returned future, or a timeout on it, ends the wait. Work that has started is not stopped, and
     * keeps the hold until its stage completes.
     *
     * @param <R> the result of the work
     * @param timeout the longest wait; zero is a try
     * @param work starts the work, and returns a stage that completes when the work has stopped
     * @return the result of the work, after the release. It fails with the error of the wait or the work, or else with
     *     a {@link LockLostException} if the hold was lost.
     */
    public <R extends @Nullable Object> CompletableFuture<R> useAsync(
            Duration timeout, Function<? super T, ? extends CompletionStage<R>> work) {
        Objects.requireNonNull(work, "work");
        return use(acquireAsync(timeout), work);
    }

    /** The program never gets the stages that release the hold, so it cannot cancel them. */
    @SuppressWarnings("FutureReturnValueIgnored") // The actions pass all results on.
    private <R extends @Nullable Object> CompletableFuture<R> use(
            CompletableFuture<T> acquired, Function<? super T, ? extends CompletionStage<R>> work) {
        CompletableFuture<R> result = new CompletableFuture<>();
        result.whenComplete((value, failure) -> acquired.cancel(false));
        acquired.whenCompleteAsync(
                (hold, refusal) -> {
                    if (refusal != null) {
                        result.completeExceptionally(refusal);
                    } else if (result.isDone()) {
                        hold.release(false);
                    } else {
                        CompletableFuture.completedFuture(hold)
                                .<R>thenCompose(work)
                                .whenCompleteAsync(
                                        (value, failure) -> {
                                            Throwable first = releaseAfter(hold, failure);
                                            if (first == null) {
                                                result.complete(value);
                                            } else {
                                                result.completeExceptionally(first);
                                            }
                                        },
                                        clerk.callbacks);
                    }
                },
                clerk.callbacks);
        return result;
    }

    /** Returns the first failure. As in a try statement, a failure of the work suppresses a loss. */
    private static @Nullable Throwable releaseAfter(Hold hold, @Nullable Throwable failure) {
        try {
            hold.releaseOrThrow();
        } catch (LockLostException loss) {
            if (failure == null) {
                return loss;
            }
            Throwable cause = failure instanceof CompletionException ? failure.getCause() : null;
            (cause != null ? cause : failure).addSuppressed(loss);
        }
        return failure;
    }

    T await(@Nullable Duration timeout) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        Waiter<T> waiter = waiter();
        clerk.step(() -> waiter.begin(timeout));
        try {
            return Waits.await(waiter.result);
        } catch (InterruptedException e) {
            waiter.abandon();
            throw e;
        }
    }

    /** An interrupt costs the waiter neither its place nor the thread's interrupt status. */
    T awaitUninterruptibly(@Nullable Duration timeout) {
        Waiter<T> waiter = waiter();
        clerk.step(() -> waiter.begin(timeout));
        return Waits.awaitUninterruptibly(waiter.result);
    }

    @SuppressWarnings("FutureReturnValueIgnored") // The actions only pass results on.
    private CompletableFuture<T> start(@Nullable Duration timeout) {
        Waiter<T> waiter = waiter();
        try {
            clerk.step(() -> waiter.begin(timeout));
        } catch (ClosedException e) {
            return CompletableFuture.failedFuture(e);
        }
        CompletableFuture<T> future = new CompletableFuture<>();
        waiter.result.whenCompleteAsync(
                (hold, failure) -> {
                    if (failure != null) {
                        future.completeExceptionally(failure);
                    } else if (!future.complete(hold)) {
                        waiter.abandon();
                    }
                },
                clerk.callbacks);
        future.whenComplete((hold, failure) -> {
            if (failure != null) {
                waiter.abandon();
            }
        });
        return future;
    }
}
