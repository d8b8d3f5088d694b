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
 * A reentrant lock that is owned by a thread. It does not support conditions. If a thread exits without calling
 * {@code unlock}, the client keeps the lock.
 *
 * <p>Within one client, a release happens-before the next successful acquisition of the same name, as it does for
 * critical sections and manual guards. A view cannot transfer its lock.
 *
 * <p>An outage causes an {@link UnavailableException}, never a result of {@code false}. If the lock is lost, the owner
 * must still unlock it. Until then, this client neither gives the lock back nor lets another thread lock it.
 *
 * <p>If the owner re-enters a lost lock, {@code lock} throws a {@link LockLostException}, and {@code tryLock} returns
 * {@code false}. After that result, the thread's next attempt discards the hold and acquires the lock afresh. Because a
 * leader election loop does not unlock after {@code false}, a hold that began with {@code tryLock} is also discarded
 * one lease later. Both cases are logged, and unlocking the discarded hold throws a {@link LockLostException}.
 *
 * <p>If the hold is {@linkplain #outageGrace suspended}, the owner's {@code lock} calls and its final {@code unlock}
 * wait until it is valid again or lost. These waits are interruptible. The owner's {@code tryLock} returns
 * {@code false} immediately, with the same effects as for a lost lock. A successful {@link Hold#confirm()} undoes those
 * effects, as long as the hold has not been discarded.
 */
public final class ThreadLock implements Lock {
    private record Key(Thread thread, String name) {}

    private static final class Owned {
        final Guard guard;
        final Mode mode;
        int reads;
        int writes;
        /** Whether the outermost level was acquired with {@code tryLock}, as in a leader election loop. */
        boolean beganWithTry;
        /** Whether {@code tryLock} has reported the loss. */
        boolean hasFailedTry;
        /** Ends the hold if both flags above are set. */
        @Nullable
        Timer expiry;
        /** The value of {@link OutageGrace#confirmations} when the loss was reported. */
        volatile long confirmationsAtTry;

        Owned(Guard guard, Mode mode) {
            this.guard = guard;
            guard.isManaged = true;
            this.mode = mode;
        }

        boolean isConfirmedAfterTry() {
            OutageGrace outage = guard.state.outage;
            return outage != null && outage.confirmations.get() > confirmationsAtTry;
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

    /**
     * Lock levels that a thread has not unlocked since {@code tryLock} reported their loss. They outlive their hold.
     */
    private record LostLevels(long count, Loss loss) {}

    /** The locks that threads own through one client's views. */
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
     * Returns a view whose holds wait for an outage to end, like {@link LockRequest#outageGrace}.
     *
     * @param grace the grace period, from 1 s to 24 h; zero means none
     * @return a new view with the same owner
     */
    public ThreadLock outageGrace(Duration grace) {
        return new ThreadLock(owners, name, mode, request.outageGrace(grace));
    }

    /**
     * Returns a view whose holds have the given warnings disabled, like {@link LockRequest#allow}.
     *
     * @param warnings the warnings to disable
     * @return a new view with the same owner
     */
    public ThreadLock allow(Warning... warnings) {
        return new ThreadLock(owners, name, mode, request.allow(warnings));
    }

    /**
     * Returns this thread's hold, for reading its token and checking its validity.
     *
     * @return the hold
     * @throws IllegalMonitorStateException if this thread does not own the lock
     */
    public Hold hold() {
        return requireOwned().guard;
    }

    /**
     * Returns whether this thread must unlock. This remains true after the lock is lost; use {@link #hold} to detect
     * that.
     *
     * @return whether {@link #getHoldCount} is above zero
     */
    public boolean isHeldByCurrentThread() {
        return getHoldCount() > 0;
    }

    /** {@return how many times this thread has locked in this mode without unlocking} */
    public int getHoldCount() {
        Owned owned = owned();
        return owned == null ? 0 : owned.count(mode);
    }

    @Override
    public void lock() {
        if (!reenters(false)) {
            keep(request.awaitUninterruptibly(null, Purpose.SECTION), false);
        }
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        checkInterrupt();
        try {
            if (reenters(false)) {
                return;
            }
        } catch (UnavailableException e) {
            Threads.checkInterrupt();
            throw e;
        }
        keep(request.await(null, Purpose.SECTION), false);
    }

    @Override
    public boolean tryLock() {
        try {
            return reenters(true) || keep(request.awaitUninterruptibly(Duration.ZERO, Purpose.SECTION), true);
        } catch (InUseException | LockLostException e) {
            return false;
        }
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        Duration timeout = Builder.boundedDuration("the timeout", Duration.ofNanos(Math.max(unit.toNanos(time), 0)));
        checkInterrupt();
        try {
            return reenters(true) || keep(request.await(timeout, Purpose.SECTION), true);
        } catch (InUseException | LockLostException e) {
            return false;
        }
    }

    /** Re-entering is not an acquisition, so it produces no event. */
    private void checkInterrupt() throws InterruptedException {
        if (Thread.currentThread().isInterrupted() && !isHeldByCurrentThread()) {
            request.checkInterrupt();
        }
        Threads.checkInterrupt();
    }

    /**
     * Decrements this thread's hold count, and releases the lock when no holds remain.
     *
     * @throws IllegalMonitorStateException if this thread does not own the lock
     * @throws LockLostException if the lock was lost; the hold count is decremented anyway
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
            undoFailedTryIfConfirmed(owned);
            owned.add(mode, -1);
            if (owned.hasFailedTry) {
                endLostLevel();
            }
            if (owned.reads > 0 || owned.writes > 0) {
                owned.guard.state.checkNotLost("");
            } else {
                forget(owned);
                owned.guard.state.finish();
                owned.guard.close();
            }
        } catch (Error e) {
            request.clerk.failure = e; // Otherwise the client would keep the lock forever.
            throw e;
        }
    }

    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock does not support conditions");
    }

    private boolean reenters(boolean isTry) {
        Owned owned = owned();
        if (owned == null) {
            return false;
        }
        // The matching unlock must not overflow the stack.
        Headroom.require(Headroom.CALL_FRAMES);
        undoFailedTryIfConfirmed(owned);
        if (owned.hasFailedTry) {
            forget(owned);
            endWithoutUnlock(owned);
            return false;
        }
        HoldState state = owned.guard.state;
        if (isTry && !state.isValidForApplication()) {
            onFailedTry(owned);
            throw LockLostException.suspended(name); // The try only reports false.
        } else if (!isTry && !state.isValid()) {
            state.confirmUnlessInterrupted();
        }
        if (mode == Mode.EXCLUSIVE && owned.mode == Mode.SHARED) {
            throw new IllegalStateException("'" + name
                    + "': this thread holds the read lock, so it would wait for itself; release the read lock first");
        }
        owned.add(mode, 1);
        return true;
    }

    private void onFailedTry(Owned owned) {
        owned.hasFailedTry = true;
        OutageGrace outage = owned.guard.state.outage;
        owned.confirmationsAtTry = outage == null ? 0 : outage.confirmations.get();
        Loss loss = Objects.requireNonNullElse(owned.guard.state.loss, Loss.LEASE_ENDED);
        owners.lost
                .get()
                .merge(
                        name,
                        new LostLevels((long) owned.reads + owned.writes, loss),
                        (outer, inner) -> new LostLevels(outer.count() + inner.count(), inner.loss()));
        if (owned.beganWithTry) {
            Key key = key();
            owned.expiry = Timer.after(request.clerk.settings.lease().toNanos(), () -> {
                if (!owned.isConfirmedAfterTry()) {
                    owners.owned.remove(key, owned);
                    endWithoutUnlock(owned);
                }
            });
        }
    }

    private void undoFailedTryIfConfirmed(Owned owned) {
        if (owned.hasFailedTry && owned.isConfirmedAfterTry()) {
            owned.hasFailedTry = false;
            for (long level = (long) owned.reads + owned.writes; level > 0; level--) {
                endLostLevel();
            }
            if (owned.expiry != null) {
                owned.expiry.cancel();
            }
        }
    }

    private void endWithoutUnlock(Owned owned) {
        owned.guard.state.release(false);
        request.clerk.log(
                Level.WARNING,
                "the lock '" + name + "' was lost and tryLock() returned false, so it was released without an "
                        + "unlock() call; stop any work that relies on it",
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

    private Owned requireOwned() {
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
