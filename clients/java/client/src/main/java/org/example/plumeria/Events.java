package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.example.plumeria.Listener.Change;
import org.example.plumeria.Listener.Span;

/** Delivers events to a client's listeners (C15). Steps only queue events, and never wait for a listener. */
final class Events {
    /** Maximum number of events queued for a slow listener. */
    private static final int PENDING_MAX = 10_000;
    /** How long closing the client waits for events to be delivered. */
    private static final long FLUSH_WAIT = Clerk.SECOND;
    /** Minimum interval between log messages about listener failures. */
    private static final long WARNING_INTERVAL = 60 * Clerk.SECOND;

    /** Whether the client has a listener. */
    final boolean hasListener;

    private final Clerk clerk;
    private final List<Listener> listeners;
    private final Executor thread = Threads.withCurrentLoader(Threads.pool(1, Threads.named("listener")));
    private final Queue<Consumer<Listener>> queue = new ConcurrentLinkedQueue<>();
    /** Number of events that are queued or being delivered. Delivery runs while this is above zero. */
    private final AtomicInteger pending = new AtomicInteger();

    private boolean hasDropped;
    private boolean isDisconnected;
    /** Monotonic time after which another failure may be logged. */
    private volatile long nextWarning;

    Events(Clerk clerk) {
        this.clerk = clerk;
        listeners = clerk.settings.listeners();
        hasListener = !listeners.isEmpty();
    }

    void onUse(Listener.Use use) {
        add(listener -> listener.onUse(use));
    }

    /** An outage counts as a single disconnection, however many members fail. */
    void onChange(Change change) {
        if (hasListener && !(change == Change.DISCONNECTED && (isDisconnected || clerk.isClosing))) {
            isDisconnected = change == Change.DISCONNECTED || (isDisconnected && change != Change.CONNECTED);
            add(listener -> listener.onChange(change));
        }
    }

    private void add(Consumer<Listener> event) {
        if (pending.get() < PENDING_MAX) {
            queue.add(event);
            if (pending.getAndIncrement() == 0) {
                hasDropped = false;
                thread.execute(this::deliver);
            }
        } else if (!hasDropped) {
            hasDropped = true;
            clerk.log(
                    Level.WARNING,
                    "the listener is too slow, so the client is dropping events; move slow work out of the listener",
                    null);
        }
    }

    private void deliver() {
        do {
            callEach(listeners, Objects.requireNonNull(queue.poll()));
        } while (pending.decrementAndGet() > 0);
    }

    /**
     * Starts a span in each listener. Ending the returned span more than once has no effect. Start and end it outside a
     * step.
     */
    Span onWait(String name, Listener.Kind kind) {
        List<Span> spans = new ArrayList<>();
        callEach(listeners, listener -> {
            Span span = listener.onWait(name, kind);
            if (span != null) {
                spans.add(span);
            }
        });
        AtomicBoolean hasEnded = new AtomicBoolean();
        return failure -> {
            if (!hasEnded.getAndSet(true)) {
                callEach(spans, span -> span.end(failure));
            }
        };
    }

    private <T> void callEach(List<T> targets, Consumer<T> call) {
        for (T target : targets) {
            try {
                call.accept(target);
            } catch (Throwable e) {
                if (Clerk.mono() >= nextWarning) {
                    nextWarning = Clerk.mono() + WARNING_INTERVAL;
                    clerk.log(Level.WARNING, "the listener failed; the client continues to send it events", e);
                }
            }
        }
    }

    /** Waits outside a step until the queued events have been delivered. */
    void flush() {
        for (long began = Clerk.mono(); pending.get() > 0 && Clerk.mono() - began < FLUSH_WAIT; ) {
            LockSupport.parkNanos(Clerk.MS);
        }
    }
}
