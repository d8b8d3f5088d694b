package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Queue;
import java.util.SequencedSet;
import java.util.Set;
import java.util.concurrent.Executor;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.function.Supplier;
import org.example.plumeria.Listener.Change;
import org.example.plumeria.wire.Notice;
import org.jspecify.annotations.Nullable;

/**
 * All of a client's state. Waiters belong to the client and outlive a session, while grants and queue places belong to
 * a session.
 *
 * <p>Invariants:
 *
 * <ul>
 *   <li>One mutex guards this object and everything it refers to. Code that holds it never blocks or calls the
 * application.
 *   <li>Each step starts by reading the clocks and expiring the lease if it has run out. Safety therefore never depends
 *       on a timer, and a late renewal cannot revive a lost hold (L10).
 *   <li>A hold is valid only while the lease is live and its grant is neither released nor forced.
 *   <li>A step either returns normally or throws a {@link PlumeriaException}. Any other failure may have left a change
 *       half done, so it closes the client (C12).
 * </ul>
 *
 * <p>Times are in ns.
 */
final class Clerk {
    static final long MS = 1_000_000;
    static final long SECOND = 1000 * MS;
    /** How long a try-acquire or query waits for a primary. The wait is extended in a slow cluster. */
    static final long ANSWER_WAIT = 5 * SECOND;

    private static final long ORIGIN = System.nanoTime();
    private static final System.Logger LOGGER = System.getLogger("org.example.plumeria");

    final Settings settings;
    final Executor callbacks = Threads.withCurrentLoader(Threads.CALLBACKS);
    private final Mutex mutex = new Mutex();
    /** Completes on the next write or outcome, or when a link or hold ends. Null if no thread is waiting for it. */
    private @Nullable Promise<Boolean> progress;

    final Map<String, LocalLock> locks = new HashMap<>();
    /** Pending claims. They are too rare to deserve a field in every lock. */
    final Map<LocalLock, List<Claim>> claims = new HashMap<>();
    /** Locks that are held in shared mode while another session is waiting for them. */
    final Set<LocalLock> yieldingLocks = new LinkedHashSet<>();

    final Set<Waiter<?>> waiters = new LinkedHashSet<>();
    final Set<PermitWaiter> permits = new LinkedHashSet<>();
    /**
     * A try-acquire must not fail because of the client's own releases, so it waits for earlier ones to finish. A
     * semaphore's line holds the permits whose release is still unanswered, and the try-acquires behind them. A line is
     * never empty.
     */
    final Map<String, SequencedSet<PermitWaiter>> permitQueues = new HashMap<>();
    /** Callers that are waiting for a session. */
    final Set<Promise<Boolean>> sessionWaiters = new LinkedHashSet<>();

    /** Number of successful try-acquires since the last failed one, not counting those on cached locks. */
    long successfulTries;

    final Refusals refusals = new Refusals();
    /** Number of running {@link HolderLookup}s. */
    int holderLookups;

    final PendingTries tries = new PendingTries();
    final Queries queries = new Queries(this);
    final Sections sections = new Sections(this);
    final Mistakes mistakes = new Mistakes(this);
    final LongWaits longWaits = new LongWaits(this);
    final Cache cache;
    final Events events;
    final Hooks hooks;
    final Pace pace;
    final Keeper keeper;
    final Ticker ticker;
    final Writer writer = new Writer(this);

    /** The clock readings at the start of the step. */
    long now;

    long wall;
    /** Number of waiters that have arrived so far. */
    long arrivals;
    /** Highest token or session id seen so far, across all sessions. */
    long greatestToken;

    volatile @Nullable Session session;

    volatile @Nullable Link link;
    /** The error that closed the client. The next step cleans up after it. */
    volatile @Nullable Throwable failure;
    /** Whether the lease is valid. If it is not, no acquisition starts and no hook runs. */
    boolean isLive;

    boolean isClosing;
    volatile boolean isStopped;
    private boolean isStarted;
    long sessionEndedAt;
    /** Head of the list of holds that count as users. */
    private @Nullable HoldState firstHold;

    private final Queue<LocalLock> dirtyLocks = new ArrayDeque<>();

