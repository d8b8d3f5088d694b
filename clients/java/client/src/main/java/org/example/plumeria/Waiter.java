package org.example.plumeria;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CancellationException;
import org.jspecify.annotations.Nullable;

/** A local caller that is waiting for locks or a permit. The wait carries over to the next session. */
abstract class Waiter<T extends Hold> {
    /**
     * How long a queued try-acquire waits if no holder says it is using the lock. A lock that is merely cached arrives
     * within this time.
     */
    static final long TRY_WAIT = 100 * Clerk.MS;
    /** How often a wait that is past its timeout checks for an outage. */
    private static final long OUTAGE_CHECK_INTERVAL = 20 * Clerk.MS;
    /** A short wait is extended up to this long to get its first answer (C6). */
    private static final long FIRST_ANSWER_WAIT = 250 * Clerk.MS;

    final Clerk clerk;
    final String name;
    final Promise<HoldState> result = new Promise<>();
    /** The hold, from when it is granted until the caller takes it. The client must not keep it reachable. */
    private @Nullable T grantedHold;

    Purpose purpose = Purpose.MANUAL;
    /** The thread that will run the critical section, if known. */
    @Nullable
    Thread runner;

    /** In ns, or 0 for none. */
    long outageGrace;

    /** How long a call without a timeout waits for a primary, in ns. */
    long outageWait;

    /** See {@link Warning#bits}. */
    int allowedWarnings;

    /** Null unless this call is reported to a listener. */
    Listener.@Nullable Kind kind;

    @Nullable
    Usage usage;

    private volatile Listener.@Nullable Span span;

    /** Whether the hold is for a job or task, whose work starts only if the primary confirms that it is due. */
    boolean isForRun;
    /** Null unless this is a job. */
    @Nullable
    RunPoller poller;

    boolean isTry;
    /** Whether the caller set a timeout. A try-acquire has a timeout of zero. */
    boolean hasTimeout;
    /** Whether the calling thread blocks on the result without a timeout. */
    boolean blocksCaller;
    /** The waiter's position in the client's arrival order. */
    long arrival;

    long startedAt;
    /** Monotonic time at which the timeout expires. A try-acquire only waits that long if no primary responds. */
    private long deadline;

    private final @Nullable Duration maxHold;
    /** Whether a member or a local user has reported, during this wait, that the lock is in use. */
    boolean isKnownInUse;

    /** Whether the timeout has expired, and the waiter is only staying for the primary's answer. */
    private boolean isOverdue;

    private boolean beganWithoutSession;
    private @Nullable Timer timer;

    Waiter(Clerk clerk, String name, @Nullable Duration maxHold) {
        this.clerk = clerk;
        this.name = name;
        this.maxHold = maxHold;
    }

    /** Joins the local queues. */
    abstract void join();

    /** Leaves the local queues without a grant. */
    abstract void leave();

    /** The locks or the permit that the waiter needs. */
    abstract List<? extends WaitCheck.Acquire> acquires();

    /** The locks or semaphore on which another of this client's holds would make a try-acquire fail. */
    abstract List<PendingTries.Target> targets();

    Collection<String> names() {
        return List.of(name);
    }

    void start(@Nullable Duration timeout) {
        if (kind != null) {
            span = clerk.events.onWait(name, kind);
        }
        try {
            clerk.getOrClose(() -> {
                begin(timeout);
                return true;
            });
        } catch (PlumeriaException e) {
            clerk.step(() -> report(Listener.Outcome.ERROR));
            endSpan(e);
            throw e;
        }
    }

    private void begin(@Nullable Duration timeout) {
        usage = kind == null ? null : new Usage(clerk, names(), kind);
        clerk.start(name);
        clerk.longWaits.onWait();
        clerk.waiters.add(this);
        arrival = ++clerk.arrivals;
        startedAt = clerk.now;
        beganWithoutSession = clerk.session == null;
        hasTimeout = timeout != null;
        isTry = timeout != null && timeout.isZero();
        if (timeout != null) {
            long limit = isTry ? Math.max(clerk.answerTimeout(), outageWait) : timeout.toNanos();
            deadline = startedAt + limit;
            expireAfter(limit);
        }
        if (isTry) {
            clerk.tries.add(this);
        }
        join();
    }

