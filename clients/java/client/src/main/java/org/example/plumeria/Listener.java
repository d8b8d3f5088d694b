package org.example.plumeria;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/**
 * Observes a client's acquisitions and state changes, for example to record metrics. See {@link Builder#listener}.
 *
 * <p>Events are delivered in order, on a dedicated thread. If 10,000 events are queued, the client drops new ones and
 * logs a warning. If the listener throws, the client logs the exception and continues.
 */
@FunctionalInterface
public interface Listener {
    /** What a call requested. */
    enum Kind {
        /** A single lock, one lock in a lock set, or a claim. */
        LOCK,
        /** A semaphore permit. */
        PERMIT,
        /** A run of a {@link Job} or {@link TaskLock}. */
        RUN
    }

    /** How an acquisition or call ended. */
    enum Outcome {
        /** The application released the hold. */
        RELEASED,
        /** The application transferred the lock. */
        TRANSFERRED,
        /** The hold was lost, or its maximum hold time expired. */
        LOST,
        /** The lock or semaphore was in use until the timeout, or during a try-acquire. */
        TIMEOUT,
        /** The job has already run, or another run is active. */
        SKIPPED,
        /** No primary responded. */
        UNAVAILABLE,
        /** The caller was interrupted, or cancelled the wait. */
        CANCELLED,
        /** The call failed for any other reason. */
        ERROR;

        /** {@return whether the lock or permit was granted} */
        public boolean isGranted() {
            return this == RELEASED || this == TRANSFERRED || this == LOST;
        }
    }

    /** A change in the client's state. */
    enum Change {
        /** The session is connected to a primary. */
        CONNECTED,
        /** No primary is responding. */
        DISCONNECTED,
        /** The lease has run out, so all guards are suspended or lost. */
        SUSPENDED,
        /** A primary has renewed a lease that had run out. */
        RESUMED,
        /** The session has ended, and all its locks are lost. */
        LOST,
        /** The client is closed. */
        CLOSED
    }

    /**
     * A finished acquisition or a failed call.
     *
     * @param name the name of the lock, semaphore or job
     * @param kind what the call requested
     * @param waited the time from the call until it was granted or failed
     * @param held the time from the grant until the acquisition ended; zero if there was no grant
     * @param outcome how the acquisition or call ended
     */
    record Use(String name, Kind kind, Duration waited, Duration held, Outcome outcome) {}

    /**
     * A waiting call or an active acquisition. See {@link Plumeria#currentUses}.
     *
     * @param name the name of the lock, semaphore or job; each lock in a lock set has its own record
     * @param kind what the call requested
     * @param isGranted false if the call is still waiting
     */
    record Current(String name, Kind kind, boolean isGranted) {}

    /** A span that records a wait in the caller's trace. */
    @FunctionalInterface
    interface Span {
        /**
         * Ends the span. For an asynchronous call, this may run on any thread.
         *
         * @param failure why the call failed, or null
         */
        void end(@Nullable Throwable failure);
    }

    /**
     * Called once for each acquisition. Each lock in a lock set is reported separately, and re-entering a {@code Lock}
     * view is not reported.
     *
     * @param use the acquisition
     */
    void onUse(Use use);

    /**
     * Called whenever the client's state changes.
     *
     * @param change the change
     */
    default void onChange(Change change) {}

    /**
     * Starts a span for a call that is not served from the cache. This runs on the caller's thread, so it must not
     * block.
     *
     * @param name the lock name; for a lock set, the first name
     * @param kind what the call requested
     * @return the span, or null for none
     */
    default @Nullable Span onWait(String name, Kind kind) {
        return null;
    }
}
