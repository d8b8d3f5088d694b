package org.example.plumeria;

import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/**
 * The thread that writes to the current link. It outlives the links, so a failover does not need to start a new thread.
 */
final class Writer {
    private final Clerk clerk;
    private @Nullable Thread thread;
    private volatile boolean hasWork;

    Writer(Clerk clerk) {
        this.clerk = clerk;
    }

    void start() {
        thread = Threads.start("writer", () -> clerk.runOrClose(this::run));
    }

    void wake() {
        hasWork = true;
    }

    /** Call it after a step. A thread that wakes during the step would only wait for the mutex. */
    void unparkIfDue() {
        if (hasWork && thread != Thread.currentThread()) {
            LockSupport.unpark(thread);
        }
    }

    private void run() {
        while (!clerk.isStopped) {
            hasWork = false;
            Link link = clerk.link;
            if (link != null) {
                link.write();
            }
            while (!hasWork && !clerk.isStopped) {
                Thread.interrupted(); // Only closing the client ends this thread.
                LockSupport.park(this);
            }
        }
    }
}