    Clerk(Settings settings) {
        this.settings = settings;
        cache = new Cache(this);
        events = new Events(this);
        hooks = new Hooks(this, settings.onRevoke());
        pace = new Pace(settings.lease().toNanos());
        keeper = new Keeper(this);
        ticker = new Ticker(this);
    }

    static long mono() {
        return System.nanoTime() - ORIGIN;
    }

    void step(Runnable work) {
        get(() -> {
            work.run();
            return true;
        });
    }

    /** Runs one step under the mutex. If the stack is nearly full, it fails before changing anything. */
    <T> T get(Supplier<T> work) {
        if (!mutex.isHeldByCurrentThread()) {
            Headroom.require(Headroom.CALL_FRAMES);
        }
        return getOrClose(work);
    }

    /** Like {@link #get} but without the stack check, for a step that must be fast or must not be skipped. */
    <T> T getOrClose(Supplier<T> work) {
        if (mutex.isHeldByCurrentThread()) {
            return work.get();
        }
        try {
            return mutex.run(() -> runStep(work));
        } finally {
            writer.unparkIfDue();
            // Every step starts by cleaning up after a failure, so an empty step is enough. The timer retries its own
            // failed steps.
            if (failure != null && !isStopped && !Threads.isVital()) {
                after(0, () -> {});
            }
        }
    }

    private <T> T runStep(Supplier<T> work) {
        try {
            if (failure != null && !isStopped) {
                Closing.afterFailure(this);
            }
            readClocks();
            try {
                return work.get();
            } finally {
                settle();
            }
        } catch (PlumeriaException e) {
            throw e;
        } catch (RuntimeException | Error e) {
            // Any method call could fail at this point.
            if (failure == null) {
                failure = e;
            }
            throw e;
        }
    }

    /** Runs a step later, unless the client has stopped by then. */
    Timer after(long delay, Runnable work) {
        return Timer.at(
                now + delay,
                () -> step(() -> {
                    if (!isStopped) {
                        work.run();
                    }
                }));
    }

    /** Runs work outside a step, and closes the client if it fails, because the client cannot continue without it. */
    void runOrClose(Runnable work) {
        try {
            work.run();
        } catch (RuntimeException | Error e) {
            if (failure == null) {
                failure = e;
            }
            // Even an empty step cleans up after the failure.
            step(() -> {});
        }
    }

    /** Whether the lease is valid at the given monotonic time. This does not need the mutex. */
    boolean isLeaseValid(long mono) {
        Session current = session;
        return failure == null
                && current != null
                && current.lease.remaining(mono, settings.wallClockMs().getAsLong() * MS) > 0;
    }

    /** Reads the clocks for this step, and expires the lease if it has run out. */
    private void readClocks() {
        now = mono();
        wall = settings.wallClockMs().getAsLong() * MS;
        if (!isLive) {
            return;
        }
        Session current = openSession();
        if (current.lease.hasNewWallOffset(now, wall)) {
            current.lease = current.lease.withWallOffset(mono(), wall);
            ticker.scheduleSoon();
        }
        long left = current.lease.remaining(now, wall);
        if (left <= 0) {
            isLive = false;
            ticker.scheduleSoon();
            events.onChange(Change.SUSPENDED);
            for (HoldState hold : holds()) {
                // If the wall clock has jumped, users still get the rest of the lease to stop.
                hold.guaranteedUntil = Math.max(hold.guaranteedUntil, current.lease.deadline());
                hold.onLeaseExpired(-left);
            }
            log(
                    Level.WARNING,
                    "session " + current.id + " is suspended because its lease expired; "
                            + "do not rely on its locks while the client tries to renew the lease",
                    null);
        }
    }

    /** Waits outside a step until the condition holds or the given time has passed. Ignores interrupts. */
    boolean await(long time, BooleanSupplier condition) {
        for (long began = mono(); ; ) {
            Optional<Promise<Boolean>> next = getOrClose(() -> {
                if (condition.getAsBoolean()) {
                    return Optional.empty();
                }
                progress = progress == null ? new Promise<>() : progress;
                return Optional.of(progress);
            });
            long left = time - (mono() - began);
            if (next.isEmpty() || left <= 0) {
                return next.isEmpty();
            }
            next.get().awaitUninterruptibly(left);
        }
    }

    void onProgress() {
        if (progress != null) {
            progress.complete(true);
            progress = null;
        }
    }

