package org.example.plumeria;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.SocketTimeoutException;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.UnsupportedAddressTypeException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** What the client knows about the members, and how it dials them. It does not use the clerk's mutex. */
final class Route {
    /** Most addresses that the client stores in addition to the configured ones. */
    private static final int MEMBERS_MAX = 16;

    /** A part of a dial. */
    private interface Exchange {
        void run() throws IOException;
    }

    private final Settings settings;
    private final Pace pace;

    /** Last failure of each member since the last success. */
    private final Map<Endpoint, IOException> failures = new ConcurrentHashMap<>();

    /** Addresses of the members, in the order of their ids. */
    private volatile List<Endpoint> reported = List.of();
    /** Duration of the last successful dial, in ns. */
    private volatile long lastDial;

    /** The cluster of the first session, or its replacement (C4). */
    volatile UUID cluster = Connection.NO_CLUSTER;

    Route(Settings settings, Pace pace) {
        this.settings = settings;
        this.pace = pace;
    }

    static IOException silence() {
        return new SocketTimeoutException("it does not answer");
    }

    static Optional<Endpoint> parse(String address) {
        try {
            return Optional.of(Endpoint.parse(address));
        } catch (IllegalArgumentException e) {
            return Optional.empty();
        }
    }

    /** The address of the primary, if this failure names one. */
    static Optional<Endpoint> hintOf(IOException failure) {
        return failure instanceof Refusal refusal && refusal.kind == Refusal.Kind.NOT_PRIMARY
                ? parse(refusal.text)
                : Optional.empty();
    }

    void checkCluster(Connection connection) throws IOException {
        UUID own = cluster;
        if (connection.cluster().equals(Connection.NO_CLUSTER)) {
            throw new IOException("it belongs to no cluster yet"
                    + " (run 'lockctl init' for a new cluster, or restore one that lost its data)");
        }
        if (!own.equals(Connection.NO_CLUSTER) && !own.equals(connection.cluster())) {
            throw new IOException("it belongs to cluster " + connection.cluster() + ", and this client to " + own);
        }
    }

    void onMembers(List<Map.Entry<Long, String>> members) {
        if (!members.isEmpty()) {
            reported = members.stream()
                    .sorted(Map.Entry.comparingByKey())
                    .limit(MEMBERS_MAX)
                    .flatMap(member -> parse(member.getValue()).stream())
                    .toList();
        }
    }

    /** The reported addresses let the client find the cluster after all configured members were replaced. */
    List<Endpoint> endpoints() {
        return Stream.concat(settings.endpoints().stream(), reported.stream())
                .distinct()
                .toList();
    }

    /** The order in which to try the addresses if a member fails. The next greater id usually becomes the primary. */
    List<Endpoint> endpointsAfter(@Nullable Endpoint left) {
        List<Endpoint> members = reported;
        List<Endpoint> all = new ArrayList<>(endpoints());
        Collections.rotate(all, -(all.indexOf(left) + 1));
        // A client that has another address for this member may be unable to reach the reported ones.
        if (left != null && members.size() > 1 && members.contains(left)) {
            Endpoint successor = members.get((members.indexOf(left) + 1) % members.size());
            Collections.swap(all, 0, Math.max(0, all.indexOf(successor)));
        }
        return all;
    }

    /**
     * Whether the next round may use a connection again after this refusal. That saves a handshake. But an address may
     * lead to another member each time, and that may be the only way to the primary.
     */
    boolean keeps(Endpoint endpoint, Refusal refusal) {
        if (refusal.isLimit() || refusal.isFinal()) {
            return false;
        }
        return reported.contains(endpoint)
                || hintOf(refusal)
                        .filter(primary -> !primary.equals(endpoint))
                        .filter(settings.endpoints()::contains)
                        .isPresent();
    }

    void onFailure(Endpoint endpoint, IOException failure) {
        if (failures.size() > settings.endpoints().size() + 2 * MEMBERS_MAX) {
            failures.clear();
        }
        failures.put(endpoint, failure);
    }

    void onSuccess() {
        failures.clear();
    }

    void onMoved(UUID replacement) {
        cluster = replacement;
        reported = List.of();
    }

    String failures() {
        return failures.entrySet().stream()
                .map(last -> last.getKey() + ": " + last.getValue().getMessage())
                .sorted()
                .collect(Collectors.joining("; "));
    }

