package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.SocketTimeoutException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;
import org.example.plumeria.DialChoice.PreviousState;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;
import org.jspecify.annotations.Nullable;

/**
 * One search for the primary. It sends its {@link Greeting} on all spare connections at once, and retries after each
 * rejection. {@link DialChoice} decides which addresses to dial, and this class decides when, in monotonic time:
 *
 * <ul>
 *   <li>Each dial, each welcome, and the first greetings get a <em>dial step</em>, during which no other dial starts.
 *       The step ends early if its dial fails, its connection reports a primary, or any member reports a new one.
 *       Earlier dials continue.
 *   <li>A <em>round</em> dials each address at most once. If its last step ends early, a growing pause replaces the rest
 *       of that step.
 * </ul>
 */
final class Search {
    /**
     * A step waits for either a dial or a new connection. The first step has neither, and waits for all spare
     * connections.
     */
    private record DialStep(
            long began, @Nullable Dial dial, @Nullable Spare spare) {}

    final DialChoice choice;
    /** No greeting or dial starts before this time. */
    long startsAt;

    private final Clerk clerk;
    private final Route route;
    private final Pool pool;
    private final Greeting greeting;
    /** The cluster that each address has reported in this round (C4). */
    private final Map<Endpoint, UUID> reportedClusters = new HashMap<>();

    private int rounds;
    /** Number of dials that have timed out. */
    private int dialTimeouts;
    /** When the next round may start, if the latest dial completed this round. */
    private long nextRound;
    /** No dial starts before this time. */
    private long pauseEnd;

    private @Nullable DialStep step;

    /** Takes the session's current or last link, or null for a new session. */
    Search(Clerk clerk, @Nullable Link left) {
        this.clerk = clerk;
        route = clerk.keeper.route;
        pool = clerk.keeper.pool;
        choice = new DialChoice(clerk, left == null ? null : left.connection);
        greeting = new Greeting(clerk);
        if (left != null) {
            Lease lease = clerk.openSession().lease;
            // The trouble started before the client noticed it, perhaps even on an earlier connection.
            long trouble = Math.min(clerk.now, Math.min(left.lateness.oldestCall(), lease.renewalDue()));
            choice.backstop = trouble + clerk.pace.dialPostponement();
        }
        pool.spares.forEach(Spare::onSearchBegun);
        if (!pool.spares.isEmpty() && clerk.now < choice.backstop) {
            step = new DialStep(clerk.now, null, null);
        }
    }

    /** Postpones all dials until the given time. */
    void delayDials(long until) {
        pauseEnd = Math.max(pauseEnd, until);
    }

    /** Does whatever is due, and returns when to call it again if nothing else happens. */
    long advance() {
        if (clerk.now < startsAt) {
            return startsAt;
        }
        readLeaseEnd();
        greetSpares();
        if (step != null && clerk.now >= stepDeadline(step)) {
            step = null;
        }
        if (step == null) {
            dialNext();
        }
        return nextDue();
    }

    /** Tracks the lease, which renewals on a late connection can still extend. */
    private void readLeaseEnd() {
        long left = clerk.session == null ? 0 : clerk.session.lease.remaining(clerk.now, clerk.wall);
        if (left > 0) {
            choice.leaseEnd = clerk.now + left;
        }
    }

    private long nextDue() {
        List<Long> times = new ArrayList<>(List.of(pauseEnd, choice.backstop));
        if (step != null) {
            times.add(stepDeadline(step));
        }
        for (Spare spare : pool.spares) {
            times.add(spare.nextGreeting);
            times.add(choice.trustedUntil(spare));
        }
        return times.stream()
                .filter(time -> time > clerk.now)
                .min(Long::compare)
                .orElse(Long.MAX_VALUE);
    }

    private void greetSpares() {
        for (Spare spare : pool.spares) {
            // A second connection to a member that is merely slow would divert the session's notices.
            if (choice.isLateMember(spare.member())) {
                continue;
            }
            if (spare.isIdle() && clerk.now >= spare.nextGreeting) {
                pool.call(spare, () -> greeting.make(spare.connection), answer -> clerk.keeper.onAnswer(spare, answer));
            }
        }
    }

