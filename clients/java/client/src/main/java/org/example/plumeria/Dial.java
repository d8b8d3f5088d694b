package org.example.plumeria;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;
import org.example.plumeria.wire.Connection;
import org.jspecify.annotations.Nullable;

/**
 * Opens one connection for a peer in the background. The monitor of the {@link Pool} guards it.
 *
 * <p>A load balancer may lead to a member that hangs, so the dial of such an address has overlapping attempts. Only one
 * of them waits long for its welcome, so at most five are open.
 */
final class Dial {
    /** Monotonic time of the first attempt. */
    final long begins;

    private final Pool pool;
    private final Pool.Peer peer;
    private final long timeout;
    private final List<Future<?>> attempts = new ArrayList<>();
    /** The attempt that waits long. */
    private @Nullable Future<?> patient;
    /** Number of attempts that have not failed. */
    private int running;
    /** Monotonic time of the next attempt. */
    private long nextAttempt;

    /** The timeout limits the TCP connect. Nothing happens until {@link #advance} is called. */
    Dial(Pool pool, Pool.Peer peer, long timeout, long begins) {
        this.pool = pool;
        this.peer = peer;
        this.timeout = timeout;
        this.begins = begins;
        nextAttempt = begins;
    }

    boolean isUnderWay() {
        return peer.dial == this;
    }

    /** Starts an attempt if one is due, and returns the monotonic time of the next. */
    long advance() {
        if (Clerk.mono() >= nextAttempt) {
            boolean overlaps = pool.route.mayBeShared(peer.endpoint);
            nextAttempt = overlaps ? Clerk.mono() + Pace.overlapInterval(timeout) : Long.MAX_VALUE;
            running++;
            try {
                attempt();
            } catch (OutOfMemoryError e) {
                onFailure(new IOException("the dial failed: " + e, e));
            }
        }
        return nextAttempt;
    }

    /** The interrupt closes each socket before TLS can send an alert, so a member sees that its client has left. */
    void abandon() {
        peer.dial = null;
        attempts.forEach(attempt -> attempt.cancel(true));
    }

    private void attempt() {
        attempts.removeIf(Future::isDone);
        boolean isPatient = patient == null || patient.isDone();
        long welcomeTimeout = isPatient ? Math.max(timeout, pool.route.welcomeTimeout()) : 2 * timeout;
        Future<?> attempt = Threads.DIALS.submit(() -> {
            try {
                onWelcome(pool.route.dial(peer.endpoint, timeout, welcomeTimeout));
            } catch (IOException e) {
                onFailure(e);
            } catch (RuntimeException | Error e) {
                onFailure(new IOException("the dial failed: " + e, e));
            }
        });
        attempts.add(attempt);
        if (isPatient) {
            patient = attempt;
        }
    }

    private void onWelcome(Connection connection) {
        synchronized (pool) {
            if (!isUnderWay()) {
                connection.close(Route.silence());
                return;
            }
            // This thread has finished with the connection, so its own interrupt closes nothing.
            abandon();
            // If the peer has a connection, that one was silent and has lost the race.
            peer.disconnect(Route.silence());
            peer.connection = connection;
            pool.wake();
        }
    }

    private void onFailure(IOException failure) {
        synchronized (pool) {
            if (--running == 0 && isUnderWay()) {
                peer.dial = null;
                peer.failure = failure;
                pool.wake();
            }
        }
    }
}
