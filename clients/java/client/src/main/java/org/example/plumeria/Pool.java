package org.example.plumeria;

import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.jspecify.annotations.Nullable;

/**
 * A client's connections that carry no session.
 *
 * <p>Invariants:
 *
 * <ul>
 *   <li>An address has at most one connection and one dial, and a connection has at most one unanswered call.
 *   <li>No connection is closed because an answer is late, since a new handshake would only add to the load of a slow
 *       member (L32).
 *   <li>This object's monitor guards its peers, dials and errands. A step may take it, so its holder begins no step.
 * </ul>
 */
final class Pool {
    /** What the pool has for one address. */
    static final class Peer {
        final Endpoint endpoint;

        @Nullable
        Connection connection;
        /** The dial in progress. If there is a connection too, that one is silent, and the dial races it. */
        @Nullable
        Dial dial;
        /** Monotonic time of the connection's unanswered call, or {@code Long.MAX_VALUE}. */
        long callSent = Long.MAX_VALUE;
        /** Why the last dial or connection has ended. */
        IOException failure = Route.silence();

        private Peer(Endpoint endpoint) {
            this.endpoint = endpoint;
        }

        boolean isBusy() {
            return callSent != Long.MAX_VALUE;
        }

        boolean isEmpty() {
            return connection == null && dial == null;
        }

        void disconnect(IOException why) {
            if (connection != null) {
                failure = connection.close(why);
                connection = null;
                callSent = Long.MAX_VALUE;
            }
        }

        /** No thread reads an idle connection, so its end shows only here. */
        void forgetIfEnded() {
            if (connection != null && !isBusy() && connection.hasEnded()) {
                disconnect(Route.silence());
            }
        }

        void abandonDial() {
            if (dial != null) {
                dial.abandon();
            }
        }
    }

    final Route route;
    private final Map<Endpoint, Peer> peers = new HashMap<>();
    private volatile boolean isStopped;

    Pool(Route route) {
        this.route = route;
    }

    synchronized Peer peer(Endpoint endpoint) {
        return peers.computeIfAbsent(endpoint, Peer::new);
    }

    /** Makes a waiting {@link Errand} look at its attempts, and check whether it is still wanted. */
    synchronized void wake() {
        notifyAll();
    }

    /** Whether a connection to this address is open, or is being opened. */
    synchronized boolean has(Endpoint endpoint) {
        Peer peer = peers.get(endpoint);
        return peer != null && !peer.isEmpty();
    }

    synchronized Optional<Connection> connection(Endpoint endpoint) {
        return Optional.ofNullable(peer(endpoint).connection);
    }

    /** Why the last dial or connection of this address has ended, until {@link #tidy} forgets that. */
    synchronized Optional<IOException> failure(Endpoint endpoint) {
        return Optional.ofNullable(peers.get(endpoint)).map(peer -> peer.failure);
    }

    /** The first of these addresses that has a connection. */
    synchronized Optional<Endpoint> firstOpen(List<Endpoint> endpoints) {
        peers.values().forEach(Peer::forgetIfEnded);
        return endpoints.stream().filter(it -> peer(it).connection != null).findFirst();
    }

    /** Starts a dial for which no errand waits. */
    synchronized void open(Endpoint endpoint, long timeout) {
        Peer peer = peer(endpoint);
        if (peer.isEmpty() && !isStopped) {
            peer.dial = new Dial(this, peer, timeout, Clerk.mono());
            peer.dial.advance();
        }
    }

    /** Removes a connection that now carries the session. */
    synchronized void take(Connection connection) {
        Peer peer = peer(connection.endpoint);
        if (peer.connection == connection) {
            peer.connection = null;
        }
    }

    /** Closes a connection, unless another one has replaced it. */
    synchronized void close(Connection connection, IOException why) {
        Peer peer = peer(connection.endpoint);
        if (peer.connection == connection) {
            peer.disconnect(why);
        }
    }

    /**
     * Forgets the connections that have ended, and closes those that lead to the same member as the session's. Returns
     * whether there was such a duplicate.
     */
    synchronized boolean tidy(Connection ofSession) {
        boolean hadDuplicate = false;
        for (Peer peer : peers.values()) {
            peer.forgetIfEnded();
            if (peer.connection != null && peer.connection.member() == ofSession.member()) {
                peer.disconnect(new IOException("the session has another connection to this member"));
                hadDuplicate = true;
            }
        }
        peers.values().removeIf(Peer::isEmpty);
        return hadDuplicate;
    }

    /** Ends the dials of a search that is over. */
    synchronized void abandonDials() {
        peers.values().forEach(Peer::abandonDial);
    }

    /** Ends all dials and closes all connections. */
    synchronized void clear() {
        abandonDials();
        peers.values().forEach(peer -> peer.disconnect(Route.silence()));
        peers.clear();
    }

    /** Like {@link #clear}, but also ends all errands, and no dial starts afterwards. */
    synchronized void stop() {
        isStopped = true;
        clear();
        wake();
    }

    boolean isStopped() {
        return isStopped;
    }
}