    /**
     * The backstop ends a step, because old spare connections may have made the search skip a better address for that
     * step.
     */
    private long stepDeadline(DialStep current) {
        boolean hasOldSpares = pool.spares.stream().anyMatch(spare -> spare.openedAt.isEmpty());
        if (hasOldSpares && current.began < choice.backstop) {
            return Math.min(fullStepDeadline(current), choice.backstop);
        }
        return fullStepDeadline(current);
    }

    /** A step is over once its dial has finished, or none of the connections it was waiting for is left. */
    private long fullStepDeadline(DialStep current) {
        long began = current.began;
        if (current.dial != null) {
            return pool.dials.contains(current.dial) ? stepDeadlineFor(current.dial.endpoint, began) : began;
        }
        if (current.spare != null) {
            return pool.spares.contains(current.spare)
                    ? stepDeadlineFor(current.spare.connection.endpoint, began)
                    : began;
        }
        return pool.spares.isEmpty() ? began : began + dialTimeout();
    }

    private long stepDeadlineFor(Endpoint endpoint, long began) {
        if (!choice.mayBeBalancer(endpoint) || began >= choice.leaseEnd) {
            return began + dialTimeout();
        }
        // While the session's connection is open, a member may be hung, and a load balancer could pick it again.
        long interval = clerk.pace.redialInterval();
        return began + (choice.previousState == PreviousState.GONE ? interval : interval / 2);
    }

    private void dialNext() {
        noteUnfinished();
        choice.forgetLeadOfClosedSource();
        if (choice.hasRouteToLead()) {
            return;
        }
        if (!choice.tried.isEmpty() && choice.next().isEmpty()) {
            if (choice.previousState != PreviousState.LATE) {
                clerk.keeper.warnOfOutage();
                if (moveIfReplaced()) {
                    return;
                }
            }
            endRound();
        }
        if (clerk.now >= pauseEnd) {
            choice.next().ifPresent(this::dial);
        }
    }

    private void dial(Endpoint endpoint) {
        makeRoom(endpoint);
        choice.tried.add(endpoint);
        Dial dial = new Dial(endpoint, MemberSet.ANY);
        dial.earlyFrames = greeting.opener::earlyFrames;
        step = new DialStep(clerk.now, pool.start(dial, dialTimeout()), null);
        nextRound = Math.min(clerk.now + pause(rounds + 1), stepDeadline(step));
    }

    /** Frees up the load balancer slots, ports and file descriptors that a dial to this address may need. */
    private void makeRoom(Endpoint endpoint) {
        // The oldest dial keeps its place in the queue of a member that is merely slow.
        List<Dial> running = pool.dialsTo(endpoint);
        pool.cancelDials(dial -> running.indexOf(dial) > 0);

        // After a rejection, a new connection is as good as the old one, so only keep both if there is room.
        pool.close(spare ->
                spare.connection.endpoint.equals(endpoint) && spare.hasRejected() && !spare.connection.allowsSpares());
        pool.closeIfShortOfDescriptors(spare -> spare.hasRejected() || !choice.isTrusted(spare));
    }

    /** Records every welcome, even one from another cluster. */
    void noteWelcome(Connection connection) {
        reportedClusters.put(connection.endpoint, connection.cluster());
    }

    void onDialled(Connection connection) {
        // Further dials to this address are pointless for now.
        pool.cancelDials(dial -> dial.endpoint.equals(connection.endpoint));

        Optional<Spare> better = pool.of(connection.member()).filter(earlier -> isBetter(earlier, connection));
        Spare greeted;
        if (better.isPresent()) {
            connection.close(Route.unused());
            greeted = better.get();
            greeted.endpoints.add(connection.endpoint);
        } else {
            greeted = pool.add(connection);
            greeted.openedAt = OptionalLong.of(clerk.now);
            if (choice.isReportedPrimary(connection.member()) && choice.mayBeBalancer(connection.endpoint)) {
                verify(greeted);
            }
        }
        // The greeting gets a step of its own.
        step = new DialStep(clerk.now, null, greeted);
    }

