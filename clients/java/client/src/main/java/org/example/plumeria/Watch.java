package org.example.plumeria;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Collections;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Optional;
import java.util.Queue;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import org.example.plumeria.wire.Answers.Changes;
import org.example.plumeria.wire.Answers.Page;
import org.example.plumeria.wire.Answers.Position;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Change;
import org.jspecify.annotations.Nullable;

/**
 * Reports the state of one or more locks, followed by each change in order. A watch survives failovers and lost
 * sessions. Only one thread at a time may read from it, but any thread may close it.
 */
public final class Watch implements AutoCloseable {
    /** The type of an event. */
    public enum Kind {
        /**
         * {@link #locks} holds the full state. This is the first event, and is repeated if the watch misses changes.
         */
        STATE,
        /** A session acquired a lock. */
        GRANTED,
        /** An exclusive holder downgraded its lock to shared mode. */
        DOWNGRADED,
        /** A holder published a value. */
        PUBLISHED,
        /** A holder released a lock. */
        RELEASED,
        /** A holder lost a lock. */
        LOST,
        /** A session joined a lock's queue. */
        WAITING,
        /** A session left a lock's queue. */
        LEFT,
        /** No primary has responded for one lease, so the state may be out of date. */
        SILENT,
        /** The watch is up to date again. */
        RESUMED
    }

    /**
     * A single notification from a watch.
     *
     * @param kind what happened
     * @param lock the watched lock's state after the event; for a prefix, the lock that changed
     */
    public record Event(Kind kind, Optional<LockState> lock) {}

    private enum Phase {
        READING,
        /** Earlier pages reflect earlier ops, so the watch is fetching the changes that they are missing. */
        CATCHING_UP,
        FOLLOWING
    }

    private static final int PAGE_MAX = 1000;
    /** How long the primary holds a fetch open. A short wait is used if other watches need the slot. */
    private static final long FETCH_WAIT_MS = 10_000;

    private static final long URGENT_WAIT_MS = 100;
    private static final long SILENCE_CHECK_INTERVAL = 100 * Clerk.MS;

    private final Plumeria client;
    private final Clerk clerk;
    private final String prefix;
    private final boolean isExact;
    private Map<String, LockState> locks = new TreeMap<>();
    /** The next state, until it is reported. */
    private Map<String, LockState> nextLocks = new TreeMap<>();
    /** The op of every page except the last, keyed by the last name on the page. */
    private final NavigableMap<String, Long> pageOps = new TreeMap<>(Names.ORDER);
    /** The op of the last page, which covers all remaining names. The reported state is as of this op. */
    private long lastOp;

    private @Nullable Position position;
    private Phase phase = Phase.READING;
    private final Queue<Change> changes = new ArrayDeque<>();
    /** The unanswered call. It survives a timeout and an interrupt, so no change is lost. */
    private volatile @Nullable Promise<?> pendingCall;

    private volatile boolean isClosed;
    private final long startedAt = Clerk.mono();
    private boolean isSilent;
    private boolean hasResumed;

    Watch(Plumeria client, String prefix, boolean isExact) {
        this.client = client;
        this.clerk = client.clerk;
        this.prefix = prefix;
        this.isExact = isExact;
    }

    /** {@return the locks that had a holder or waiter as of the last event} The next event modifies this map. */
    public Map<String, LockState> locks() {
        return Collections.unmodifiableMap(locks);
    }

    /**
     * Waits for the next event.
     *
     * @return the event
     * @throws ClosedException if the watch or its client is closed
     * @throws RefusedException if the access rules do not allow the watch
     * @throws InterruptedException if the thread is interrupted; the watch stays usable
     */
    public Event next() throws InterruptedException {
        return poll(Duration.ofSeconds(Long.MAX_VALUE)).orElseThrow();
    }

    /**
     * Like {@link #next}, but does not block. The future completes on one of the client's threads.
     *
     * @return a future; cancelling it closes the watch
     */
    @SuppressWarnings("FutureReturnValueIgnored") // The action only closes the watch.
    public CompletableFuture<Event> nextAsync() {
        CompletableFuture<Event> event = new CompletableFuture<>();
        event.whenComplete((done, failure) -> {
            if (failure != null) {
                close();
            }
        });
        clerk.callbacks.execute(() -> advance(event));
        return event;
    }

    /** Completes the future if an event is ready, or else arranges to be called again. */
    private void advance(CompletableFuture<Event> event) {
        try {
            while (true) {
                Event next = step(0);
                Promise<?> call = pendingCall;
                if (next != null) {
                    event.complete(next);
                    return;
                } else if (call != null && !isClosed) {
                    clerk.step(() -> advanceAfter(call, event));
                    return;
                }
            }
        } catch (InterruptedException | RuntimeException | Error e) {
            event.completeExceptionally(e);
        }
    }

    /** Waits for the answer or an outage without using a thread, because a client can have thousands of watches. */
    private void advanceAfter(Promise<?> call, CompletableFuture<Event> event) {
        Promise<Boolean> wait = new Promise<>();
        if (!isSilent) {
            Timer silence = clerk.after(untilSilenceCheck(), wait::cancel);
            wait.onDone(silence::cancel);
        }
        wait.onDone(() -> clerk.callbacks.execute(() -> advance(event)));
        wait.cancelOn(call);
    }

    private long untilSilenceCheck() {
        return Math.max(clerk.leaseLeft(), SILENCE_CHECK_INTERVAL);
    }

