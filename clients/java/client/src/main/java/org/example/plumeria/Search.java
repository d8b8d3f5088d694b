package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.SocketTimeoutException;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.example.plumeria.Errand.Result;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** One search for the primary. Its errand attaches the client's session, or opens one, which succeeds only there. */
final class Search {
    /** Hints that are followed in a row. Otherwise two members that name each other would hide a third. */
    private static final int HINTS_MAX = 3;
    /** A backup holds back its answer while the members choose a primary, for less than this time. */
    private static final long ELECTION_WAIT = Clerk.SECOND;
    /** After this many timeouts at a member that another one names as the primary, the client goes on with its list. */
    private static final int HINT_TIMEOUTS_MAX = 8;

    /** A connection in the pool to which this session is attached. */
    record Found(Connection connection, Session session, boolean isNew) {}

    /**
     * Where a search begins: the address of the last link, and the primary that its member has named. New dials wait
     * until the monotonic time {@code notBefore}, which ends the client's part of the spread.
     */
    record Start(@Nullable Endpoint left, Optional<Endpoint> hint, long notBefore) {}

    private final Clerk clerk;
    private final Route route;
    private final Pool pool;
    private final Start start;
    private final @Nullable Session session;
    private final long spread;
    /** Whether all clients have a spare connection, and would overload the members if they dialled further ones. */
    private final boolean hasSpares;

    private final Errand<Session> errand;
    /** The cluster that each member has named in this round. */
    private final Map<Endpoint, UUID> welcomes = new HashMap<>();
    /** Monotonic time at which each open connection first refused the session. */
    private final Map<Connection, Long> refusedAt = new HashMap<>();

    /** The address to visit next, in place of the next one in the list. */
    private Optional<Endpoint> hint;
    /** Whether the client has only followed hints since it has left a primary. */
    private boolean prefersSpare;
    /** Number of visits without an answer. */
    private int silences;
    /** Number of those visits that followed a hint. */
    private int hintTimeouts;

    private @Nullable Found found;

    /** Call it in a step. The search ends with the current session, or when {@code isWanted} is false. */
    Search(Clerk clerk, Start start, BooleanSupplier isWanted) {
        this.clerk = clerk;
        this.start = start;
        route = clerk.keeper.route;
        pool = clerk.keeper.pool;
        spread = clerk.pace.spread;
        hasSpares = clerk.pace.needsSpare();
        hint = start.hint;
        prefersSpare = start.left != null;
        Session known = clerk.session;
        session = known;
        errand = new Errand<>(
                pool,
                clerk.pace.silenceTimeout(),
                () -> clerk.session == known && isWanted.getAsBoolean(),
                known == null ? new Opener(clerk)::open : connection -> attach(connection, known));
        errand.hasSession = known != null;
    }

    private static Session attach(Connection connection, Session session) throws IOException {
        if (!connection.ask(Call.attach(session.id, session.nonce))) {
            throw new Refusal(Refusal.Kind.SESSION_GONE, "");
        }
        return session;
    }

    /** Lets a second connection race the silent link, while the search tries the other members. */
    void raceLink(Endpoint endpoint) {
        errand.raceLink(endpoint, timeout());
    }

    /** Begins with the pause that follows this many rounds. Returns null if the search ends without a primary. */
    @Nullable
    Found run(int failedRounds) {
        for (int rounds = failedRounds; isOn(); rounds++) {
            welcomes.clear();
            pause(route.roundPause(rounds, session != null));
            round();
            if (isOn()) {
                route.endpoints().forEach(this::noteWelcome);
                clerk.step(this::onFailedRound);
                if (clerk.get(this::moveIfReplaced)) {
                    break;
                }
            }
        }
        return found;
    }

    private boolean isOn() {
        return found == null && errand.isWanted();
    }

    private long timeout() {
        return route.dialTimeout(route.endpoints().size(), silences) + spread;
    }

    /** Waits for half of this time or more. Earlier attempts can end meanwhile. */
    private void pause(long longest) {
        long end = Clerk.mono() + longest / 2 + ThreadLocalRandom.current().nextLong(longest / 2 + 1);
        for (Result<Session> result; isOn() && (result = errand.await(() -> end)) != null; ) {
            onResult(result);
        }
    }

