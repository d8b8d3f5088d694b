package org.example.plumeria;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.example.plumeria.wire.Answers.Member;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.jspecify.annotations.Nullable;

/**
 * Chooses the addresses that a {@link Search} dials. It dials only if no open connection will do, because a failover
 * leaves no time for a handshake with every client (L32). spec/search.txt has the cases on which all clients agree.
 */
final class DialChoice {
    /** A search no longer counts on a connection after this many rejections. They take 20 s and 16 spreads. */
    static final int REJECTIONS_MAX = 32;

    /** The session's current or last connection, or null for a new session. */
    final @Nullable Connection left;
    /** The addresses that were dialled in this round. */
    final List<Endpoint> tried = new ArrayList<>();
    /** Whether {@link #left} is only late, and so still counts as a way to its member. */
    boolean isLeftLive;

    private final Clerk clerk;
    private final Route route;
    private final Pool pool;
    /** The primary that the latest rejection has named, and the connection of that rejection. */
    private Lead lead = Lead.NONE;

    private @Nullable Spare leadSource;

    DialChoice(Clerk clerk, @Nullable Connection left) {
        this.clerk = clerk;
        this.left = left;
        route = clerk.keeper.route;
        pool = clerk.keeper.pool;
    }

    /** Returns whether the rejection names another primary than the previous one did. */
    boolean onRejection(Lead named, @Nullable Spare source) {
        boolean hasName = !named.equals(Lead.NONE);
        Lead before = lead;
        if (hasName || source == leadSource) {
            lead = complete(named);
            leadSource = source;
        }
        return hasName && !lead.equals(before);
    }

    /** A member that has gone cannot correct its lead. */
    void forgetLeadOfClosedSource() {
        if (leadSource != null && !leadSource.connection.isOpen()) {
            lead = Lead.NONE;
            leadSource = null;
        }
    }

    /** Adds what the last view says about a lead. */
    private Lead complete(Lead named) {
        for (Map.Entry<Long, Member> entry : route.members.entrySet()) {
            long id = entry.getKey();
            Endpoint reported = entry.getValue().endpoint();
            if (id == named.member() || (reported != null && reported.equals(named.endpoint()))) {
                // The client may be unable to reach the address that the members use.
                return new Lead(id, left != null && id == left.member() && reported != null ? left.endpoint : reported);
            }
        }
        return named;
    }

    /**
     * Whether the search still counts on a connection. One that does not answer may have been dropped by a firewall, and
     * the address of one that keeps rejecting may lead to another host by now.
     */
    boolean isLive(Spare spare) {
        boolean isOverdue = spare.asked <= clerk.now - clerk.pace.patience();
        return !isOverdue && spare.rejections < REJECTIONS_MAX;
    }

    List<Spare> liveSpares() {
        return pool.spares.stream().filter(this::isLive).toList();
    }

    /** Whether a live connection or a dial leads to the member that is said to be the primary. */
    boolean hasWayToLead() {
        Endpoint endpoint = lead.endpoint();
        if (isLeftLive && left != null && (left.member() == lead.member() || left.endpoint.equals(endpoint))) {
            return true;
        }
        for (Spare spare : liveSpares()) {
            // A member that names its own address means another host.
            if (spare.member() == lead.member() || (spare != leadSource && spare.endpoints.contains(endpoint))) {
                return true;
            }
        }
        // The lookup of a name can outlast the lease, and another address may lead to the same member.
        return endpoint != null && pool.dialsOf(endpoint).stream().anyMatch(dial -> !dial.isResolving);
    }

    /**
     * Returns the time before which no greeting is made, because the member that is said to be the new primary is still
     * working on its own. It needs the other members for each commit, and they would spend their CPU time on rejections.
     */
    long greetingsResume() {
        // The old primary may hang, and the others name it until they notice.
        if (left == null || lead.member() == left.member()) {
            return Long.MIN_VALUE;
        }
        return pool.of(lead.member())
                .filter(spare -> !spare.isIdle())
                .map(spare -> spare.asked + clerk.pace.patience() / 2)
                .orElse(Long.MIN_VALUE);
    }

    /**
     * Whether the others still follow the primary that was left, but give no address for it. Then a member that forwards
     * has probably failed, and a load balancer can choose that member several times in a row.
     */
    boolean hasLostForwarder() {
        return left != null && lead.member() == left.member() && lead.endpoint() == null;
    }

    /** Returns the address to dial, unless none is left in this round. */
    Optional<Endpoint> next() {
        List<Endpoint> endpoints = route.endpointsAfter(left);
        if (lead.endpoint() != null) {
            endpoints.addFirst(lead.endpoint());
        }
        return endpoints.stream()
                .filter(endpoint -> !tried.contains(endpoint) && !isCovered(endpoint))
                .findFirst();
    }

    /** Whether a dial of this address would add nothing to the connections and dials that exist. */
    private boolean isCovered(Endpoint endpoint) {
        // A load balancer may have led the running dial to a member that hangs.
        if (!pool.dialsOf(endpoint).isEmpty()) {
            return !route.mayBeShared(endpoint);
        }
        // Only a forwarded connection reaches a primary without an address.
        if (lead.member() != 0 && lead.endpoint() == null) {
            return false;
        }
        if (isLeftLive && left != null && left.endpoint.equals(endpoint)) {
            return true;
        }
        for (Spare spare : liveSpares()) {
            // A load balancer may have chosen a backup before the search, and that backup may hang.
            boolean maySucceed = spare.rejections == 0 && (spare.isDialled || !route.mayBeShared(endpoint));
            if (spare.endpoints.contains(endpoint)
                    && (maySucceed || route.isMember(endpoint) || reachesAllSuccessors())) {
                return true;
            }
        }
        return false;
    }

    /** Whether each member that can replace the one that was left has a live connection. */
    private boolean reachesAllSuccessors() {
        List<Long> successors = left == null ? List.of() : route.successorsOf(left.member());
        return !successors.isEmpty()
                && successors.stream()
                        .allMatch(id -> pool.of(id).filter(this::isLive).isPresent());
    }
}
