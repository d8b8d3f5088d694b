package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.SortedMap;
import org.example.plumeria.wire.Command;
import org.jspecify.annotations.Nullable;

/**
 * A waiter for a single lock or a lock set.
 *
 * <p>A lock set joins the local queues of all its locks in one step, so any two sets are in the same order in every
 * queue. Once it is first in all of them and the session holds none of the locks, a single request asks for them all
 * (L19).
 */
sealed class LockWaiter extends Waiter<Guard> permits Claim {
    private static final String STUCK_MESSAGE =
            "gave up waiting for a critical section in this client that lost the lock but is still running "
                    + "(possible deadlock). Make that critical section stop when the lock is lost, "
                    + "and retry from outside it, or set a timeout to wait longer";

    final Caching caching;
    private final SortedMap<String, Mode> modes;
    final List<LocalLock> locks = new ArrayList<>(1);
    /** Number of the request for the whole set, or 0. */
    long number;
    /** Whether this critical section counts as nested in a stale one. */
    private boolean isNested;

    private boolean hasWarnedOfStaleSection;
    /** Null unless this is a try-acquire that queries the holders. */
    private @Nullable Inquiry inquiry;

    LockWaiter(Clerk clerk, SortedMap<String, Mode> modes, Caching caching, @Nullable Duration maxHold) {
        super(clerk, modes.firstKey(), maxHold);
        this.modes = modes;
        this.caching = caching;
    }

    @Override
    Collection<String> names() {
        return modes.keySet();
    }

    @Override
    List<PendingTries.Target> targets() {
        return modes.entrySet().stream()
                .map(wanted -> new PendingTries.Target(wanted.getKey(), new PendingTries.OfLock(wanted.getValue())))
                .toList();
    }

    /** Reports the lock that is known to be in use. For a lock set, the member does not say which one that is. */
    @Override
    InUseException inUse() {
        for (LocalLock lock : locks) {
            if (lock.hasConflictingUser(mode(lock))) {
                return new InUseException(lock.name, "the lock is held elsewhere in this client");
            }
        }
        return isSet()
                ? new InUseException(name, "at least one of the locks " + names() + " is in use")
                : super.inUse();
    }

    boolean isSet() {
        return modes.size() > 1;
    }

    Mode mode(LocalLock lock) {
        return isSet()
                ? Objects.requireNonNull(modes.get(lock.name))
                : modes.values().iterator().next();
    }

    @Override
    void join() {
        List<HoldState> lost = new ArrayList<>();
        modes.keySet().forEach(wanted -> lost.addAll(clerk.lock(wanted).staleSections));
        isNested = !lost.isEmpty()
                && purpose != Purpose.TASK
                && lost.stream().anyMatch(section -> section.runner == Thread.currentThread());
        enqueue();
        // A task needs no questions, because it fails as soon as it is queued.
        if (poller != null && !result.isDone()) {
            poller.begin(this);
        } else if (isTry && purpose != Purpose.TASK && !result.isDone()) {
            inquiry = new Inquiry(this);
            if (asksBeforeAcquire()) {
                inquiry.askBeforeAcquire();
            }
        }
        if (blocksCaller) {
            locks.forEach(this::warnOfOwnSection);
        }
        if (lost.isEmpty() || result.isDone() || hasTimeout || passesStaleSections()) {
            return;
        }
        // Asynchronous work can continue on any thread, so this call may be part of it, and would then wait for itself.
        if (lost.stream().allMatch(section -> section.purpose == Purpose.ASYNC_SECTION)) {
            clerk.after(clerk.settings.lease().toNanos(), this::failIfStuck);
        }
    }

    /** A grant that the session already has may satisfy the try-acquire without any call. */
    boolean asksBeforeAcquire() {
        return isSet() || locks.get(0).grant == null;
    }

    boolean awaitsFirstAnswer() {
        return inquiry != null && inquiry.delaysAcquire;
    }

    /** This is not an error, because a maximum hold time or another thread can end the enclosing acquisition. */
    private void warnOfOwnSection(LocalLock lock) {
        if (!lock.hasConflictingUser(mode(lock))) {
            return;
        }
        Grant held = lock.heldGrant();
        boolean isOwn = held.mode == Mode.EXCLUSIVE
                ? isCallersSection(held.lastUser)
                : clerk.holds().stream().anyMatch(hold -> isCallersSection(hold) && hold.locks.contains(lock));
        if (isOwn) {
            clerk.log(
                    Level.WARNING,
                    "'" + lock.name + "': the thread '" + Thread.currentThread().getName()
                            + "' would wait forever for a lock that it already holds; use client.lock(name), which is reentrant",
                    null);
        }
    }

    private static boolean isCallersSection(@Nullable HoldState hold) {
        return hold != null && hold.loss == null && hold.runner == Thread.currentThread();
    }