    boolean hasMetLimit() {
        return failures.values().stream().anyMatch(last -> last instanceof Refusal refusal && refusal.isLimit());
    }

    /** Whether the handshake with each configured member has failed because of TLS itself, and not of the network. */
    boolean allFailedInTls() {
        return settings.endpoints().stream().map(failures::get).allMatch(Route::isOfTls);
    }

    boolean hasFailedInTls() {
        return failures.values().stream().anyMatch(Route::isOfTls);
    }

    /**
     * Words for the report of a lost lease if the last attempt at a member has failed in TLS. They follow the advice
     * on the grace period, because the cause can also be an outage and one outdated endpoint.
     */
    Optional<String> lastRefusal() {
        return failures.entrySet().stream()
                .filter(last -> isOfTls(last.getValue()))
                .map(last -> last.getKey() + ": " + last.getValue().getMessage())
                .map(refusal -> "; no grace helps if all members refuse this client; the last refusal: " + refusal)
                .findFirst();
    }

    static boolean isOfTls(@Nullable IOException failure) {
        return failure instanceof SSLException && !(failure.getCause() instanceof IOException);
    }

    /** The pause after this many rounds over all members. A session must find the primary within its lease. */
    long roundPause(int rounds, boolean hasSession) {
        long limit = hasSession ? Math.min(settings.lease().toNanos() / 10, Clerk.SECOND) : Clerk.SECOND;
        return rounds == 0 ? 0 : Pace.doubled(25 * Clerk.MS, rounds - 1, limit);
    }

    /**
     * A fraction of the lease, so that dead hosts do not use it up. A slow network needs a timeout that doubles after
     * each round of silences. At most one silent member in a round gets it, each in turn.
     */
    long dialTimeout(int members, int silences) {
        int doublings = (silences + 1) % (members + 1) == 0 ? silences / members : 0;
        long lease = settings.lease().toNanos();
        long first = Math.max(Math.min(lease / Math.max(5, endpoints().size() + 2), Clerk.SECOND), 2 * lastDial);
        return Pace.doubled(first, doublings, Math.min(Math.max(lease / 3, Clerk.SECOND), 8 * Clerk.SECOND));
    }

    /** The only configured address may lead to another member each time, like that of a load balancer. */
    boolean mayBeShared(Endpoint endpoint) {
        return settings.endpoints().equals(List.of(endpoint)) && !reported.contains(endpoint);
    }

    /** Whether a primary has named this address. */
    boolean isMember(Endpoint endpoint) {
        return reported.contains(endpoint);
    }

    long welcomeTimeout() {
        return pace.welcomeTimeout();
    }

    /** Tries all addresses of a name. At the last one it waits longer for the welcome, to keep its place in the queue. */
    Connection dial(Endpoint endpoint, long timeout, long welcomeTimeout) throws IOException {
        List<? extends SocketAddress> addresses = endpoint.isUnix()
                ? List.of(UnixDomainSocketAddress.of(endpoint.host()))
                : Arrays.stream(InetAddress.getAllByName(endpoint.host()))
                        .map(host -> new InetSocketAddress(host, endpoint.port()))
                        .toList();
        IOException failure = silence();
        for (SocketAddress address : addresses) {
            long began = Clerk.mono();
            try {
                Connection connection = new Connection(endpoint, address);
                within(connection, timeout, connection::connect);
                boolean isLast = address.equals(addresses.get(addresses.size() - 1));
                within(connection, isLast ? welcomeTimeout : timeout, () -> connection.greet(settings.tls()));
                // A late welcome measures the member's queue, not the network.
                lastDial = Math.min(Clerk.mono() - began, timeout);
                return connection;
            } catch (IOException e) {
                failure = e;
            } catch (UnsupportedAddressTypeException e) {
                failure = new IOException("this JVM cannot dial " + address, e);
            }
        }
        throw failure;
    }

    /** Closes the connection if the exchange takes too long or fails. */
    private static void within(Connection connection, long timeout, Exchange exchange) throws IOException {
        Timer deadline = Timer.after(timeout, () -> connection.close(silence()));
        try {
            exchange.run();
        } catch (IOException e) {
            throw connection.close(e);
        } finally {
            deadline.cancel();
        }
    }
}
