package org.example.plumeria;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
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
     * Waits at most this long.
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
     * @return a future; cancelling it leaves the queue, but cancelling a stage that depends on it does not
     */
    public CompletableFuture<T> acquireAsync() {
        return start(null);
    }

    /**
     * Like {@link #acquire(Duration)}, without blocking.
     *
     * @param timeout the longest wait; zero is a try
     * @return a future; cancelling it leaves the queue, but cancelling a stage that depends on it does not
     */
    public CompletableFuture<T> acquireAsync(Duration timeout) {
        return start(Builder.bounded("the timeout", timeout));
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