    /** A load balancer may still route to the host that the reported primary replaced, which holds every greeting. */
    private void verify(Spare spare) {
        pool.call(spare, () -> spare.connection.ask(Call.status()), status -> {
            if (!status.isServing()) {
                pool.closeMember(spare.member());
            }
        });
    }

    /**
     * Whether to keep an existing connection instead of a new one to the same member. A slow primary needs time to
     * answer a greeting, however many addresses lead to it. But a replaced host has the same id, so the member's own
     * address wins.
     */
    private boolean isBetter(Spare earlier, Connection dialled) {
        boolean awaitsFirstAnswer = earlier.openedAt.isPresent() && !earlier.hasRejected();
        return awaitsFirstAnswer && choice.isTrusted(earlier) && !choice.isOwnAddress(dialled.endpoint);
    }

    void onDialFailed(Dial dial, IOException failure) {
        boolean isTimeout = failure instanceof SocketTimeoutException;
        if (isTimeout) {
            dialTimeouts++;
        }
        // A member may decline a spare connection but still accept the session.
        if (dial.wanted.equals(MemberSet.ANY)) {
            // A load balancer that rejects a dial may be full of other dials waiting for a hung member.
            if (!isTimeout) {
                pool.cancelDials(other -> other.endpoint.equals(dial.endpoint));
            }
            onFailure(dial.endpoint, failure);
        }
    }

    /** Handles the rejection of a greeting, or the rejection that ended the link. */
    void onRejected(Spare spare, Lead named, IOException failure) {
        onFailure(spare.connection.endpoint, failure);
        spare.rejections++;
        spare.nextGreeting = clerk.now + pause(spare.rejections);
        boolean isNewLead = choice.onRejection(named, spare);
        boolean wasAwaited = step != null && step.spare == spare;
        if (isNewLead || (wasAwaited && !named.equals(Lead.NONE))) {
            step = null;
        }
    }

    /** Records why an address failed to serve the client. */
    void onFailure(Endpoint endpoint, IOException failure) {
        route.onFailure(endpoint, failure);
        if (route.allFailedInTls()) {
            clerk.refuseWithoutSession(name -> new RefusedException(name, route.failures()));
        }
    }

    /** Records the addresses that have not answered yet, for the error messages of calls that give up. */
    private void noteUnfinished() {
        pool.dials.forEach(dial -> route.onUnfinished(dial.endpoint));
        for (Spare spare : pool.spares) {
            if (!spare.isIdle()) {
                route.onUnfinished(spare.connection.endpoint);
            }
        }
    }

    private void endRound() {
        reportedClusters.clear();
        choice.tried.clear();
        rounds++;
        delayDials(nextRound);
    }

    /**
     * Switches to another cluster if a majority of the configured addresses report it and none has reported the
     * client's own (C4). Returns whether it switched, which ends this search.
     */
    private boolean moveIfReplaced() {
        // These connections stand in for the dials that they postponed.
        pool.spares.stream().filter(choice::isTrusted).forEach(spare -> noteWelcome(spare.connection));
        UUID own = route.cluster;
        if (own.equals(Connection.NO_CLUSTER) || clerk.isLive || reportedClusters.containsValue(own)) {
            return false;
        }
        List<Endpoint> configured = clerk.settings.endpoints();
        List<UUID> named = configured.stream()
                .map(it -> reportedClusters.getOrDefault(it, Connection.NO_CLUSTER))
                .filter(cluster -> !cluster.equals(Connection.NO_CLUSTER))
                .toList();
        for (UUID other : named) {
            if (2 * Collections.frequency(named, other) > configured.size()) {
                clerk.log(
                        Level.WARNING,
                        "the client has switched from cluster " + own + " to its replacement " + other,
                        null);
                route.onMoved(other);
                clerk.endSession("its cluster was replaced");
                clerk.keeper.startOver();
                return true;
            }
        }
        return false;
    }

    private long dialTimeout() {
        return clerk.pace.dialTimeout(route.endpoints().size(), dialTimeouts);
    }

    /** The pause after this many rejections or rounds. */
    long pause(int count) {
        return clerk.pace.retryPause(count, ThreadLocalRandom.current().nextDouble(), clerk.session != null);
    }
}
