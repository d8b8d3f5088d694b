package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.function.Supplier;
import org.example.plumeria.wire.Notice;
import org.jspecify.annotations.Nullable;

/**
 * All state of a client. Waiters belong to the client and outlive a session. Grants and places belong to a session.
 *
 * <p>Invariants:
 *
 * <ul>
 *   <li>One mutex guards this object and all that it refers to. No code blocks or calls the program under it.
 *   <li>Each step begins by reading the clocks, and ends the lease if its time is over. So safety depends on no
 *       timer, and a late renewal revives no hold (L10).
 *   <li>A hold is valid only while the lease is live and its grant is neither released nor forced.
 * </ul>
 *
 * <p>Times are in ns.
 */
final class Clerk {
    static final long MS = 1_000_000;
    static final long SECOND = 1000 * MS;
    /** Longest wait of a try or query for a primary. It grows in a slow cluster. */
    static final long ANSWER_WAIT = 5 * SECOND;

    private static final long ORIGIN = System.nanoTime();
    private static final System.Logger LOGGER = System.getLogger("org.example.plumeria");

    final Settings settings;
    final ScheduledExecutorService timer = Threads.timer();
    /** Completes the program's futures. An action can wait for another future, so a fixed size could deadlock. */
    final Executor callbacks = Threads.growing(Threads.named("callback"));

    private final Executor logs = Threads.pool(1, Threads.named("log"));
    private final ReentrantLock mutex = new ReentrantLock();
    /** Signalled after each write and outcome, at the end of a link, and after each step of a closing client. */
    final Condition progress = mutex.newCondition();

    final Map<String, LocalLock> locks = new HashMap<>();
    final Set<Waiter<?>> waiters = new LinkedHashSet<>();
    final Set<PermitWaiter> permits = new LinkedHashSet<>();
    /** The permits whose release has no answer yet. */
    final Set<PermitWaiter> leavingPermits = new LinkedHashSet<>();
    /** Callers that wait for a session. */
    final Set<CompletableFuture<Boolean>> connecting = Collections.newSetFromMap(new IdentityHashMap<>());

    final Queries queries = new Queries(this);
    final Cache cache = new Cache(this);
    final Hooks hooks;
    final Pace pace;
    final Keeper keeper;

    /** The clocks at the start of the step. */
    long now;

    long wall;
    /** Number of waiters so far. */
    long arrivals;

    @Nullable
    Session session;

    @Nullable
    Link link;
    /** Whether the lease is in force. If not, no user starts and no hook runs. */
    boolean isLive;

    boolean isClosing;
    boolean isStopped;
    private boolean isStarted;
    private long sessionEndedAt;
    /** First of the holds that count as users. */
    private @Nullable Hold holds;

    private final Queue<LocalLock> touched = new ArrayDeque<>();

    Clerk(Settings settings) {
        this.settings = settings;
        hooks = new Hooks(this, settings.onRevoke());
        pace = new Pace(settings.lease().toNanos());
        keeper = new Keeper(this);
    }

    static long mono() {
        return System.nanoTime() - ORIGIN;
    }

    void enter() {
        if (!mutex.tryLock()) {
            contend();
        }
        if (mutex.getHoldCount() == 1) {
            readClocks();
        }
    }

    /**
     * The mutex wakes only its first waiter. That can be a virtual thread without a free carrier, so the threads that
     * renew the lease try again by themselves.
     */
    @SuppressWarnings("LockNotBeforeTry") // The method leave unlocks it.
    private void contend() {
        if (!(Thread.currentThread() instanceof Threads.Vital)) {
            mutex.lock();
            return;
        }
        for (boolean isLocked = false; !isLocked; ) {
            try {
                isLocked = mutex.tryLock(10, TimeUnit.MILLISECONDS);
            } catch (InterruptedException e) {
                // Only closing the client ends these threads.
            }
        }
    }

    void leave() {
        try {
            if (mutex.getHoldCount() == 1) {
                settle();
            }
        } finally {
            mutex.unlock();
        }
    }

    void step(Runnable work) {
        enter();
        try {
            work.run();
        } finally {
            leave();
        }
    }

    <T> T get(Supplier<T> work) {
        enter();
        try {
            return work.get();
        } finally {
            leave();
        }
    }

    Future<?> after(long delay, Runnable work) {
        return timer.schedule(() -> stepOrLog(work), delay, TimeUnit.NANOSECONDS);
    }

