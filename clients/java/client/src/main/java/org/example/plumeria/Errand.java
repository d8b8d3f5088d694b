package org.example.plumeria;

import java.io.IOException;
import java.util.ArrayDeque;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.example.plumeria.Pool.Peer;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/**
 * Makes one kind of call, such as an attach, at one address after another. An attempt continues when the client moves on
 * to the next address, and the first result from any of them counts. The monitor of the {@link Pool} guards it.
 */
final class Errand<T> {
    /** Makes the call on a thread of its own. It has no timeout, and returns at the latest when the connection ends. */
    interface Work<T> {
        T run(Connection connection) throws IOException;
    }

    /** How the attempt at one address has ended. It has an answer or a failure, and no connection if the dial failed. */
    record Result<T>(
            Endpoint endpoint,
            @Nullable Connection connection,
            @Nullable T answer,
            @Nullable IOException failure) {}

    private final Pool pool;
    private final Work<T> work;
    private final BooleanSupplier isWanted;
    /** Time without an answer after which a second connection races the first. */
    private final long silenceTimeout;

    private final long began = Clerk.mono();
    /** The addresses whose attempt has no result yet. */
    private final Set<Endpoint> attempts = new LinkedHashSet<>();

    private final Queue<Result<T>> results = new ArrayDeque<>();
    /** The last dial that was started to race a silent connection. */
    private @Nullable Dial race;

    /** Whether the client has a lease to save. Set it before the first visit. */
    boolean hasSession;

    /** {@code isWanted} must begin no step. Call {@link Pool#wake} when it becomes false. */
    Errand(Pool pool, long silenceTimeout, BooleanSupplier isWanted, Work<T> work) {
        this.pool = pool;
        this.silenceTimeout = silenceTimeout;
        this.isWanted = isWanted;
        this.work = work;
    }

    boolean isWanted() {
        return !pool.isStopped() && isWanted.getAsBoolean();
    }

    /**
     * Begins an attempt at this address, unless one is under way. A new dial has this timeout for its TCP connect, and
     * waits until the monotonic time {@code notBefore}.
     */
    void visit(Endpoint endpoint, long timeout, long notBefore) {
        synchronized (pool) {
            if (!isWanted() || results.stream().map(Result::endpoint).anyMatch(endpoint::equals)) {
                return;
            }
            attempts.add(endpoint);
            Peer peer = pool.peer(endpoint);
            peer.forgetIfEnded();
            if (peer.isEmpty()) {
                peer.dial = new Dial(pool, peer, timeout, Math.max(notBefore, Clerk.mono()));
            } else if (peer.dial == null && isDueForRace(peer)) {
                peer.dial = new Dial(pool, peer, timeout, Clerk.mono());
                race = peer.dial;
            }
        }
    }

    /** Visits the address of the session's own connection, which is silent and not in the pool. */
    void raceLink(Endpoint endpoint, long timeout) {
        synchronized (pool) {
            visit(endpoint, timeout, 0);
            race = pool.peer(endpoint).dial;
        }
    }

    /** Whether the peer's connection is silent, which may mean that a firewall has dropped it. */
    private boolean isDueForRace(Peer peer) {
        long now = Clerk.mono();
        // If the whole cluster is paused, a further race would find out nothing that the current one does not.
        if (race != null && race.isUnderWay() && now - race.begins < silenceTimeout) {
            return false;
        }
        // A member that has spoken during this errand is probably just slow. But behind a load balancer, one that hangs
        // after its welcome would block the way to all others.
        boolean isSlow = lastHeard(peer) > began && (!hasSession || pool.route.isMember(peer.endpoint));
        long limit = isSlow ? Math.max(silenceTimeout, pool.route.welcomeTimeout()) : silenceTimeout;
        return peer.isBusy() && now - peer.callSent >= limit;
    }

    private static long lastHeard(Peer peer) {
        return peer.connection == null ? 0 : Clerk.mono() - peer.connection.quietTime();
    }

    /** A deadline for {@link #await}: the timeout for a welcome, and the same again plus {@code extra} for the answer. */
    LongSupplier deadline(Endpoint endpoint, long timeout, long extra) {
        long visited = Clerk.mono();
        return () -> {
            Peer peer = pool.peer(endpoint);
            if (peer.dial != null) {
                return Math.max(visited, peer.dial.begins) + timeout;
            }
            return Math.max(visited, lastHeard(peer)) + timeout + extra;
        };
    }

    /** Returns the next result of any attempt. Returns null at the monotonic deadline, or if the errand is unwanted. */
    @Nullable
    Result<T> await(LongSupplier deadline) {
        synchronized (pool) {
            while (isWanted()) {
                long nextDial = Long.MAX_VALUE;
                for (Endpoint endpoint : List.copyOf(attempts)) {
                    nextDial = Math.min(nextDial, advance(pool.peer(endpoint)));
                }
                long end = deadline.getAsLong();
                if (!results.isEmpty() || Clerk.mono() >= end) {
                    return results.poll();
                }
                try {
                    TimeUnit.NANOSECONDS.timedWait(pool, Math.min(end, nextDial) - Clerk.mono());
                } catch (InterruptedException ignored) {
                    // The lease depends on this thread, so only closing the client ends its wait.
                }
            }
            return null;
        }
    }

    /**
     * Makes the call as soon as the peer has a free connection, and so repeats it if a second connection wins a race.
     * Returns the monotonic time at which the peer's dial needs to advance again.
     */
    private long advance(Peer peer) {
        long nextDial = peer.dial == null ? Long.MAX_VALUE : peer.dial.advance();
        Connection connection = peer.connection;
        if (connection != null && !peer.isBusy()) {
            peer.callSent = Clerk.mono();
            try {
                Threads.DIALS.execute(() -> onResult(peer, call(connection)));
            } catch (OutOfMemoryError e) {
                onResult(peer, failed(connection, e));
            }
        } else if (peer.isEmpty()) {
            attempts.remove(peer.endpoint);
            results.add(new Result<>(peer.endpoint, null, null, peer.failure));
        }
        return nextDial;
    }

    private Result<T> call(Connection connection) {
        try {
            pool.route.checkCluster(connection);
            return new Result<>(connection.endpoint, connection, work.run(connection), null);
        } catch (Refusal refusal) {
            return new Result<>(connection.endpoint, connection, null, refusal);
        } catch (IOException | RuntimeException | Error e) {
            return failed(connection, e);
        }
    }

    private Result<T> failed(Connection connection, Throwable cause) {
        IOException failure = cause instanceof IOException e ? e : new IOException("the call failed: " + cause, cause);
        return new Result<>(connection.endpoint, connection, null, connection.close(failure));
    }

    private void onResult(Peer peer, Result<T> result) {
        synchronized (pool) {
            if (peer.connection != result.connection) {
                return;
            }
            if (result.failure == null || result.failure instanceof Refusal) {
                // The connection works, so it has won any race.
                peer.callSent = Long.MAX_VALUE;
                peer.abandonDial();
            } else {
                peer.disconnect(result.failure);
            }
            attempts.remove(peer.endpoint);
            results.add(result);
            pool.wake();
        }
    }
}