    /**
     * Like {@link #next}, but with a timeout.
     *
     * @param timeout the maximum time to wait
     * @return the event, or empty if the timeout expires
     * @throws InterruptedException if the thread is interrupted; the watch stays usable
     */
    public Optional<Event> poll(Duration timeout) throws InterruptedException {
        long deadline =
                Clerk.mono() + Builder.boundedDuration("the timeout", timeout).toNanos();
        while (true) {
            Event event = step(deadline - Clerk.mono());
            if (event != null || (Clerk.mono() >= deadline && changes.isEmpty())) {
                return Optional.ofNullable(event);
            }
        }
    }

    private @Nullable Event step(long wait) throws InterruptedException {
        if (isClosed) {
            close();
            throw new ClosedException(prefix);
        }
        Change change = changes.poll();
        if (change != null) {
            return new Event(Kind.valueOf(change.kind().name()), Optional.of(apply(change, locks)));
        }
        if (hasResumed) {
            hasResumed = isSilent = false;
            return event(Kind.RESUMED);
        }
        Promise<?> call = pendingCall;
        if (call == null) {
            call = ask();
            pendingCall = call;
        }
        long untilSilence = clerk.get(this::untilSilenceCheck);
        // Another thread can close the watch at any time, which cancels the call.
        if (!isClosed && call.await(Math.min(wait, untilSilence)) && !isClosed) {
            pendingCall = null;
            Object answer = call.get();
            return answer instanceof Page page ? onPage(page) : onChanges((Changes) answer);
        }
        boolean isCutOff = clerk.get(() -> !clerk.isLive
                && (phase == Phase.FOLLOWING
                        || clerk.now - startedAt > clerk.settings.lease().toNanos()));
        if (isCutOff && !isSilent) {
            isSilent = true;
            // A fetch that is waiting for a change would hide the end of the outage.
            clerk.step(call::cancel);
            pendingCall = null;
            return event(Kind.SILENT);
        }
        return null;
    }

    private Promise<?> ask() {
        if (phase != Phase.READING && position != null) {
            return client.query(prefix, Call.fetchChanges(prefix, position, fetchWaitMs()), true);
        }
        return client.query(
                prefix,
                Call.readLocks(prefix, pageOps.isEmpty() ? null : pageOps.lastKey(), isExact ? 1 : PAGE_MAX, true),
                false);
    }

    private long fetchWaitMs() {
        if (phase == Phase.CATCHING_UP) {
            return 0;
        }
        return isSilent || clerk.get(clerk.queries::isFull) ? URGENT_WAIT_MS : FETCH_WAIT_MS;
    }

    private @Nullable Event onPage(Page page) {
        Position ofPage = page.position();
        if (pageOps.isEmpty()) {
            position = ofPage;
        }
        // A deposed primary can still answer for the first page's watch, but lacks its successor's changes.
        if (position == null || ofPage == null || ofPage.watch() != position.watch()) {
            rereadState();
            return null;
        }
        page.rows().stream()
                .filter(row -> covers(row.name()))
                .forEach(row -> nextLocks.put(row.name(), LockState.of(row)));
        if (page.hasMore() && !isExact && !page.rows().isEmpty()) {
            pageOps.put(page.rows().getLast().name(), page.op());
            return null;
        }
        lastOp = page.op();
        if (pageOps.isEmpty()) {
            return reportState();
        }
        phase = Phase.CATCHING_UP;
        return null;
    }

    private @Nullable Event onChanges(Changes next) {
        position = next.position();
        if (position == null) {
            rereadState(); // L26
            return null;
        }
        for (Change change : next.changes()) {
            if (change.op() > lastOp && covers(change.name())) {
                changes.add(change);
            } else if (isMissingFromItsPage(change)) {
                apply(change, nextLocks);
            }
        }
        if (phase == Phase.FOLLOWING) {
            hasResumed = isSilent && clerk.get(() -> clerk.isLive);
            return null;
        }
        // An answer that contains only earlier changes may have been truncated, so the watch fetches again.
        boolean hasCaughtUp = next.changes().isEmpty() || !changes.isEmpty();
        return hasCaughtUp ? reportState() : null;
    }

    private boolean isMissingFromItsPage(Change change) {
        Map.Entry<String, Long> page = pageOps.ceilingEntry(change.name());
        return page != null && change.op() > page.getValue();
    }

    private Event reportState() {
        locks = nextLocks;
        nextLocks = new TreeMap<>();
        pageOps.clear();
        phase = Phase.FOLLOWING;
        return event(Kind.STATE);
    }

    private void rereadState() {
        nextLocks.clear();
        pageOps.clear();
        phase = Phase.READING;
    }

    /** Returns the lock's state after the change. */
    private static LockState apply(Change change, Map<String, LockState> locks) {
        LockState lock =
                locks.getOrDefault(change.name(), LockState.free(change.name())).after(change);
        locks.compute(lock.name(), (name, before) -> lock.isFree() ? null : lock);
        return lock;
    }

    private Event event(Kind kind) {
        return new Event(kind, isExact ? Optional.of(state(prefix)) : Optional.empty());
    }

    private LockState state(String name) {
        return locks.getOrDefault(name, LockState.free(name));
    }

    private boolean covers(String name) {
        return !isExact || name.equals(prefix);
    }

    /** Closes the watch, and frees its resources in the cluster. */
    @Override
    public void close() {
        isClosed = true;
        Promise<?> call = pendingCall;
        if (call != null) {
            clerk.step(call::cancel);
        }
    }
}
