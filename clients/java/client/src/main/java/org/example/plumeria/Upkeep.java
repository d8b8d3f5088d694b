package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Optional;
import java.util.Queue;
import org.example.plumeria.wire.Answers.Member;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;

/**
 * Keeps a spare connection to each member that can become the primary, so that a failover needs no handshake (L32). It
 * only runs while the link is responsive. All times are monotonic.
 *
 * <p>It periodically sends a status call on every connection, which also keeps load balancers and firewalls from
 * dropping them. It uses the primary's answer to plan dials to the missing members.
 *
 * <p>Spare connections never use resources that a dial or the application needs. None are kept behind a load balancer
 * unless the members allow it, or while the process is short of file descriptors.
 */
final class Upkeep {
    /** Minimum interval between checks for a shortage of file descriptors. */
    private static final long DESCRIPTOR_CHECK_INTERVAL = Clerk.SECOND;

    private final Clerk clerk;
    private final Route route;
    private final Pool pool;
    /** The addresses that are still to be dialled. */
    private final Queue<Endpoint> plan = new ArrayDeque<>();

    private long linkedAt;
    private boolean isReconnect;
    /** When this link's last upkeep began, or {@code Long.MAX_VALUE}. */
    private long lastUpkeepAt;

    private boolean needsPlan;
    /** When the spare connections' descriptors will next be offered back. */
    private long nextDescriptorCheck;

    private long view;
    /** Number of plans that have left a member missing in this view. */
    private int failures;

    private long nextPlan;
    /** Whether a TLS error was logged in this view. */
    private boolean hasWarned;

    Upkeep(Clerk clerk, Route route, Pool pool) {
        this.clerk = clerk;
        this.route = route;
        this.pool = pool;
    }

    void onLinked(boolean isReconnect) {
        this.isReconnect = isReconnect;
        linkedAt = clerk.now;
        lastUpkeepAt = Long.MAX_VALUE;
        needsPlan = false;
        nextDescriptorCheck = clerk.now;
        dropPlan();
    }

    void dropPlan() {
        plan.clear();
    }

    /**
     * A broken idle connection is only noticed through its status call, whose result can arrive after the primary's
     * answer.
     */
    void onSpareFailed() {
        needsPlan = lastUpkeepAt != Long.MAX_VALUE;
    }

    /** Does whatever is due, and returns when to call it again if nothing else happens. */
    long advance(Link link) {
        if (mayKeepSpares(link.connection)) {
            checkDescriptorsIfDue();
        } else {
            pool.clear();
        }

        if (clerk.now >= nextDue(link)) {
            lastUpkeepAt = clerk.now;
            needsPlan = true;
            link.lateness.askForView();
            checkSpares();
        }
        if (needsPlan && !link.lateness.needsView) {
            needsPlan = false;
            onView(link.connection, link.lateness.view);
        }
        dialNext(link.connection);
        return nextDue(link);
    }

    private boolean mayKeepSpares(Connection current) {
        return current.allowsSpares() || !route.isForwarded(current);
    }

    /** Call it on every tick. It never schedules a tick of its own, so that an idle client stays asleep. */
    void checkDescriptorsIfDue() {
        if (clerk.now >= nextDescriptorCheck) {
            nextDescriptorCheck = clerk.now + DESCRIPTOR_CHECK_INTERVAL;
            pool.closeIfShortOfDescriptors(spare -> true);
        }
    }

    private long nextDue(Link link) {
        return lastUpkeepAt == Long.MAX_VALUE
                ? linkedAt + clerk.pace.firstUpkeepAge(isReconnect, link.lateness.jitterFraction)
                : lastUpkeepAt + Pace.UPKEEP_INTERVAL;
    }

    /** Drops connections that have not answered since the last upkeep, and sends a status call on the others. */
    private void checkSpares() {
        pool.close(spare -> spare.callSentAt < clerk.now - Pace.UPKEEP_INTERVAL / 2);
        for (Spare spare : pool.spares) {
            if (spare.isIdle()) {
                pool.call(spare, () -> spare.connection.ask(Call.status()), status -> {});
            }
        }
    }

    private void onView(Connection current, long number) {
        pool.close(spare -> {
            Member member = route.members.get(spare.member());
            return member == null || member.isWitness();
        });
        if (number != view) {
            view = number;
            hasWarned = false;
            forgetFailures();
        }
        if (plan.isEmpty() && clerk.now >= nextPlan) {
            makePlan(current);
        }
    }

    private void makePlan(Connection current) {
        List<Long> missing = missing(current);
        missing.forEach(id -> route.addressOf(id).ifPresent(plan::add));
        // This client does not use the members' own addresses, so any of its addresses may lead to a missing member.
        // Other members decline such a dial before the handshake.
        if (!route.isDirect(current) && mayKeepSpares(current)) {
            List<Endpoint> configured = clerk.settings.endpoints();
            for (int i = 0; i < Pace.blindDials(failures) * missing.size(); i++) {
                plan.add(configured.get((failures + i) % configured.size()));
            }
        }
        // The plan counts as failed until no member is missing. The pause ends in time for the next upkeep.
        failures++;
        nextPlan = lastUpkeepAt + Pace.refillDelay(failures);
    }

    /** Follows the plan, one dial at a time. */
    private void dialNext(Connection current) {
        List<Long> missing = missing(current);
        if (missing.isEmpty()) {
            dropPlan();
            forgetFailures();
        } else if (!plan.isEmpty() && pool.dials.isEmpty()) {
            dialIfThereIsRoom(missing);
        }
    }

    private void dialIfThereIsRoom(List<Long> missing) {
        if (pool.descriptors.take()) {
            long timeout = clerk.pace.dialTimeout(route.endpoints().size(), 0);
            pool.dial(plan.remove(), MemberSet.of(missing), timeout);
        } else {
            dropPlan();
        }
    }

    private void forgetFailures() {
        failures = 0;
        nextPlan = 0;
    }

    void onDialled(Link link, Connection connection) {
        if (connection.member() == link.connection.member()) {
            connection.close(Route.unused());
        } else {
            pool.add(connection);
        }
    }

    void onDialFailed(Endpoint endpoint, IOException failure) {
        // Otherwise, no call would reveal this problem until it matters.
        if (Route.isTlsFailure(failure) && !hasWarned) {
            hasWarned = true;
            String text = "TLS failed on the connection to another member, so a failover would fail too; "
                    + "check the certificates of this client and of " + endpoint;
            clerk.log(Level.WARNING, text, failure);
        }
    }

    /** The members that can become the primary and have no connection. */
    private List<Long> missing(Connection current) {
        return route.successorsOf(current.member()).stream()
                .filter(id -> !hasSpare(current, id))
                .toList();
    }

    /** If the client uses the members' own addresses, a connection to any other address may lead to a replaced host. */
    private boolean hasSpare(Connection current, long member) {
        Optional<Spare> spare = pool.of(member);
        if (spare.isEmpty()) {
            return false;
        }
        boolean isAtOwnAddress =
                route.addressOf(member).filter(spare.get().endpoints::contains).isPresent();
        return isAtOwnAddress || !route.isDirect(current);
    }
}
