package org.example.plumeria;

import java.util.concurrent.atomic.AtomicReferenceFieldUpdater;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * A mutex that cannot be left locked by an error. The JVM releases a monitor even when the stack is full, whereas a
 * call to {@code unlock} would fail.
 *
 * <p>A monitor wakes only one waiter. If that is a virtual thread without a free carrier, all other waiters stall and
 * the lease would expire. Virtual threads therefore queue on a separate monitor, so that at most two threads compete
 * for {@link #owner}.
 */
final class Mutex {
    private static final AtomicReferenceFieldUpdater<Mutex, Thread> OWNER =
            AtomicReferenceFieldUpdater.newUpdater(Mutex.class, Thread.class, "owner");
    /** Number of spins before the first pause, enough to outlast a typical clerk step. */
    private static final int SPINS_MAX = 200;

    private static final long PAUSE_NS = 20_000;

    private final Object platformQueue = new Object();
    private final Object virtualQueue = new Object();
    private volatile @Nullable Thread owner;

    boolean isHeldByCurrentThread() {
        return owner == Thread.currentThread();
    }

    /** Runs the work under the mutex, which is not reentrant. */
    <T> T run(Supplier<T> work) {
        Thread self = Thread.currentThread();
        synchronized (self.isVirtual() ? virtualQueue : platformQueue) {
            for (int spins = 0; !OWNER.compareAndSet(this, null, self); spins++) {
                if (spins < SPINS_MAX) {
                    Thread.onSpinWait();
                } else {
                    LockSupport.parkNanos(this, PAUSE_NS);
                }
            }
            try {
                return work.get();
            } finally {
                owner = null;
            }
        }
    }
}
