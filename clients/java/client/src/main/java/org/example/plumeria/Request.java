package org.example.plumeria;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.function.BiConsumer;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * A request for a lock, lock set or permit. It is immutable, and can be used any number of times.
 *
 * <p>Waiters are served in order, and keep waiting through a failover or a lost session. Every way of acquiring can
 * also fail with an {@link UnavailableException}, a {@link RefusedException} or a {@link ClosedException}.
 *
 * <p>Waits are interruptible, but releasing, closing and transferring are not. A blocking wait occupies its thread, so
 * if waiters fill a pool that the holder also needs, they all deadlock. A fork-join pool adds a spare thread for each
 * waiting task (at most 256 in the common pool), but a fixed pool does not, so use {@link #useAsync(Function)} there. A
 * future's callback occupies a platform thread while it blocks.
 *
 * <p>{@link #call(Computation)} cannot tell whether a stream or iterator still has work to do, so collect it inside
 * your function.
 *
 * @param <T> the type of hold that the caller receives and must close
 */
public abstract sealed class Request<T extends Hold> permits LockRequest, Semaphore {
    /**
     * Work to run while holding a lock or permit.
     *
     * @param <T> the hold type
     * @param <E> the exception type that the work throws
     */
    @FunctionalInterface
    public interface Work<T extends Hold, E extends Exception> {
        /**
         * Does the work.
         *
         * @param hold the hold, for reading its token and checking its validity
         * @throws E if the work fails
         */
        void run(T hold) throws E;
    }

    /**
     * Like {@link Work}, but returns a result.
     *
     * @param <T> the hold type
     * @param <R> the result type
     * @param <E> the exception type that the work throws
     */
    @FunctionalInterface
    public interface Computation<T extends Hold, R extends @Nullable Object, E extends Exception> {
        /**
         * Does the work.
         *
         * @param hold the hold, for reading its token and checking its validity
         * @return the result
         * @throws E if the work fails
         * @throws InterruptedException if the work is interrupted while waiting
         */
        R call(T hold) throws E, InterruptedException;
    }

    final Clerk clerk;
    /** In ns, or 0 for none. */
    final long outageGrace;
    /** How long a call without a timeout waits for a primary, in ns. Only modified before the request is first used. */
    long outageWait;
    /**
     * The kind reported to the listener, or null if this is not an acquisition. Only modified before the request is
     * first used.
     */
    Listener.@Nullable Kind kind = Listener.Kind.LOCK;

    /** See {@link Warning#bits}. Only modified before the request is first used. */
    int allowed;

    Request(Clerk clerk, long outageGrace) {
        this.clerk = clerk;
        this.outageGrace = outageGrace;
        outageWait = outageGrace;
    }

    abstract Waiter<T> waiter();

    /** Throws if a critical section on this thread would release an exclusive lock before its transaction commits. */
    void checkTransaction() {}

    /** Returns null if the request needs a waiter. */
    @Nullable
    T useCached(Purpose purpose) {
        return null;
    }

    /**
     * Acquires the lock or permit, waiting indefinitely.
     *
     * @return the hold
     * @throws InterruptedException if the thread is interrupted; the request then leaves the queue
     */
    public T acquire() throws InterruptedException {
        return await(null, Purpose.MANUAL);
    }

    /**
     * Acquires the lock or permit, with a timeout. A very short timeout is extended until the primary responds, to at
     * most 250 ms.
     *
     * @param timeout the maximum time to wait; zero means a try-acquire
     * @return the hold
     * @throws InUseException if the lock or semaphore is still in use after the timeout
     * @throws InterruptedException if the thread is interrupted; the request then leaves the queue
     */
    public T acquire(Duration timeout) throws InterruptedException {
        return awaitNamingHolder(Builder.boundedDuration("the timeout", timeout), Purpose.MANUAL);
    }

    /**
     * Acquires the lock or permit if it is free, and gives up as soon as it is known to be in use. During an outage,
     * the call throws after about 5 s, or after the grace period.
     *
     * <p>A lock that another client has merely cached counts as free, and is handed over. If that client does not
     * respond, or other requests are queued first, the call gives up after about 0.1 s.
     *
     * <p>The call also gives up as soon as this client hands out a conflicting hold, so only one of several
     * simultaneous exclusive try-acquires succeeds.
     *
     * @return the hold, or empty if the lock or semaphore is in use
     * @throws InterruptedException if the thread is interrupted
     */
    public Optional<T> tryAcquire() throws InterruptedException {
        return Optional.ofNullable(attempt(Purpose.MANUAL));
    }

    @Nullable
    T attempt(Purpose purpose) throws InterruptedException {
        try {
            return await(Duration.ZERO, purpose);
        } catch (InUseException e) {
            return null;
        }
    }

    /**
     * Like {@link #use(Duration, Work)}, but waits indefinitely.
     *
     * @param <E> the exception type that the work throws
     * @param work the work to run
     * @throws E if the work fails
     * @throws InterruptedException if the thread is interrupted while waiting
     */
    public <E extends Exception> void use(Work<? super T, E> work) throws E, InterruptedException {
        run(null, withoutResult(work));
    }

    /**
     * Acquires the lock or permit, runs the work on this thread, and releases it. If the hold is lost in an outage,
     * this client neither gives the lock back nor starts another critical section under it until the work has finished.
     * If the work returns while the hold is suspended, the call waits until the hold is valid again or lost.
     * Interrupting that wait reports the hold as lost.
     *
     * <p>The hold does not cover a future that the work merely starts. Use {@link #useAsync(Duration, Function)} for
     * that.
     *
     * @param <E> the exception type that the work throws
     * @param timeout the maximum time to wait; zero means a try-acquire
     * @param work the work to run
     * @throws E if the work fails
     * @throws InUseException if the lock or semaphore is still in use after the timeout
     * @throws LockLostException if the hold was lost during the work
     * @throws FenceException if a {@code @Transactional} method would commit after the release of an exclusive lock
     * @throws InterruptedException if the thread is interrupted while waiting
     */
    public <E extends Exception> void use(Duration timeout, Work<? super T, E> work) throws E, InterruptedException {
        run(Builder.boundedDuration("the timeout", timeout), withoutResult(work));
    }

    /**
     * Like {@link #use(Work)}, but returns a result. If the work returns a future, call {@link #useAsync(Function)}
     * instead, which keeps the hold until the future completes.
     *
     * @param <R> the result type
     * @param <E> the exception type that the work throws
     * @param work the work to run
     * @return the work's result, unless the hold was lost
     * @throws IllegalArgumentException if the result is an incomplete future or a reactive stream
     * @throws E if the work fails
     * @throws InterruptedException if the thread is interrupted while waiting
     */
    public <R extends @Nullable Object, E extends Exception> R call(Computation<? super T, R, E> work)
            throws E, InterruptedException {
        return run(null, work);
    }

    /**
     * Like {@link #use(Duration, Work)}, but returns a result.
     *
     * @param <R> the result type
     * @param <E> the exception type that the work throws
     * @param timeout the maximum time to wait; zero means a try-acquire
     * @param work the work to run
     * @return the work's result, unless the hold was lost
     * @throws IllegalArgumentException if the result is an incomplete future or a reactive stream
     * @throws E if the work fails
     * @throws InterruptedException if the thread is interrupted while waiting
     */
    public <R extends @Nullable Object, E extends Exception> R call(Duration timeout, Computation<? super T, R, E> work)
            throws E, InterruptedException {
        return run(Builder.boundedDuration("the timeout", timeout), work);
    }

    private <E extends Exception> Computation<T, Boolean, E> withoutResult(Work<? super T, E> work) {
        Objects.requireNonNull(work, "work");
        return hold -> {
            work.run(hold);
            return true;
        };
    }

    private <R extends @Nullable Object, E extends Exception> R run(
            @Nullable Duration timeout, Computation<? super T, R, E> work) throws E, InterruptedException {
        Objects.requireNonNull(work, "work");
        checkTransaction();
        T hold = awaitNamingHolder(timeout, Purpose.SECTION);
        R result;
        try {
            result = work.call(hold);
            UnfinishedWork.check(hold, result);
            hold.state.finish();
        } catch (Throwable failure) {
            releaseAfter(hold, failure);
            throw failure;
        }
        hold.releaseOrThrow();
        return result;
    }

    /**
     * Like {@link #acquire()}, but does not block.
     *
     * @return a future; cancelling it removes the request from the queue. If a dependent stage is cancelled or times
     *     out, its action never runs and cannot close the hold, so prefer {@link #useAsync(Duration, Function)}.
     */
    public CompletableFuture<T> acquireAsync() {
        return start(null, Purpose.MANUAL, new CompletableFuture<>());
    }

    /**
     * Like {@link #acquire(Duration)}, but does not block.
     *
     * @param timeout the maximum time to wait; zero means a try-acquire
     * @return a future; cancelling it removes the request from the queue. If a dependent stage is cancelled or times
     *     out, its action never runs and cannot close the hold, so prefer {@link #useAsync(Duration, Function)}.
     */
    public CompletableFuture<T> acquireAsync(Duration timeout) {
        return start(Builder.boundedDuration("the timeout", timeout), Purpose.MANUAL, new CompletableFuture<>());
    }

    /**
     * Like {@link #useAsync(Duration, Function)}, but waits indefinitely.
     *
     * @param <R> the result type
     * @param work starts the work, and returns a stage that completes once it has stopped
     * @return the work's result
     */
    public <R extends @Nullable Object> CompletableFuture<R> useAsync(
            Function<? super T, ? extends CompletionStage<R>> work) {
        Objects.requireNonNull(work, "work");
        return runAsync(null, work);
    }

    /**
     * Acquires the lock or permit without blocking, and starts the work on one of the client's threads. The hold is
     * closed when the work's stage completes or the function throws.
     *
     * <p>If the returned future is cancelled or times out, the request stops waiting. Work that has already started is
     * not stopped, and keeps the hold until its stage completes.
     *
     * @param <R> the result type
     * @param timeout the maximum time to wait; zero means a try-acquire
     * @param work starts the work, and returns a stage that completes once it has stopped
     * @return a future that completes with the work's result after the release. It fails with the error from the wait
     *     or the work, or else with a {@link LockLostException} if the hold was lost.
     */
    public <R extends @Nullable Object> CompletableFuture<R> useAsync(
            Duration timeout, Function<? super T, ? extends CompletionStage<R>> work) {
        Objects.requireNonNull(work, "work");
        return runAsync(Builder.boundedDuration("the timeout", timeout), work);
    }

    /** The application never sees the stages that release the hold, so it cannot cancel them. */
    @SuppressWarnings("FutureReturnValueIgnored") // The actions pass all results on.
    private <R extends @Nullable Object> CompletableFuture<R> runAsync(
            @Nullable Duration timeout, Function<? super T, ? extends CompletionStage<R>> work) {
        CompletableFuture<T> acquired = new CompletableFuture<>();
        CompletableFuture<R> result = new CompletableFuture<>();
        result.whenComplete((value, failure) -> acquired.cancel(false));
        acquired.whenComplete((hold, refusal) -> {
            if (refusal != null) {
                result.completeExceptionally(refusal);
            } else if (result.isDone()) {
                hold.state.release(false);
            } else {
                startWork(hold, work, result);
            }
        });
        // The wait starts last, so an error before this line leaves nothing behind.
        start(timeout, Purpose.ASYNC_SECTION, acquired);
        return result;
    }

    @SuppressWarnings("FutureReturnValueIgnored") // The action passes all results on.
    private <R extends @Nullable Object> void startWork(
            T hold, Function<? super T, ? extends CompletionStage<R>> work, CompletableFuture<R> result) {
        BiConsumer<@Nullable R, @Nullable Throwable> end = (value, failure) -> endWork(hold, value, failure, result);
        try {
            // Calls on this thread only count as nested in the work while the function is running.
            clerk.step(() -> hold.state.runner = Thread.currentThread());
            CompletableFuture<R> stage = CompletableFuture.completedFuture(hold).thenCompose(work);
            clerk.step(() -> hold.state.runner = null);
            stage.whenCompleteAsync(end, clerk.callbacks);
            // Another thread releases the hold, which must not fail a try-acquire that starts after the work (L45).
            stage.whenComplete((value, failure) -> hold.state.isUnused = true);
        } catch (Error e) {
            // The work may be running, and nothing would release its lock.
            clerk.failure = e;
            result.completeExceptionally(e);
        }
    }

    /**
     * Work that succeeded while the hold was suspended waits without using a thread, unless the application cancels the
     * result.
     */
    @SuppressWarnings("FutureReturnValueIgnored") // The action passes all results on.
    private <R extends @Nullable Object> void endWork(
            T hold, @Nullable R value, @Nullable Throwable failure, CompletableFuture<R> result) {
        OutageGrace outage = hold.state.outage;
        Optional<Promise<Boolean>> suspension =
                outage != null && failure == null && !result.isDone() ? outage.tryFinish() : Optional.empty();
        if (suspension.isPresent()) {
            CompletableFuture<Boolean> ended = new CompletableFuture<>();
            CompletableFuture.anyOf(ended, result)
                    .whenCompleteAsync((first, cancel) -> endWork(hold, value, null, result), clerk.callbacks);
            clerk.step(() -> suspension.get().onDone(() -> clerk.callbacks.execute(() -> ended.complete(true))));
            return;
        }
        Throwable first = releaseAfter(hold, failure);
        if (first == null) {
            result.complete(value);
        } else {
            result.completeExceptionally(first);
        }
    }

    /** Returns the first failure. As in a try statement, an exception from the work suppresses a lock loss. */
    @SuppressWarnings("ReferenceEquality") // addSuppressed rejects only the same instance.
    private static @Nullable Throwable releaseAfter(Hold hold, @Nullable Throwable failure) {
        try {
            hold.releaseOrThrow();
        } catch (LockLostException | Error loss) {
            if (failure == null) {
                return loss;
            }
            Throwable cause = failure instanceof CompletionException ? failure.getCause() : null;
            Throwable first = cause != null ? cause : failure;
            // The JVM can throw the same OutOfMemoryError twice.
            if (first != loss) {
                first.addSuppressed(loss);
            }
        }
        return failure;
    }

    /** Fails the call before it requests anything if the thread has been interrupted. */
    void checkInterrupt() throws InterruptedException {
        Listener.Kind kind = this.kind;
        if (clerk.events.hasListener && kind != null && Thread.currentThread().isInterrupted()) {
            Waiter<T> waiter = waiter();
            clerk.step(() -> new Usage(clerk, waiter.names(), kind).end(Listener.Outcome.CANCELLED));
        }
        Threads.checkInterrupt();
    }

    /** Like {@link #await}, for a caller that passes an {@link InUseException} on to the application. */
    private T awaitNamingHolder(@Nullable Duration timeout, Purpose purpose) throws InterruptedException {
        try {
            return await(timeout, purpose);
        } catch (InUseException e) {
            if (timeout != null && !timeout.isZero()) {
                clerk.get(() -> HolderLookup.start(waiter(), timeout, e)).awaitUninterruptibly(HolderLookup.TIME_MAX);
            }
            throw e;
        }
    }

    T await(@Nullable Duration timeout, Purpose purpose) throws InterruptedException {
        checkInterrupt();
        T cached = useCached(purpose);
        if (cached != null) {
            return cached;
        }
        Waiter<T> waiter = newWaiter(purpose);
        waiter.blocksCaller = timeout == null;
        try {
            waiter.start(timeout);
            waiter.result.await(Long.MAX_VALUE);
            return waiter.take();
        } catch (InterruptedException | Error e) {
            waiter.abandon();
            throw e;
        }
    }

    /** If interrupted, the waiter keeps its place in the queue and the thread keeps its interrupt flag. */
    T awaitUninterruptibly(@Nullable Duration timeout, Purpose purpose) {
        T cached = useCached(purpose);
        if (cached != null) {
            return cached;
        }
        Waiter<T> waiter = newWaiter(purpose);
        waiter.blocksCaller = timeout == null;
        try {
            waiter.start(timeout);
            waiter.result.awaitUninterruptibly(Long.MAX_VALUE);
            return waiter.take();
        } catch (Error e) {
            waiter.abandon();
            throw e;
        }
    }

    @SuppressWarnings("FutureReturnValueIgnored") // The action only ends the wait.
    private CompletableFuture<T> start(@Nullable Duration timeout, Purpose purpose, CompletableFuture<T> future) {
        Waiter<T> waiter = newWaiter(purpose);
        future.whenComplete((hold, failure) -> {
            if (failure != null) {
                waiter.abandon();
            }
        });
        Runnable deliver = () -> {
            RuntimeException failure = waiter.result.failure();
            if (failure != null) {
                future.completeExceptionally(failure);
            } else if (!future.complete(waiter.take())) {
                waiter.abandon();
            }
        };
        Runnable schedule = () -> clerk.callbacks.execute(deliver);
        waiter.result.onDone(() -> {
            if (timeout != null && waiter.result.failure() instanceof InUseException inUse) {
                HolderLookup.start(waiter, timeout, inUse).onDone(schedule);
            } else {
                schedule.run();
            }
        });
        try {
            waiter.start(timeout);
        } catch (PlumeriaException e) {
            future.completeExceptionally(e);
        }
        return future;
    }

    private Waiter<T> newWaiter(Purpose purpose) {
        clerk.hooks.refuseInHook();
        Headroom.require(Headroom.CALL_FRAMES);
        Waiter<T> waiter = waiter();
        waiter.purpose = purpose;
        waiter.isForRun = kind == Listener.Kind.RUN;
        waiter.allowedWarnings = allowed;
        waiter.outageGrace = outageGrace;
        waiter.outageWait = outageWait;
        waiter.runner = purpose.runner();
        waiter.kind = clerk.events.hasListener ? kind : null;
        return waiter;
    }
}