    @SuppressWarnings("FutureReturnValueIgnored") // The task is never cancelled.
    void later(long delay, Runnable work) {
        after(delay, work);
    }

    /** The timer would hide a failure. */
    private void stepOrLog(Runnable work) {
        try {
            step(work);
        } catch (RuntimeException | Error e) {
            log(Level.ERROR, "a timer of the client failed", e);
        }
    }

    private void readClocks() {
        now = mono();
        wall = settings.timeOfDayMs().getAsLong() * MS;
        if (isLive && leaseLeft() == 0) {
            isLive = false;
            long deadline = openSession().lease.deadline();
            for (Hold hold : holds()) {
                // After a step of the time of day, users get the rest of the lease to stop.
                hold.promised = Math.max(hold.promised, deadline);
                hold.lose(Loss.LEASE_ENDED);
            }
            log(
                    Level.WARNING,
                    "the lease of session " + openSession().id + " has ended, and its guards are invalid",
                    null);
        }
    }

    /** Waits under the mutex until the condition holds, at most until this monotonic time. It ignores interrupts. */
    boolean awaitUntil(long deadline, BooleanSupplier condition) {
        boolean wasInterrupted = false;
        for (settle(); !condition.getAsBoolean() && now < deadline; settle()) {
            try {
                progress.await(deadline - now, TimeUnit.NANOSECONDS);
            } catch (InterruptedException e) {
                wasInterrupted = true;
            }
            readClocks();
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
        return condition.getAsBoolean();
    }

    /** A logger can block, so it has a thread of its own. */
    void log(Level level, String message, @Nullable Throwable cause) {
        logs.execute(() -> LOGGER.log(level, message, cause));
    }

    Session openSession() {
        return Objects.requireNonNull(session);
    }

    long leaseLeft() {
        return session == null ? 0 : session.lease.left(now, wall);
    }

    long margin() {
        return session == null ? 0 : session.lease.margin();
    }

    /** Whether a primary answers, as far as the client knows. */
    boolean isServed() {
        return isLive && link != null && !link.isSuspect();
    }

    State state() {
        return isClosing ? State.CLOSED : !isStarted ? State.IDLE : isServed() ? State.CONNECTED : State.DISCONNECTED;
    }

    long answerTimeout() {
        return pace.timeout(ANSWER_WAIT)
                + (session == null ? settings.connectTimeout().toNanos() : 0);
    }

    UnavailableException unavailable(String name, boolean isTimeout) {
        return new UnavailableException(name, keeper.route.failures(), isTimeout);
    }

    /** Checks that the client takes new work. From the first call on, it keeps a session. */
    void admitUser(String name) {
        hooks.refuseInHook();
        start(name);
    }

    @SuppressWarnings("FutureReturnValueIgnored") // The ticks end with the timer.
    void start(String name) {
        if (isClosing) {
            throw new ClosedException(name);
        }
        if (!isStarted) {
            isStarted = true;
            Threads.start("reader", keeper::run);
            timer.scheduleWithFixedDelay(() -> stepOrLog(this::tick), 0, tickInterval(), TimeUnit.NANOSECONDS);
        }
    }

    /** At most half of the margin, so a hold learns of its loss before the cluster ends the lease. */
    private long tickInterval() {
        return Math.min(settings.lease().toNanos() / 20, 100 * MS);
    }

    /** Timers stand still while the machine sleeps, so the clocks are read regularly. */
    private void tick() {
        if (link != null) {
            link.onTick();
        }
        cache.onTick();
        if (session == null) {
            long since = now - settings.connectTimeout().toNanos();
            for (Waiter<?> waiter : List.copyOf(waiters)) {
                if (Math.max(waiter.began, sessionEndedAt) <= since) {
                    waiter.fail(unavailable(waiter.name, false));
                }
            }
        }
    }

    /** Starts a use without a waiter if the lock is cached and free. */
    @Nullable
    Guard useCached(String name, Mode mode, Caching caching) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        hooks.refuseInHook();
        enter();
        try {
            LocalLock lock = locks.get(name);
            if (lock == null
                    || !isLive
                    || isClosing
                    || !lock.waiters.isEmpty()
                    || !lock.admits(mode, caching)
                    || lock.heldGrant().isWanted) {
                return null;
            }
            lock.onStarted(caching);
            cache.onRepeat();
            Guard guard = new Guard(this, lock.heldGrant().token, lock.alone);
            add(guard);
            return guard;
        } finally {
            leave();
        }
    }

