package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.SocketTimeoutException;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;
import org.jspecify.annotations.Nullable;

/**
 * One search for the primary. It makes its {@link Greeting} on all spare connections at once, and dials only what
 * {@link DialChoice} asks for. Its times are monotonic.
 */
final class Search {
    final DialChoice choice;
    /** No greeting and no dial begins before this time. */
    long begins;
    /** No dial begins before this time. */
    long pauseEnd;

    private final Clerk clerk;
    private final Route route;
    private final Pool pool;
    private final Greeting greeting;
    /** The cluster that each address has named in this round (C4). */
    private final Map<Endpoint, UUID> welcomes = new HashMap<>();

    private int rounds;
    /** Number of dials that have timed out. */
    private int silences;
    /** Until this time, the next dial waits for {@link #awaitedDial}, or else for the answers to the greetings. */
    private long waitEnd;

    private @Nullable Dial awaitedDial;

    /** Takes the session's current or last connection, or null for a new session. */
    Search(Clerk clerk, @Nullable Connection left) {
        this.clerk = clerk;
        route = clerk.keeper.route;
        pool = clerk.keeper.pool;
        choice = new DialChoice(clerk, left);
        greeting = new Greeting(clerk);
        pool.spares.forEach(Spare::onSearchBegun);
        if (!pool.spares.isEmpty()) {
            awaitAnswers();
        }
    }

    /** Does what is due, and returns when to call it again unless something happens. */
    long advance() {
        return clerk.now < begins ? begins : Math.min(greetSpares(), dialNext());
    }

    /** Returns the time of the next greeting, or at which a connection ceases to be live. */
    private long greetSpares() {
        long due = Long.MAX_VALUE;
        long resume = choice.greetingsResume();
        for (Spare spare : pool.spares) {
            // A second connection to a member that is only slow would take the session's notices away.
            if (choice.isLeftLive && choice.left != null && spare.member() == choice.left.member()) {
                continue;
            }
            long nextGreeting = Math.max(spare.nextGreeting, resume);
            if (clerk.now < nextGreeting) {
                due = Math.min(due, nextGreeting);
            } else if (spare.isIdle()) {
                pool.call(spare, () -> greeting.make(spare.connection), answer -> clerk.keeper.onAnswer(spare, answer));
            }
            if (!spare.isIdle() && choice.isLive(spare)) {
                due = Math.min(due, spare.asked + clerk.pace.patience());
            }
        }
        return due;
    }

    private long dialNext() {
        if (awaitedDial == null && choice.liveSpares().isEmpty()) {
            endWait();
        }
        long notBefore = Math.max(pauseEnd, waitEnd);
        if (clerk.now < notBefore) {
            return notBefore;
        }
        noteUnfinished();
        choice.forgetLeadOfClosedSource();
        if (choice.hasWayToLead()) {
            return Long.MAX_VALUE;
        }
        Optional<Endpoint> next = choice.next();
        if (next.isPresent()) {
            dial(next.get());
            return waitEnd;
        } else if (choice.tried.isEmpty()) {
            return Long.MAX_VALUE;
        }
        endRound();
        return pauseEnd;
    }

    private void dial(Endpoint endpoint) {
        // The oldest dial keeps its place in the queue of a member that is only slow.
        List<Dial> running = pool.dialsOf(endpoint);
        pool.cancelDials(dial -> running.indexOf(dial) > 0);
        choice.tried.add(endpoint);
        awaitedDial = pool.dial(endpoint, MemberSet.ANY, dialTimeout());
        waitEnd = clerk.now + dialTimeout();
    }

    private void awaitAnswers() {
        awaitedDial = null;
        waitEnd = clerk.now + dialTimeout();
    }

    private void endWait() {
        awaitedDial = null;
        waitEnd = 0;
    }

    /** Takes every welcome, also that of another cluster. */
    void noteWelcome(Connection connection) {
        welcomes.put(connection.endpoint, connection.cluster());
    }

    void onDialled(Connection connection) {
        // The greeting gets time of its own, and further dials of this address are of no use for now.
        awaitAnswers();
        pool.cancelDials(dial -> dial.endpoint.equals(connection.endpoint));
        Optional<Spare> existing = pool.of(connection.member()).filter(choice::isLive);
        if (existing.isPresent()) {
            connection.close(Route.unused());
            existing.get().endpoints.add(connection.endpoint);
        } else {
            pool.add(connection);
        }
        pool.of(connection.member()).ifPresent(spare -> spare.isDialled = true);
    }

    void onDialFailed(Dial dial, IOException failure) {
        if (dial == awaitedDial) {
            endWait();
        }
        if (failure instanceof SocketTimeoutException) {
            silences++;
        }
        // A member may decline a spare connection, and still accept the session.
        if (dial.wanted.equals(MemberSet.ANY)) {
            onFailure(dial.endpoint, failure);
        }
    }

    /** Takes the failure of a greeting, or the rejection that has ended the link. */
    void onRejected(Spare spare, Lead named, IOException failure) {
        onFailure(spare.connection.endpoint, failure);
        spare.nextGreeting = clerk.now + pause(++spare.rejections);
        if (choice.onRejection(named, spare)) {
            endWait();
        }
    }

    private void onFailure(Endpoint endpoint, IOException failure) {
        route.onFailure(endpoint, failure);
        if (route.allFailedInTls()) {
            clerk.refuseWithoutSession(name -> new RefusedException(name, route.failures()));
        }
    }

    /** Records the addresses that have not answered yet, for the errors of calls that give up. */
    private void noteUnfinished() {
        pool.dials.forEach(dial -> route.onUnfinished(dial.endpoint));
        for (Spare spare : pool.spares) {
            if (!spare.isIdle()) {
                route.onUnfinished(spare.connection.endpoint);
            }
        }
    }

    private void endRound() {
        if (!choice.isLeftLive) {
            clerk.keeper.warnOfOutage();
            choice.liveSpares().forEach(spare -> noteWelcome(spare.connection));
            moveIfReplaced();
        }
        welcomes.clear();
        choice.tried.clear();
        pauseEnd = clerk.now + pause(++rounds);
    }

    /** Follows a majority of the configured addresses to another cluster, if none has named the client's own (C4). */
    private void moveIfReplaced() {
        UUID own = route.cluster;
        if (own.equals(Connection.NO_CLUSTER) || clerk.isLive || welcomes.containsValue(own)) {
            return;
        }
        List<Endpoint> configured = clerk.settings.endpoints();
        List<UUID> named = configured.stream()
                .map(it -> welcomes.getOrDefault(it, Connection.NO_CLUSTER))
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
                return;
            }
        }
    }

    private long dialTimeout() {
        long timeout = clerk.pace.dialTimeout(route.endpoints().size(), silences);
        return choice.hasLostForwarder() ? timeout / 2 : timeout;
    }

    /** The pause after this many rejections or rounds. */
    long pause(int count) {
        return clerk.pace.retryPause(count, ThreadLocalRandom.current().nextDouble(), clerk.session != null);
    }
}
