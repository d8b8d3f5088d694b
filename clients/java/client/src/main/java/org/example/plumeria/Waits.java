package org.example.plumeria;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Waits for the futures that the clerk completes. */
final class Waits {
    private Waits() {}

    /** Throws the failure with the stack of the caller. */
    static <T> T await(CompletableFuture<T> future) throws InterruptedException {
        try {
            return future.get();
        } catch (ExecutionException e) {
            throw cause(e);
        }
    }

    static <T> T awaitUninterruptibly(CompletableFuture<T> future) {
        try {
            return future.join();
        } catch (CompletionException e) {
            throw cause(e);
        }
    }

    private static RuntimeException cause(Exception wrapper) {
        if (wrapper.getCause() instanceof RuntimeException failure) {
            failure.fillInStackTrace();
            return failure;
        }
        return new IllegalStateException(wrapper);
    }

    /** Waits until a future is done in any way, at most for this time in ns. Returns whether it is. */
    static boolean isDoneWithin(CompletableFuture<?> future, long time) throws InterruptedException {
        try {
            future.get(time, TimeUnit.NANOSECONDS);
            return true;
        } catch (ExecutionException | TimeoutException e) {
            return future.isDone();
        }
    }

    static void awaitAny(CompletableFuture<?>... futures) throws InterruptedException {
        isDoneWithin(CompletableFuture.anyOf(futures), Long.MAX_VALUE);
    }
}