    void log(Level level, String message, @Nullable Throwable cause) {
        Threads.LOGS.execute(() -> LOGGER.log(level, message, cause));
    }

    Session openSession() {
        return Objects.requireNonNull(session);
    }

    long leaseLeft() {
        return session == null ? 0 : Math.max(session.lease.remaining(now, wall), 0);
    }

    long margin() {
        return session == null ? 0 : session.lease.margin();
    }

    /** Whether a primary is responding, as far as the client knows. */
    boolean isServed() {
        return isLive && link != null && !link.isSuspect();
    }

    State state() {
        if (isClosing) {
            return State.CLOSED;
        }
        if (!isStarted) {
            return State.IDLE;
        }
        return isServed() ? State.CONNECTED : State.DISCONNECTED;
    }

    long answerTimeout() {
        return pace.timeout(ANSWER_WAIT)
                + (session == null ? settings.connectTimeout().toNanos() : 0);
    }

    /** Returns the error for a call that no primary served. If the cluster is full, its cause identifies the limit. */
    PlumeriaException unavailable(String name, boolean isTimeout) {
        String failures = keeper.route.failures();
        UnavailableException failure = new UnavailableException(name, failures, isTimeout, keeper.route.connectHint());
        if (keeper.route.hasMetLimit()) {
            failure.initCause(new LimitException(name, failures));
        }
        return failure;
    }

    ClosedException closed(String name) {
        return new ClosedException(name, failure);
    }

    /** Checks that the client accepts new work. From the first call on, the client maintains a session. */
    void start(String name) {
        if (isClosing) {
            throw closed(name);
        }
        TestHooks.checkCluster(settings, name);
        ticker.scheduleSoon();
        if (!isStarted) {
            isStarted = true;
            writer.start();
            keeper.start();
        }
    }

    /** Settling removes the state again if it is not needed. */
    LocalLock lock(String name) {
        return locks.computeIfAbsent(name, _ -> new LocalLock(this, name));
    }

    void markDirty(LocalLock lock) {
        if (!lock.isDirty) {
            lock.isDirty = true;
            dirtyLocks.add(lock);
        }
    }

    void settle() {
        if (failure != null) {
            return;
        }
        boolean hasChanged = !dirtyLocks.isEmpty();
        for (LocalLock lock; (lock = dirtyLocks.poll()) != null; ) {
            lock.isDirty = false;
            lock.settle();
        }
        if (isClosing && hasChanged) {
            onProgress();
        }
    }

    /**
     * Returns the requester's place in the outbox. Without a session it has no place, and the next session settles it.
     */
    Outbox.Due setDue(Outbox.Requester requester, Outbox.Due before, Outbox.Due due) {
        if (session != null && due != before) {
            session.outbox.move(requester, before, due);
            writer.wake();
        }
        return session == null ? Outbox.Due.NONE : due;
    }

    void add(HoldState hold) {
        hold.countsAsUser = true;
        hold.next = firstHold;
        if (firstHold != null) {
            firstHold.previous = hold;
        }
        firstHold = hold;
    }

    void remove(HoldState hold) {
        hold.countsAsUser = false;
        if (hold.previous != null) {
            hold.previous.next = hold.next;
        } else {
            firstHold = hold.next;
        }
        if (hold.next != null) {
            hold.next.previous = hold.previous;
        }
        hold.previous = hold.next = null;
        if (isClosing || hold.purpose != Purpose.MANUAL) {
            onProgress();
        }
    }

    List<HoldState> holds() {
        List<HoldState> all = new ArrayList<>();
        for (HoldState hold = firstHold; hold != null; hold = hold.next) {
            all.add(hold);
        }
        return all;
    }

    /** Whether the application has a valid guard that conflicts with this mode (L45). */
    boolean hasConflictingGuard(String name, Mode mode) {
        LocalLock lock = locks.get(name);
        if (lock == null || !lock.hasConflictingUser(mode)) {
            return false;
        }
        Grant grant = lock.heldGrant();
        if (grant.lastUser != null && grant.lastUser.isInUse()) {
            return true;
        }
        // Only a shared grant can have other users. Keeping a list of them would slow down every acquisition of a
        // cached lock.
        return grant.mode == Mode.SHARED
                && holds().stream().anyMatch(hold -> hold.grants.contains(grant) && hold.isInUse());
    }

