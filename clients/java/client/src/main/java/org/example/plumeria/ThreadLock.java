package org.example.plumeria;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;
import org.jspecify.annotations.Nullable;

/**
 * A lock that a thread owns, and can take again. It has no conditions. If a thread ends without {@code unlock},
 * the client keeps the lock.
 *
 * <p>An outage is an {@link UnavailableException}, never the result {@code false}. If the owner takes the lock again
 * after a loss, {@code lock} throws a {@link LockLostException}. {@code tryLock} returns {@code false} and
 * forgets the dead hold, so the next call acquires the lock anew.
 */
public final class ThreadLock implements Lock {
    private record Key(Thread thread, String name) {}

    private static final class Owned {
        final Guard guard;
        final Mode mode;
        int depth = 1;

        Owned(Guard guard, Mode mode) {
            this.guard = guard;
            this.mode = mode;
        }
    }

    /** The locks that threads own through the views of one client. */
    static final class Owners {
        private final Map<Key, Owned> owned = new ConcurrentHashMap<>();
    }

    record Pair(Lock readLock, Lock writeLock) implements ReadWriteLock {}

    private final Map<Key, Owned> owners;
    private final String name;
    private final Mode mode;
    private final LockRequest request;

    ThreadLock(Owners owners, String name, Mode mode, LockRequest request) {
        this.owners = owners.owned;
        this.name = name;
        this.mode = mode;
        this.request = request;
    }

    /**
     * Returns the hold of this thread, for its token and its validity.
     *
     * @return the hold
     * @throws IllegalMonitorStateException if this thread does not own the lock
     */
    public Hold hold() {
        return own().guard;
    }

    @Override
    public void lock() {
        if (!reenters(false)) {
            keep(request.awaitUninterruptibly(null));
        }
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        if (!reenters(false)) {
            keep(request.acquire());
        }
    }

    @Override
    public boolean tryLock() {
        try {
            return reenters(true) || keep(request.awaitUninterruptibly(Duration.ZERO));
        } catch (InUseException | LockLostException e) {
            return false;
        }
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        try {
            return reenters(true) || keep(request.acquire(Duration.ofNanos(Math.max(unit.toNanos(time), 0))));
        } catch (InUseException | LockLostException e) {
            return false;
        }
    }

    /**
     * Ends one level of this thread's use.
     *
     * @throws IllegalMonitorStateException if this thread does not own the lock
     * @throws LockLostException if the lock was lost; the level ends all the same
     */
    @Override
    public void unlock() {
        Owned owned = own();
        if (--owned.depth > 0) {
            owned.guard.check();
        } else {
            owners.remove(key());
            owned.guard.close();
        }
    }

    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    private boolean reenters(boolean isTry) {
        Owned owned = owned();
        if (owned == null) {
            return false;
        }
        if (isTry && !owned.guard.isValid()) {
            owners.remove(key());
            owned.guard.close();
        }
        owned.guard.check();
        if (mode == Mode.EXCLUSIVE && owned.mode == Mode.SHARED) {
            throw new IllegalStateException(
                    "'" + name + "': this thread has the read lock, so it would wait for itself");
        }
        owned.depth++;
        return true;
    }

    private boolean keep(Guard guard) {
        owners.put(key(), new Owned(guard, mode));
        return true;
    }

    private Owned own() {
        Owned owned = owned();
        if (owned == null) {
            throw new IllegalMonitorStateException("'" + name + "': this thread does not own the lock");
        }
        return owned;
    }

    private @Nullable Owned owned() {
        return owners.get(key());
    }

    private Key key() {
        return new Key(Thread.currentThread(), name);
    }
}