    /** Settling removes the state again when it is not needed. */
    LocalLock lock(String name) {
        return locks.computeIfAbsent(name, unused -> new LocalLock(this, name));
    }

    void touch(LocalLock lock) {
        if (!lock.isTouched) {
            lock.isTouched = true;
            touched.add(lock);
        }
    }

    void settle() {
        boolean hasChanged = !touched.isEmpty();
        for (LocalLock lock; (lock = touched.poll()) != null; ) {
            lock.isTouched = false;
            lock.settle();
        }
        if (isClosing && hasChanged) {
            progress.signalAll();
        }
    }

    /** Returns the requester's place in the outbox. Without a session it has none, and the next one settles it. */
    Outbox.Due setDue(Outbox.Requester requester, Outbox.Due before, Outbox.Due due) {
        if (session != null && due != before) {
            session.outbox.move(requester, before, due);
            wakeWriter();
        }
        return session == null ? Outbox.Due.NONE : due;
    }

    void wakeWriter() {
        if (link != null) {
            link.wake();
        }
    }

    void add(Hold hold) {
        hold.counts = true;
        hold.next = holds;
        if (holds != null) {
            holds.previous = hold;
        }
        holds = hold;
    }

    void remove(Hold hold) {
        hold.counts = false;
        if (hold.previous != null) {
            hold.previous.next = hold.next;
        } else {
            holds = hold.next;
        }
        if (hold.next != null) {
            hold.next.previous = hold.previous;
        }
        hold.previous = hold.next = null;
        if (isClosing) {
            progress.signalAll();
        }
    }

    List<Hold> holds() {
        List<Hold> all = new ArrayList<>();
        for (Hold hold = holds; hold != null; hold = hold.next) {
            all.add(hold);
        }
        return all;
    }

    /** The primary blocks a forced lock for the current lease, so its users get that time to stop (L23). */
    void force(Predicate<Hold> isForced) {
        for (Hold hold : holds()) {
            if (isForced.test(hold)) {
                hold.promised = Math.max(hold.promised, openSession().lease.deadline());
                hold.lose(Loss.FORCED);
            }
        }
    }

    /** Returns whether a revoke was new to the client. */
    boolean onNotices(List<Notice> notices) {
        boolean isNews = false;
        for (Notice notice : notices) {
            if (notice.kind() == Notice.Kind.PERMIT_GRANTED || notice.kind() == Notice.Kind.PERMIT_FORCED) {
                // The client forgets a permit only after its release, which also confirms a forced end.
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

    /** Counts the lease from the time at which an answered request was sent (L2). */
    void onRenewed(Lease renewed) {
        Session current = openSession();
        if (renewed.startMono() >= current.lease.startMono()) {
            current.lease = renewed;
        }
        if (!isLive && leaseLeft() > 0 && !current.isAbandoned) {
            isLive = true;
            locks.values().forEach(this::touch);
            List.copyOf(permits).forEach(PermitWaiter::settle);
            List.copyOf(connecting).forEach(caller -> caller.complete(true));
        }
    }

    /** Fails all callers that wait. */
    void failWaiters(Function<String, RuntimeException> failure) {
        List.copyOf(waiters).forEach(waiter -> waiter.fail(failure.apply(waiter.name)));
        List.copyOf(connecting).forEach(caller -> caller.completeExceptionally(failure.apply("")));
    }

    /** Ends the session on this side. Waiters go on in the next one. */
    void endSession(String why) {
        Session ended = session;
        if (ended == null) {
            return;
        }
        if (link != null) {
            link.end(new IOException(why));
        }
        session = null;
        sessionEndedAt = now;
        isLive = false;
        for (Hold hold : holds()) {
            hold.invalidate(isClosing ? Loss.CLOSED : Loss.SESSION_LOST);
            hold.stopCounting();
        }
        locks.values().forEach(LocalLock::onSessionEnded);
        List.copyOf(permits).forEach(PermitWaiter::onSessionEnded);
        progress.signalAll();
        log(isClosing ? Level.INFO : Level.WARNING, "session " + ended.id + " has ended: " + why, null);
        if (!isClosing) {
            callbacks.execute(settings.onSessionLost());
        }
    }

    /** Ends all work and all threads. The cluster is not told. */
    void stop() {
        isClosing = isStopped = true;
        failWaiters(ClosedException::new);
        endSession("the client is closed");
        queries.failAll(ClosedException::new);
        keeper.stop();
        timer.shutdown();
        progress.signalAll();
    }
}
