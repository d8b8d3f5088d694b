package org.example.plumeria;

import org.jspecify.annotations.Nullable;

/** How a program uses a lock. In a block, the library knows when the work ends (C11). */
enum Use {
    /** The program has a guard, and may abandon it after a loss. */
    BARE,
    /** A block on the calling thread. A further call of that thread is nested in it. */
    BLOCK,
    /** A block on any thread. */
    ASYNC_BLOCK,
    /** A block that is never nested. Its try does not wait for another client to give the lock back. */
    TASK;

    /** Returns the calling thread if it runs the block that it requests. */
    @Nullable
    Thread runner() {
        return this == BLOCK || this == TASK ? Thread.currentThread() : null;
    }
}
