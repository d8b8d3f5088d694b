package org.example.plumeria;

import org.jspecify.annotations.Nullable;

/** What a lock is acquired for. In a critical section, the library knows when the work ends (C11). */
enum Purpose {
    /** A manual guard, which the application may abandon after a loss. */
    MANUAL,
    /** A critical section on the calling thread. Further calls from that thread are nested in it. */
    SECTION,
    /** A critical section on any thread. */
    ASYNC_SECTION,
    /**
     * A critical section that is never nested. Its try-acquire does not wait for another client to give the lock back.
     */
    TASK;

    /** Returns the calling thread if that thread will run the requested critical section. */
    @Nullable
    Thread runner() {
        return this == SECTION || this == TASK ? Thread.currentThread() : null;
    }
}
