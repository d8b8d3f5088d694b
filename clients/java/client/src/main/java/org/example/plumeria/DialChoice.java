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
 * Chooses the addresses that a {@link Search} dials. spec/search.txt lists the cases that all clients must agree on.
 *
 * <p>A connection can only postpone a dial until a deadline that is fixed in advance (L32). A failover leaves little
 * time for a handshake with every client, but any existing connection may have been dropped or may lead to a host that
 * has been replaced. All times are monotonic.
 */
final class DialChoice {
    /** The state of the connection that the session was using. */
    enum PreviousState {
        /** The connection still counts as a route to its member. */
        LATE,
        /** The connection is open, so its member may be hung. */
        SILENT,
        /** The connection failed or rejected a call, or there never was one. */
        GONE
    }

    /** The addresses that were dialled in this round. */
    final List<Endpoint> tried = new ArrayList<>();

    PreviousState previousState = PreviousState.GONE;
    /** When connections opened before the search stop postponing dials. */
    long backstop = Long.MIN_VALUE;
    /** When the lease expires, or {@code Long.MIN_VALUE} if there is no session. */
    long leaseEnd = Long.MIN_VALUE;

    /** The session's current or last connection, or null for a new session. */
    private final @Nullable Connection previousConnection;

    private final Clerk clerk;
    private final Route route;
    private final Pool pool;
    /** The primary reported by the latest rejection, and the connection on which that rejection arrived. */
    private Lead lead = Lead.NONE;

    private @Nullable Spare leadSource;

    DialChoice(Clerk clerk, @Nullable Connection left) {
        this.clerk = clerk;
        this.previousConnection = left;
        route = clerk.keeper.route;
        pool = clerk.keeper.pool;
    }

    /** Returns whether this rejection reports a different primary from the previous one. */
    boolean onRejection(Lead named, @Nullable Spare source) {
        boolean hasName = !named.equals(Lead.NONE);
        Lead before = lead;
        if (hasName || source == leadSource) {
            lead = complete(named);
            leadSource = source;
        }
        return hasName && !lead.equals(before);
    }

    /** A member that is gone cannot correct its lead, so the lead is only kept while a connection is following it. */
    void forgetLeadOfClosedSource() {
        boolean isFollowed = pool.of(lead.member()).isPresent();
        if (leadSource != null && !pool.spares.contains(leadSource) && !isFollowed) {
            lead = Lead.NONE;
            leadSource = null;
        }
    }

    /** Fills in a lead with information from the last view. */
    private Lead complete(Lead named) {
        for (Map.Entry<Long, Member> entry : route.members.entrySet()) {
            long id = entry.getKey();
            Endpoint reported = entry.getValue().endpoint();
            if (id == named.member() || (reported != null && reported.equals(named.endpoint()))) {
                // The client may be unable to reach the address that the members use.
                return new Lead(
                        id,
                        previousConnection != null && id == previousConnection.member() && reported != null
                                ? previousConnection.endpoint
                                : reported);
            }
        }
        return named;
    }

    /** Whether the cluster itself has reported this address. */
    boolean isOwnAddress(Endpoint endpoint) {
        return endpoint.equals(lead.endpoint()) || route.isReported(endpoint);
    }

    /**
     * Whether the address may lead to a different member each time. A client that has seen the members' addresses does
     * not use the forwarding port, so its other addresses are only aliases.
     */
    boolean mayBeBalancer(Endpoint endpoint) {
        if (isOwnAddress(endpoint)) {
            return false;
        }
        // Multiple addresses are usually the members' own, and redialling each would add to a surge of new clients.
        if (route.members.isEmpty()) {
            return clerk.settings.endpoints().size() == 1;
        }
        return !route.hasReportedAddresses();
    }

    /** Whether this member is reported to be the primary. */
    boolean isReportedPrimary(long member) {
        return member == lead.member();
    }

    /** Whether the session's connection leads to this member and is merely late. */
    boolean isLateMember(long member) {
        return previousState == PreviousState.LATE
                && previousConnection != null
                && previousConnection.member() == member;
    }