    /** Visits each address once, and follows hints in between. */
    private void round() {
        List<Endpoint> endpoints = route.endpointsAfter(start.left);
        int next = 0;
        int hints = 0;
        while (isOn()) {
            if (hint.isEmpty() && prefersSpare) {
                // The successor usually needs only more time, and a dial to a third member would cost a handshake.
                hint = spare(endpoints);
            }
            if (hint.isPresent() && hints < HINTS_MAX) {
                hints++;
                boolean isSilent = !visit(hint.get());
                // The client asks on an open connection whether the slow member is still the primary.
                if (isSilent && hasSpares && ++hintTimeouts % HINT_TIMEOUTS_MAX != 0) {
                    hint = spare(endpoints);
                    hints = 0;
                }
            } else if (next < endpoints.size()) {
                hints = 0;
                prefersSpare = false;
                visit(endpoints.get(next++));
            } else {
                return;
            }
        }
    }

    private Optional<Endpoint> spare(List<Endpoint> endpoints) {
        return hasSpares ? pool.firstOpen(endpoints) : Optional.empty();
    }

    /** Waits for the result at this address, or for a success or hint from another. Returns false after a timeout. */
    private boolean visit(Endpoint endpoint) {
        hint = Optional.empty();
        long timeout = timeout();
        errand.visit(endpoint, timeout, start.notBefore);
        // All clients with a spare connection come at once.
        LongSupplier deadline = errand.deadline(endpoint, timeout, ELECTION_WAIT + (hasSpares ? spread : 0));
        for (Result<Session> result; (result = errand.await(deadline)) != null; ) {
            onResult(result);
            if (found != null || hint.isPresent() || result.endpoint().equals(endpoint)) {
                boolean isSilent = result.failure() instanceof SocketTimeoutException;
                silences += isSilent ? 1 : 0;
                return !isSilent;
            }
        }
        // If the search was cut short, the member's previous answer says more.
        if (isOn()) {
            silences++;
            route.onFailure(endpoint, Route.silence());
        }
        return false;
    }

    /** A member has answered in this round even if only its welcome has arrived so far (C4). */
    private void noteWelcome(Endpoint endpoint) {
        // A connection that has long been silent says nothing about the host that now has this address.
        long quietMax = 2 * (route.welcomeTimeout() + timeout() + ELECTION_WAIT);
        pool.connection(endpoint)
                .filter(connection -> connection.quietTime() < quietMax)
                .ifPresent(connection -> welcomes.put(endpoint, connection.cluster()));
    }

    private void onResult(Result<Session> result) {
        Connection connection = result.connection();
        IOException failure = result.failure();
        if (failure == null) {
            found = new Found(
                    Objects.requireNonNull(connection), Objects.requireNonNull(result.answer()), session == null);
            return;
        }
        route.onFailure(result.endpoint(), failure);
        hint = Route.hintOf(failure).or(() -> hint);
        if (connection != null) {
            welcomes.put(result.endpoint(), connection.cluster());
            if (failure instanceof Refusal refusal) {
                onRefusal(connection, refusal);
            }
        }
    }

    private void onRefusal(Connection connection, Refusal refusal) {
        refusedAt.keySet().removeIf(other -> !other.isOpen());
        long since = refusedAt.computeIfAbsent(connection, unused -> Clerk.mono());
        // After some time, the address may lead to another host.
        if (!route.keeps(connection.endpoint, refusal) || Clerk.mono() - since > route.welcomeTimeout()) {
            pool.close(connection, refusal);
        }
        if (refusal.isFinal()) {
            clerk.step(() -> clerk.refuseWithoutSession(name -> RefusedException.of(name, refusal)));
        } else if (refusal.kind == Refusal.Kind.SESSION_GONE) {
            // The client has no other session before this search is over.
            clerk.step(() -> clerk.endSession("the cluster does not know it any more"));
        }
    }

    private void onFailedRound() {
        clerk.keeper.warnOfOutage();
        if (route.allFailedInTls()) {
            clerk.refuseWithoutSession(name -> new RefusedException(name, route.failures()));
        }
    }

    /** Follows a majority of the configured addresses to another cluster, if none has named the client's own (C4). */
    private boolean moveIfReplaced() {
        UUID own = route.cluster;
        if (own.equals(Connection.NO_CLUSTER) || clerk.isLive || welcomes.containsValue(own)) {
            return false;
        }
        List<Endpoint> configured = clerk.settings.endpoints();
        List<UUID> named = configured.stream()
                .map(it -> welcomes.getOrDefault(it, Connection.NO_CLUSTER))
                .filter(cluster -> !cluster.equals(Connection.NO_CLUSTER))
                .toList();
        for (UUID other : named) {
            if (2 * Collections.frequency(named, other) > configured.size()) {
                clerk.log(Level.WARNING, "the client moves from cluster " + own + " to its replacement " + other, null);
                route.onMoved(other);
                pool.clear();
                clerk.endSession("its cluster was replaced");
                return true;
            }
        }
        return false;
    }
}
