package org.example.plumeria;

/** How a program uses a lock. In a block, the library knows when the work ends (C11). */
enum Use {
    /** The program has a guard, and may abandon it after a loss. */
    BARE,
    /** A block on the calling thread. A further call of that thread is nested in it. */
    BLOCK,
    /** A block on any thread. */
    ASYNC_BLOCK,
    /** A block that is never nested. Its try does not wait for another client to give the lock back. */
    TASK
}