    /** How long the caller is willing to wait for a session (C6). A timeout is enforced by a separate timer. */
    long searchTimeout() {
        return hasTimeout && !isTry ? Long.MAX_VALUE : outageWait;
    }

    /** Called when the primary has queued the request, or the lock is busy within this client. */
    void onInUse() {
        if (!isKnownInUse && isTry && !result.isDone()) {
            // The other client's release takes as long as this client's request.
            long holderWait = poller == null ? TRY_WAIT : poller.holderWait();
            expireAfter(holderWait + Math.min(clerk.now - startedAt, clerk.pace.timeout(Clerk.SECOND)));
        } else if (isOverdue && !result.isDone()) {
            expireAfter(0);
        }
        isKnownInUse = true;
    }

    private void expireAfter(long time) {
        cancelTimer();
        timer = clerk.after(time, this::expire);
    }

    InUseException inUse() {
        return new InUseException(name);
    }

    /** A timeout shorter than a round trip does not indicate an outage, so keep waiting for the answer (C6). */
    private void expire() {
        if (result.isDone()) {
            return;
        }
        if ((isKnownInUse && clerk.isServed()) || clerk.sections.excludes(this)) {
            fail(inUse());
        } else if (isTry && clerk.now < deadline) {
            expireAfter(Math.min(TRY_WAIT, deadline - clerk.now));
        } else if (!isTry && expectsAnswer()) {
            isOverdue = true;
            expireAfter(Math.min(OUTAGE_CHECK_INTERVAL, startedAt + FIRST_ANSWER_WAIT - clerk.now));
        } else {
            fail(clerk.unavailable(name, !isTry));
        }
    }

    private boolean expectsAnswer() {
        return clerk.now - startedAt < FIRST_ANSWER_WAIT && (clerk.isServed() || beganWithoutSession);
    }

    void grant(T hold) {
        grantedHold = hold;
        hold.state.begin(hold, purpose, runner);
        hold.state.allowedWarnings = allowedWarnings;
        hold.state.isUnused = true;
        clerk.longWaits.onObtained(names());
        if (usage != null) {
            usage.onGranted();
            hold.state.usage = usage;
        }
        if (outageGrace > 0) {
            hold.state.outage = new OutageGrace(hold.state, outageGrace);
        }
        if (maxHold != null) {
            hold.state.setMaxHold(maxHold, maxHold.toNanos(), clerk.margin());
        }
        result.complete(hold.state);
        end();
        if (isForRun) {
            hold.state.isTentative = true;
        } else {
            clerk.tries.onHandedOut(hold.state);
        }
    }

    /** Returns the hold from a finished wait, or throws its failure. Call it only once. */
    T take() {
        endSpan(result.failure());
        result.get();
        T hold = Objects.requireNonNull(grantedHold);
        grantedHold = null;
        hold.state.isUnused = isForRun;
        return hold;
    }

    /** Does nothing if the wait has ended. */
    void fail(RuntimeException failure) {
        if (!result.isDone()) {
            result.fail(failure);
            if (kind != null) {
                report(Usage.outcomeOf(failure, kind));
            }
            end();
            leave();
        }
    }

    /** Called when the caller has given up, and so will never close a hold (C7). */
    void abandon() {
        try {
            clerk.getOrClose(() -> {
                if (clerk.waiters.contains(this)) {
                    fail(new CancellationException());
                } else if (result.isDone() && result.failure() == null) {
                    report(Listener.Outcome.CANCELLED);
                    result.get().release(false);
                }
                return true;
            });
        } catch (Error e) {
            clerk.failure = e; // Otherwise the client would keep the lock forever.
            throw e;
        }
        endSpan(result.failure());
    }

    void report(Listener.Outcome outcome) {
        if (usage != null) {
            usage.end(outcome);
        }
    }

    /** A skipped run does not count as a failed call. */
    private void endSpan(@Nullable Throwable failure) {
        Listener.Span open = span;
        if (open != null) {
            open.end(kind == Listener.Kind.RUN && failure instanceof InUseException ? null : failure);
        }
    }

    private void end() {
        cancelTimer();
        clerk.waiters.remove(this);
        if (isTry) {
            clerk.tries.remove(this);
        }
    }

    private void cancelTimer() {
        if (timer != null) {
            timer.cancel();
        }
    }
}
