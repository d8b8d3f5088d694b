package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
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
 * <p>An outage is an {@link UnavailableException}, never the result {@code false}. After a loss, the owner
 * must still unlock. Until then, this client neither gives the lock back nor lets another thread lock it.
 *
 * <p>If the owner takes the lock again after a loss, {@code lock} throws a {@link LockLostException}, and {@code tryLock}
 * returns {@code false}. The thread's next attempt then acquires the lock anew. A leader's loop does not unlock after
 * that result, so a hold that began with {@code tryLock} also ends one lease later. Either end is logged, and a later
 * {@code unlock} of that hold throws a {@link LockLostException}.
 */
public final class ThreadLock implements Lock {
    private record Key(Thread thread, String name) {}

    private static final class Owned {
        final Guard guard;
        final Mode mode;
        int reads;
        int writes;
        /** Whether the outermost level came from {@code tryLock}, as in a leader's loop. */
        boolean beganWithTry;
        /** Whether {@code tryLock} has reported the loss. */
        boolean hasFailedTry;
        /** Ends the hold if both are true. */
        @Nullable
        Timer expiry;

        Owned(Guard guard, Mode mode) {
            this.guard = guard;
            guard.isManaged = true;
            this.mode = mode;
        }

        int count(Mode part) {
            return part == Mode.SHARED ? reads : writes;
        }

        void add(Mode part, int change) {
            if (part == Mode.SHARED) {
                reads = Math.addExact(reads, change);
            } else {
                writes = Math.addExact(writes, change);
            }
        }
    }

    /** Levels that a thread has not unlocked since {@code tryLock} reported their loss. They outlast their hold. */
    private record LostLevels(long count, Loss loss) {}

    /** The locks that threads own through the views of one client. */
    static final class Owners {
        private final Map<Key, Owned> owned = new ConcurrentHashMap<>();

        @SuppressWarnings("ThreadLocalUsage") // An entry must end with its thread or its client.
        private final ThreadLocal<Map<String, LostLevels>> lost = ThreadLocal.withInitial(HashMap::new);
    }

    record Pair(Lock readLock, Lock writeLock) implements ReadWriteLock {}

    private final Owners owners;
    private final String name;
    private final Mode mode;
    private final LockRequest request;

    ThreadLock(Owners owners, String name, Mode mode, LockRequest request) {
        this.owners = owners;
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

    /**
     * Returns whether this thread must unlock. That stays true after a loss, which {@link #hold} shows.
     *
     * @return whether {@link #getHoldCount} is above zero
     */
    public boolean isHeldByCurrentThread() {
        return getHoldCount() > 0;
    }

    /** {@return how often this thread has locked in this mode without unlocking} */
    public int getHoldCount() {
        Owned owned = owned();
        return owned == null ? 0 : owned.count(mode);
    }

    @Override
    public void lock() {
        if (!reenters(false)) {
            keep(request.awaitUninterruptibly(null, Use.BLOCK), false);
        }
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        Threads.checkInterrupt();
        if (!reenters(false)) {
            keep(request.await(null, Use.BLOCK), false);
        }
    }

    @Override
    public boolean tryLock() {
        try {
            return reenters(true) || keep(request.awaitUninterruptibly(Duration.ZERO, Use.BLOCK), true);
        } catch (InUseException | LockLostException e) {
            return false;
        }
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        Duration timeout = Builder.bounded("the timeout", Duration.ofNanos(Math.max(unit.toNanos(time), 0)));
        Threads.checkInterrupt();
        try {
            return reenters(true) || keep(request.await(timeout, Use.BLOCK), true);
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
        try {
            Owned owned = owned();
            if (owned == null) {
                Loss loss = endLostLevel();
                throw loss == null ? notOwned() : new LockLostException(name, loss, "");
            }
            if (owned.count(mode) == 0) {
                throw new IllegalMonitorStateException("'" + name + "': this thread does not own the "
                        + (mode == Mode.SHARED ? "read" : "write") + " lock");
            }
            owned.add(mode, -1);
            if (owned.hasFailedTry) {
                endLostLevel();
            }
            if (owned.reads > 0 || owned.writes > 0) {
                owned.guard.check();
            } else {
                forget(owned);
                owned.guard.close();
            }
        } catch (Error e) {
            request.clerk.failure = e; // Otherwise the client would keep the lock forever.
            throw e;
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
        // The matching unlock must not overflow the stack.
        Headroom.require(Headroom.CALL_FRAMES);
        if (owned.hasFailedTry) {
            forget(owned);
            endWithoutUnlock(owned);
            return false;
        }
        if (!owned.guard.isValid()) {
            owned.hasFailedTry = isTry;
            if (isTry) {
                owners.lost
                        .get()
                        .merge(
                                name,
                                new LostLevels(
                                        (long) owned.reads + owned.writes,
                                        Objects.requireNonNull(owned.guard.state.loss)),
                                (outer, inner) -> new LostLevels(outer.count() + inner.count(), inner.loss()));
            }
            if (isTry && owned.beganWithTry) {
                Key key = key();
                owned.expiry = Timer.after(request.clerk.settings.lease().toNanos(), () -> {
                    owners.owned.remove(key, owned);
                    endWithoutUnlock(owned);
                });
            }
            owned.guard.check();
        }
        if (mode == Mode.EXCLUSIVE && owned.mode == Mode.SHARED) {
            throw new IllegalStateException(
                    "'" + name + "': this thread has the read lock, so it would wait for itself");
        }
        owned.add(mode, 1);
        return true;
    }

    private void endWithoutUnlock(Owned owned) {
        owned.guard.state.release(false);
        request.clerk.log(
                Level.WARNING,
                "the lost hold of '" + name + "' ends without an unlock, because tryLock has returned false",
                null);
    }

    /** Returns null if this thread has no such level. */
    private @Nullable Loss endLostLevel() {
        LostLevels levels = owners.lost.get().remove(name);
        if (levels != null && levels.count() > 1) {
            owners.lost.get().put(name, new LostLevels(levels.count() - 1, levels.loss()));
        }
        return levels == null ? null : levels.loss();
    }

    private boolean keep(Guard guard, boolean isTry) {
        try {
            Owned owned = new Owned(guard, mode);
            owned.beganWithTry = isTry;
            owned.add(mode, 1);
            owners.owned.put(key(), owned);
            return true;
        } catch (Error e) {
            guard.state.release(false);
            throw e;
        }
    }

    private void forget(Owned owned) {
        owners.owned.remove(key());
        if (owned.expiry != null) {
            owned.expiry.cancel();
        }
    }

    private Owned own() {
        Owned owned = owned();
        if (owned == null) {
            throw notOwned();
        }
        return owned;
    }

    private IllegalMonitorStateException notOwned() {
        return new IllegalMonitorStateException("'" + name + "': this thread does not own the lock");
    }

    private @Nullable Owned owned() {
        return owners.owned.get(key());
    }

    private Key key() {
        return new Key(Thread.currentThread(), name);
    }
}