    private void failIfStuck() {
        if (locks.stream().anyMatch(lock -> !lock.staleSections.isEmpty())) {
            fail(new InUseException(name, STUCK_MESSAGE));
        }
    }

    void enqueue() {
        locks.clear();
        modes.keySet().forEach(wanted -> locks.add(clerk.lock(wanted)));
        for (LocalLock lock : locks) {
            lock.waiters.add(this);
            lock.uninformedWaiters.add(this);
            clerk.markDirty(lock);
        }
        if (isTry && locks.stream().anyMatch(this::hasUserThatFailsTry)) {
            fail(inUse());
        } else {
            clerk.sections.excludeIfNeeded(this);
        }
    }

    /** A job waits for any local user other than a run. */
    private boolean hasUserThatFailsTry(LocalLock lock) {
        return lock.hasConflictingUser(mode(lock))
                && !lock.isHeldTentatively()
                && (poller == null || lock.isHeldByRun());
    }

    /** Whether this is a manual acquire, or a critical section that counts as nested in a stale one. */
    boolean passesStaleSections() {
        return purpose == Purpose.MANUAL
                || isNested
                || (purpose == Purpose.SECTION
                        && locks.stream()
                                .flatMap(lock -> lock.staleSections.stream())
                                .anyMatch(section -> section.runner == runner));
    }

    void warnOfStaleSection() {
        if (!hasWarnedOfStaleSection) {
            hasWarnedOfStaleSection = true;
            clerk.log(
                    Level.WARNING,
                    "the lock '" + name + "' is in use by a critical section in this client that lost the lock "
                            + "but is still running; make it stop when the lock is lost",
                    null);
        }
    }

    boolean isBlockedByStaleSection() {
        for (LocalLock lock : locks) {
            for (HoldState section : lock.staleSections) {
                if (mode(lock) == Mode.EXCLUSIVE || section.mode(lock) == Mode.EXCLUSIVE) {
                    return !passesStaleSections();
                }
            }
        }
        return false;
    }

    /** The waiters queued behind a lock set are told as well. */
    @Override
    void onInUse() {
        if (isSet() && !isKnownInUse) {
            locks.forEach(clerk::markDirty);
        }
        if (inquiry != null && !isKnownInUse) {
            inquiry.onQueued();
        }
        if (poller != null && !isKnownInUse) {
            poller.onQueued();
        }
        super.onInUse();
        if (purpose == Purpose.TASK && !locks.get(0).isInHook) {
            fail(inUse());
        }
    }

    @Override
    void leave() {
        if (inquiry != null) {
            inquiry.end();
        }
        if (poller != null) {
            poller.end(result.failure() == null);
        }
        clerk.sections.forget(this);
        for (LocalLock lock : locks) {
            lock.waiters.remove(this);
            lock.uninformedWaiters.remove(this);
            clerk.markDirty(lock);
        }
    }

    /** Starts the acquisition if all grants allow it, and returns whether it started. */
    boolean tryStart() {
        for (LocalLock lock : locks) {
            if (!lock.admits(mode(lock), caching) || (isSet() && lock.heldGrant().requestNumber != number)) {
                return false;
            }
        }
        for (LocalLock lock : locks) {
            lock.onStarted(caching);
            lock.heldGrant().waitTime = clerk.now - startedAt;
        }
        if (inquiry != null) {
            inquiry.onAcquired();
        }
        leave();
        Guard guard = new Guard(clerk, locks, caching);
        guard.isClaimed = hasClaimed();
        grant(guard);
        return true;
    }

    /** Whether this waiter's ticket has obtained the current grant. */
    boolean hasClaimed() {
        return false;
    }

    /** Whether the request for the set can be sent. */
    boolean isSetReadyToSend() {
        return locks.stream().allMatch(lock -> this == lock.front() && lock.isBlank());
    }

    List<Command.Wanted> wanted() {
        return locks.stream()
                .map(lock -> new Command.Wanted(lock.name, mode(lock) == Mode.EXCLUSIVE))
                .toList();
    }

    Outbox.Entry requestSet(Outbox outbox) {
        locks.forEach(lock -> lock.hasPendingRequest = true);
        Outbox.Entry entry = outbox.number(Command.acquireAll(wanted()), (asked, outcome) -> {
            for (LocalLock lock : locks) {
                lock.hasPendingRequest = false;
                lock.onAcquire(new LocalLock.Place(asked, mode(lock), true), outcome);
                clerk.markDirty(lock);
            }
            if (outcome.isRefusal()) {
                fail(RefusedException.of(name, outcome));
            }
        });
        number = entry.request.number();
        return entry;
    }

    @Override
    List<LocalLock> acquires() {
        return locks;
    }

    /**
     * Called when one lock has lost its place or grant. The other locks give up theirs, and the set is requested again.
     */
    void abandonSetRequest() {
        number = 0;
        locks.forEach(clerk::markDirty);
    }
}
