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
import java.util.Set;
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

    /** Work on a connection. */
    interface Exchange<T> {
        T run() throws IOException;
    }

    final Dials dials = new Dials(this);
    private final Settings settings;
    private final Pace pace;

    /** Last failure of each member since the last success. */
    private final Map<Endpoint, IOException> failures = new ConcurrentHashMap<>();
    /** Connections on which a thread waits. */
    private final Set<Connection> busy = ConcurrentHashMap.newKeySet();

    /** Addresses of the members, in the order of their ids. */
    private volatile List<Endpoint> reported = List.of();
    /** Duration of the last successful dial, in ns. */
    private volatile long lastDial;

    /** Age of the search for the primary in ns, or 0 if the client has a session. */
    volatile long searchAge;

    private volatile boolean isStopped;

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
    private boolean keeps(Connection connection, Refusal refusal) {
        if (isStopped || refusal.isLimit() || refusal.isFinal() || refusal.kind == Refusal.Kind.SESSION_GONE) {
            return false;
        }
        // After some time, the address may lead to another host.
        connection.refusedAt = Math.min(connection.refusedAt, Clerk.mono());
        return Clerk.mono() - connection.refusedAt < longWelcomeTimeout()
                && (reported.contains(connection.endpoint)
                        || parse(refusal.text)
                                .filter(primary -> !primary.equals(connection.endpoint))
                                .filter(settings.endpoints()::contains)
                                .isPresent());
    }

    private long longWelcomeTimeout() {
        return Math.max(pace.welcomeTimeout(), Pace.searchWelcomeTimeout(searchAge));
    }

    void onFailure(Endpoint endpoint, IOException failure) {
        if (failures.size() > settings.endpoints().size() + 2 * MEMBERS_MAX) {
            failures.clear();
        }
        failures.put(endpoint, failure);
    }

    void onSuccess() {
        searchAge = 0;
        failures.clear();
    }

    void onMoved() {
        reported = List.of();
        dials.clear();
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
     * on the grace, because the cause can also be an outage and one outdated endpoint.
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

    long welcomeTimeout(Endpoint endpoint, long least) {
        if (reported.contains(endpoint) || (searchAge > 0 && !mayBeShared(endpoint))) {
            return Math.max(least, longWelcomeTimeout());
        }
        // Behind another address, a member that hangs must not block the way to the others for long.
        return Math.max(least, pace.shortWelcomeTimeout());
    }

    /** Tries all addresses of a name. At the last one, it waits longer for the welcome: see {@link Dials}. */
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
                within(connection, isLast ? welcomeTimeout : timeout, () -> {
                    connection.greet(settings.tls());
                    return connection;
                });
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

    /** Closes the connection if the exchange takes too long or fails. Some refusals leave it to the next round. */
    <T> T within(Connection connection, long timeout, Exchange<T> exchange) throws IOException {
        busy.add(connection);
        Timer deadline = Timer.after(timeout, () -> connection.close(silence()));
        try {
            if (isStopped) {
                throw new IOException("the client is closed");
            }
            return exchange.run();
        } catch (Refusal refusal) {
            dials.keep(connection, () -> keeps(connection, refusal));
            throw refusal;
        } catch (IOException e) {
            throw connection.close(e);
        } finally {
            deadline.cancel();
            busy.remove(connection);
        }
    }

    void stop() {
        isStopped = true;
        dials.clear();
        busy.forEach(connection -> connection.close(silence()));
    }
}
