package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.math.BigInteger;
import java.net.InetAddress;
import java.net.ProtocolException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.example.plumeria.wire.Answers.Opened;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.jspecify.annotations.Nullable;

/**
 * Requests one new session, possibly from several members at a time. Each gets the same nonce, so that a lost answer
 * cannot lead to a second session.
 */
final class Opener {
    /** A nonce, and the lease measured from when it was first sent (L3). */
    private record Opening(BigInteger nonce, Lease lease) {}

    private record SentOpen(Opening opening, Call<Opened> call, long id) {
        byte[] frame() {
            return call.frame(id);
        }
    }

    private final Clerk clerk;
    private final Settings settings;
    /**
     * The highest token seen before the search. A late attempt must not compare the new session with its own tokens.
     */
    private final long greatestTokenSeen;
    /** Requests that were sent along with a hello, kept until a greeting picks them up. */
    private final Map<Connection, SentOpen> earlyRequests = new ConcurrentHashMap<>();

    private @Nullable Opening opening;
    /** Why the client rejected its last new session, or null. */
    private volatile @Nullable String regression;

    /** Call it in a step. */
    Opener(Clerk clerk) {
        this.clerk = clerk;
        settings = clerk.settings;
        greatestTokenSeen = clerk.greatestToken;
    }

    /** Returns a new session, which its first link attaches. */
    Session open(Connection connection) throws IOException {
        // Each attempt increments the cluster's counter, so retrying without a caller would soon mask the data loss.
        String refused = regression;
        if (refused != null && !clerk.get(this::hasCaller)) {
            throw new IOException(refused);
        }
        SentOpen sent = earlyRequests.remove(connection);
        // Any other call on the connection will have skipped past the early answer.
        if (sent == null || !connection.isLatestCall(sent.id)) {
            sent = prepare(connection);
            connection.write(sent.frame());
        }
        Opened opened = connection.awaitAnswer(sent.call, sent.id);
        if (opened.leaseMs() != settings.lease().toMillis()) {
            throw new ProtocolException("the primary granted a lease of "
                    + Durations.readable(Duration.ofMillis(opened.leaseMs())) + " instead of "
                    + Durations.readable(settings.lease()) + "; please report this bug");
        }
        rejectTokenRegression(connection, opened.session());
        return new Session(opened.session(), sent.opening.nonce, connection.cluster(), sent.opening.lease);
    }

    /**
     * Returns the session request, so that it can be sent without waiting for the welcome. A client that is already
     * tied to a cluster must see the welcome first, to avoid opening a session in a different one (C4).
     */
    byte[] earlyFrames(Connection connection) {
        if (!clerk.keeper.route.cluster.equals(Connection.NO_CLUSTER)) {
            return new byte[0];
        }
        SentOpen sent = prepare(connection);
        earlyRequests.keySet().removeIf(earlier -> !earlier.isOpen());
        earlyRequests.put(connection, sent);
        return sent.frame();
    }

    private SentOpen prepare(Connection connection) {
        String host = hostName();
        Opening own = nextOpening();
        Call<Opened> call = Call.open(
                own.nonce,
                settings.lease().toMillis(),
                settings.name(),
                host,
                ProcessHandle.current().pid(),
                settings.lockDelay().toMillis());
        return new SentOpen(own, call, connection.nextId());
    }

    private boolean hasCaller() {
        return !clerk.waiters.isEmpty()
                || !clerk.sessionWaiters.stream().allMatch(Promise::isDone)
                || clerk.queries.size() > 0;
    }

    /** Switches to a new nonce once half the lease has passed. */
    private synchronized Opening nextOpening() {
        if (opening == null || Clerk.mono() - opening.lease.startMono() > opening.lease.length() / 2) {
            opening = new Opening(
                    new BigInteger(128, Keeper.SECURE_RANDOM),
                    clerk.get(() -> new Lease(settings.lease().toNanos(), clerk.now, clerk.wall, 0)));
        }
        return opening;
    }

    private synchronized void discardNonce() {
        opening = null;
    }

    /** Session ids and tokens come from one counter, so a new session shows whether the cluster has lost data (C4). */
    private void rejectTokenRegression(Connection connection, long session) throws IOException {
        if (session > greatestTokenSeen) {
            return;
        }
        String reason = "the cluster has lost data: its latest fencing token is " + session
                + ", but this client has seen " + greatestTokenSeen
                + "; restore the cluster with 'lock-server restore --token-floor " + greatestTokenSeen
                + "', or restart this program";
        regression = reason;
        discardNonce();
        clerk.log(Level.ERROR, reason, null);
        connection.ask(Call.close(session));
        clerk.step(() -> clerk.refuseWithoutSession(name -> new UnavailableException(name, reason)));
        throw new IOException(reason);
    }

    /**
     * The JDK looks up the local host name through DNS, which can take seconds. On Linux, it can be read from a file.
     */
    private static String hostName() {
        try {
            Path file = Path.of("/proc/sys/kernel/hostname");
            return Files.isReadable(file)
                    ? Files.readString(file).strip()
                    : InetAddress.getLocalHost().getHostName();
        } catch (IOException e) {
            return "";
        }
    }
}
