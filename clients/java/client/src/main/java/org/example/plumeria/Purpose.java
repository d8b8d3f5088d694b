package org.example.plumeria;

import org.jspecify.annotations.Nullable;

/** How a program uses a lock. In a critical section, the library knows when the work ends (C11). */
enum Purpose {
    /** The program has a guard, and may abandon it after a loss. */
    MANUAL,
    /** A critical section on the calling thread. A further call of that thread is nested in it. */
    SECTION,
    /** A critical section on any thread. */
    ASYNC_SECTION,
    /** A critical section that is never nested. Its try does not wait for another client to give the lock back. */
    TASK;

    /** Returns the calling thread if it runs the critical section that it requests. */
    @Nullable
    Thread runner() {
        return this == SECTION || this == TASK ? Thread.currentThread() : null;
    }
}
