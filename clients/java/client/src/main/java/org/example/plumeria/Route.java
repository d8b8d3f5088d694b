package org.example.plumeria;

import java.io.IOException;
import java.net.SocketTimeoutException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;
import org.example.plumeria.wire.Answers.Member;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** What the client knows about the members. */
final class Route {
    /** Maximum number of addresses that the client stores in addition to the configured ones. */
    private static final int MEMBERS_MAX = 16;

    private final List<Endpoint> configured;

    /** Each member's most recent failure since the last success. */
    private final Map<Endpoint, IOException> failures = new ConcurrentHashMap<>();

    /** The members reported by the last primary, ordered by id. */
    Map<Long, Member> members = Map.of();

    /** The cluster of the first session, or its replacement (C4). */
    volatile UUID cluster = Connection.NO_CLUSTER;

    Route(List<Endpoint> configured) {
        this.configured = configured;
    }

    static IOException silenceError() {
        return new SocketTimeoutException("the server did not respond");
    }

    static IOException unused() {
        return new IOException("the client no longer needs this connection");
    }

    void checkCluster(Connection connection) throws IOException {
        UUID own = cluster;
        if (connection.cluster().equals(Connection.NO_CLUSTER)) {
            throw new IOException("the member has not joined a cluster yet; run 'lockctl init' for a new cluster, "
                    + "or restore one that lost its data");
        }
        if (!own.equals(Connection.NO_CLUSTER) && !own.equals(connection.cluster())) {
            throw new IOException(
                    "the member belongs to cluster " + connection.cluster() + ", but this client uses " + own);
        }
    }

    void onMembers(Map<Long, Member> reported) {
        if (!reported.isEmpty() && reported.size() <= MEMBERS_MAX) {
            members = reported;
        }
    }

    /** A member's reported address, which is hidden behind a load balancer. */
    Optional<Endpoint> addressOf(long member) {
        return Optional.ofNullable(members.get(member)).map(Member::endpoint);
    }

    private Stream<Endpoint> reported() {
        return members.keySet().stream().flatMap(id -> addressOf(id).stream());
    }

    /** The reported addresses let the client find the cluster even after all configured members have been replaced. */
    List<Endpoint> endpoints() {
        return Stream.concat(configured.stream(), reported().sorted(Comparator.comparing(Endpoint::toString)))
                .distinct()
                .toList();
    }

    /** The order in which to try the addresses if a member fails. The next higher id usually becomes the primary. */
    List<Endpoint> endpointsAfter(@Nullable Connection left) {
        List<Endpoint> all = new ArrayList<>(endpoints());
        if (left == null) {
            return all;
        }
        Collections.rotate(all, -(all.indexOf(left.endpoint) + 1));
        if (!isDirect(left)) {
            // A client that uses a different address for this member may be unable to reach the reported ones.
            all.sort(Comparator.comparing(left.endpoint::equals).thenComparing(it -> !configured.contains(it)));
        } else if (members.size() > 1) {
            List<Long> ids = List.copyOf(members.keySet());
            addressOf(ids.get((ids.indexOf(left.member()) + 1) % ids.size()))
                    .ifPresent(successor -> Collections.swap(all, 0, all.indexOf(successor)));
        }
        return all;
    }

    /** The members that can replace this one as the primary. */
    List<Long> successorsOf(long member) {
        return members.entrySet().stream()
                .filter(other -> other.getKey() != member && other.getValue().canBePrimary())
                .map(Map.Entry::getKey)
                .toList();
    }

    /** Whether the client dialled this member's own address, rather than a load balancer or an alias. */
    boolean isDirect(Connection connection) {
        return addressOf(connection.member()).equals(Optional.of(connection.endpoint));
    }

    /** Whether this connection came through a forwarding port, where the members hide their addresses. */
    boolean isForwarded(Connection connection) {
        Member member = members.get(connection.member());
        return member != null && member.endpoint() == null;
    }

    /** Whether the client knows an address that does not belong to this connection's member. */
    boolean hasOtherAddress(Connection connection) {
        Endpoint own = addressOf(connection.member()).orElse(connection.endpoint);
        return endpoints().stream().anyMatch(other -> !other.equals(own) && !other.equals(connection.endpoint));
    }

    boolean hasReportedAddresses() {
        return reported().findAny().isPresent();
    }

    /** Whether a primary has reported this address. */
    boolean isReported(Endpoint endpoint) {
        return reported().anyMatch(endpoint::equals);
    }

    void onFailure(Endpoint endpoint, IOException failure) {
        if (failures.size() > configured.size() + 2 * MEMBERS_MAX) {
            failures.clear();
        }
        failures.put(endpoint, failure);
    }

    /** Records an attempt that is still pending, unless the member has already answered an earlier one. */
    void onUnfinished(Endpoint endpoint) {
        if (!failures.containsKey(endpoint)) {
            onFailure(endpoint, silenceError());
        }
    }

    void forgetFailures() {
        failures.clear();
    }

    void onMoved(UUID replacement) {
        cluster = replacement;
        members = Map.of();
    }

    String failures() {
        return failures.entrySet().stream()
                .map(last -> last.getKey() + ": " + last.getValue().getMessage())
                .sorted()
                .collect(Collectors.joining("; "));
    }

    /**
     * Advice to append to the failures if the client has never reached its cluster and they point to no other cause.
     */
    String connectHint() {
        return !cluster.equals(Connection.NO_CLUSTER) || hasMetLimit() || hasFailedInTls() || allHaveHints()
                ? ""
                : "; check that the cluster is running, and that the endpoints (LOCK_ENDPOINTS) are correct";
    }

    /** A failure that has its own remedy states it after a semicolon. */
    private boolean allHaveHints() {
        return !failures.isEmpty() && failures.values().stream().allMatch(Route::hasHint);
    }

    private static boolean hasHint(IOException failure) {
        return String.valueOf(failure.getMessage()).contains("; ");
    }

    boolean hasMetLimit() {
        return failures.values().stream().anyMatch(last -> last instanceof Refusal refusal && refusal.isLimit());
    }

    /** Whether the handshake with every configured member failed because of TLS itself, rather than the network. */
    boolean allFailedInTls() {
        return configured.stream().map(failures::get).allMatch(Route::isTlsFailure);
    }

    boolean hasFailedInTls() {
        return failures.values().stream().anyMatch(Route::isTlsFailure);
    }

    /**
     * Text for the lost-lease message if the last attempt to reach a member failed with a TLS error. It follows the
     * advice about the grace period, because the cause could also be an outage combined with one outdated endpoint.
     */
    Optional<String> lastRefusal() {
        return failures.entrySet().stream()
                .filter(last -> isTlsFailure(last.getValue()))
                .map(last -> last.getKey() + ": " + last.getValue().getMessage())
                .map(refusal ->
                        "; a grace period will not help if all members reject this client; last rejection: " + refusal)
                .findFirst();
    }

    static boolean isTlsFailure(@Nullable IOException failure) {
        return failure instanceof SSLException && !(failure.getCause() instanceof IOException);
    }
}