    private boolean isLateAddress(@Nullable Endpoint endpoint) {
        return previousState == PreviousState.LATE
                && previousConnection != null
                && previousConnection.endpoint.equals(endpoint);
    }

    /** The fixed deadline after which neither this connection nor a primary that it reported can postpone a dial. */
    long trustedUntil(Spare spare) {
        if (spare.openedAt.isEmpty()) {
            return backstop;
        }
        long opened = spare.openedAt.getAsLong();
        if (wasOpenedUnderLease(spare)) {
            return opened + clerk.pace.dialPostponement();
        }
        return opened + clerk.pace.dialPostponementWithoutLease(previousConnection != null);
    }

    boolean isTrusted(Spare spare) {
        return clerk.now < trustedUntil(spare);
    }

    /** Whether this search opened the connection while the lease was valid. */
    private boolean wasOpenedUnderLease(Spare spare) {
        return spare.openedAt.isPresent() && spare.openedAt.getAsLong() < leaseEnd;
    }

    /** The spare connections that postpone dials. The others still get greetings. */
    private List<Spare> postponingSpares() {
        return pool.spares.stream()
                .filter(this::isTrusted)
                .filter(spare -> !mayBeBalancer(spare.connection.endpoint) || isWorthWaitingFor(spare))
                .toList();
    }

    /**
     * Whether waiting on a connection through a possible load balancer beats another dial, which may reach any member.
     */
    private boolean isWorthWaitingFor(Spare spare) {
        if (isReportedPrimary(spare.member()) || isLateMember(spare.member())) {
            return true;
        }
        // A partitioned member holds each greeting for seconds, so a lease only has room for one such wait.
        return !spare.hasRejected() && !wasOpenedUnderLease(spare);
    }

    /** Whether a dial, or a connection that postpones dials, leads to the reported primary. */
    boolean hasRouteToLead() {
        if (lead.equals(Lead.NONE)) {
            return false;
        }
        Endpoint endpoint = lead.endpoint();
        // The session's connection needs no backstop, because it counts as silent once its member stops responding.
        if (isLateMember(lead.member()) || isLateAddress(endpoint)) {
            return true;
        }
        if (leadSource != null && pool.spares.contains(leadSource) && !isTrusted(leadSource)) {
            return false;
        }
        for (Spare spare : postponingSpares()) {
            // If a member reports its own address, it must be referring to another host.
            if (spare.member() == lead.member() || (spare != leadSource && spare.endpoints.contains(endpoint))) {
                return true;
            }
        }
        // A DNS lookup can outlast the lease, and another address may lead to the same member.
        return endpoint != null && pool.dialsTo(endpoint).stream().anyMatch(dial -> !dial.isResolving);
    }

    /** Returns the next address to dial, or empty if none is left in this round. */
    Optional<Endpoint> next() {
        List<Endpoint> endpoints = route.endpointsAfter(previousConnection);
        if (lead.endpoint() != null) {
            endpoints.addFirst(lead.endpoint());
        }
        return endpoints.stream()
                .filter(endpoint -> !tried.contains(endpoint) && !isCovered(endpoint))
                .findFirst();
    }

    /** Whether a dial or a connection postpones the next dial of this address. */
    private boolean isCovered(Endpoint endpoint) {
        // A load balancer may have routed the current dial to a hung member.
        if (!pool.dialsTo(endpoint).isEmpty() && !mayBeBalancer(endpoint)) {
            return true;
        }
        if (previousConnection != null && isLateAddress(endpoint) && mayServe(previousConnection.member())) {
            return true;
        }
        return postponingSpares().stream()
                .anyMatch(spare -> spare.endpoints.contains(endpoint) && mayServe(spare.member()));
    }

    /** A primary without an address can only be reached by forwarding, so a connection to another member is no help. */
    private boolean mayServe(long member) {
        boolean isLeadHidden = lead.member() != 0 && lead.endpoint() == null;
        return !isLeadHidden || member == lead.member();
    }
}