    /** The primary blocks a forcibly released lock for the current lease, so its users have that long to stop (L23). */
    void force(Predicate<HoldState> isForced) {
        for (HoldState hold : holds()) {
            if (isForced.test(hold)) {
                hold.guaranteedUntil =
                        Math.max(hold.guaranteedUntil, openSession().lease.deadline());
                hold.lose(Loss.FORCED);
            }
        }
    }

    /** Returns whether the notices included a revoke that the client had not seen before. */
    boolean onNotices(List<Notice> notices) {
        boolean isNews = false;
        for (Notice notice : notices) {
            if (notice.kind() == Notice.Kind.PERMIT_GRANTED || notice.kind() == Notice.Kind.PERMIT_FORCED) {
                // The client only forgets a permit after releasing it, which also acknowledges a forced release.
                PermitWaiter permit = openSession().permits.get(notice.acquire());
                if (permit != null) {
                    permit.onNotice(notice);
                }
            } else if (notice.kind() != Notice.Kind.RECOVER) {
                LocalLock lock = lock(notice.name());
                Grant grant = lock.grant;
                isNews |= notice.kind() == Notice.Kind.REVOKE
                        && grant != null
                        && grant.token == notice.token()
                        && !grant.isWanted;
                lock.onNotice(notice);
            }
        }
        return isNews;
    }

    /** Measures the lease from the time when the answered request was sent (L2). */
    void onRenewed(Lease renewed) {
        Session current = openSession();
        if (renewed.startMono() >= current.lease.startMono()) {
            current.lease = renewed;
        }
        if (!isLive && renewed.remaining(now, wall) > 0 && !current.isAbandoned) {
            isLive = true;
            if (current.hasBegun) {
                events.onChange(Change.RESUMED);
            }
            current.hasBegun = true;
            writer.wake();
            OutageGrace.resumeAll(this);
            locks.values().forEach(this::markDirty);
            List.copyOf(permits).forEach(PermitWaiter::settle);
            List.copyOf(sessionWaiters).forEach(caller -> caller.complete(true));
        }
    }

    /** Fails all waiting callers. */
    void failWaiters(Function<String, RuntimeException> failure) {
        List.copyOf(waiters).forEach(waiter -> waiter.fail(failure.apply(waiter.name)));
        List.copyOf(sessionWaiters).forEach(caller -> caller.fail(failure.apply("")));
    }

    /**
     * Fails all calls unless the client has a session. A client with a session keeps trying, since the operator may fix
     * the problem.
     */
    void refuseWithoutSession(Function<String, RuntimeException> failure) {
        if (session == null) {
            failWaiters(failure);
            queries.failAll(failure);
        }
    }

    /** Ends the session locally. Waiters carry over to the next session. */
    void endSession(String why) {
        Session ended = session;
        if (ended == null) {
            return;
        }
        session = null;
        sessionEndedAt = now;
        if (link != null) {
            link.end(new IOException(why));
        }
        keeper.startOver();
        ticker.scheduleSoon();
        isLive = false;
        if (!isClosing) {
            events.onChange(Change.LOST);
        }
        for (HoldState hold : holds()) {
            hold.invalidate(isClosing ? Loss.CLOSED : Loss.SESSION_LOST);
            hold.stopCounting();
        }
        locks.values().forEach(LocalLock::onSessionEnded);
        List.copyOf(permits).forEach(PermitWaiter::onSessionEnded);
        onProgress();
        String lost = " is lost, along with all its locks, because " + why + "; stop any work that relies on them";
        String change = isClosing ? " is closed" : lost;
        log(isClosing ? Level.INFO : Level.WARNING, "session " + ended.id + change, null);
        if (!isClosing) {
            callbacks.execute(settings.onSessionLost());
        }
    }

    /** Stops all work and all threads without notifying the cluster. */
    void stop() {
        if (isStopped) {
            return;
        }
        isClosing = true;
        failWaiters(this::closed);
        keeper.stop();
        endSession("the client is closed");
        queries.failAll(this::closed);
        ticker.cancel();
        sections.stop();
        longWaits.stop();
        events.onChange(Change.CLOSED);
        isStopped = true;
        writer.wake();
        onProgress();
    }
}
