package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.security.SecureRandom;
import java.util.Optional;
import org.example.plumeria.Search.Found;
import org.example.plumeria.Search.Start;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.jspecify.annotations.Nullable;

/**
 * The thread that finds the primary, makes a link to it, and reads that link's answers, until the client stops.
 *
 * <p>A client makes before it breaks (L32). While a link is late or silent, this thread keeps reading it, and a second
 * thread asks other members or searches. docs/internals/client-protocol.md lists the rules under "Connection rules".
 */
final class Keeper {
    static final SecureRandom SECRETS = new SecureRandom();

    final Route route;
    final Pool pool;
    private final Clerk clerk;

    /** Held by the thread that asks or searches, so that only one errand at a time uses the pool. */
    private final Object errandLock = new Object();
    /** What a search beside a silent link has found. {@link #errandLock} guards it. */
    private @Nullable Found replacement;

    private Start nextStart = new Start(null, Optional.empty(), 0);
    /** Number of searches since a primary has served. The pause before a search grows with it. */
    private int searches;
    /** Whether the log has reported the current outage. */
    private boolean hasWarned;

    Keeper(Clerk clerk) {
        this.clerk = clerk;
        route = new Route(clerk.settings, clerk.pace);
        pool = new Pool(route);
    }

    void stop() {
        pool.stop();
    }

    void run() {
        AddressCache.warning(clerk.settings).ifPresent(text -> clerk.log(Level.WARNING, text, null));
        while (!pool.isStopped()) {
            try {
                Found found = findPrimary();
                if (found != null) {
                    clerk.get(() -> link(found)).ifPresent(link -> serve(link, found.connection().endpoint));
                }
            } catch (RuntimeException | Error e) {
                onError(clerk.link, e);
            }
        }
    }

    /** Outside a step, a lack of memory or threads damages only the connection. */
    private void onError(@Nullable Link link, Throwable error) {
        if (link != null) {
            clerk.step(() -> link.end(new IOException("the client has failed to use it: " + error, error)));
        }
        clerk.log(Level.WARNING, "the connection to the cluster has failed", error);
    }

    private @Nullable Found findPrimary() {
        synchronized (errandLock) {
            int failedRounds = searches++;
            Found found = replacement;
            replacement = null;
            return found != null
                    ? found
                    : clerk.get(() -> new Search(clerk, nextStart, () -> true)).run(failedRounds);
        }
    }

    /** Returns no link if the session has ended since the search. */
    private Optional<Link> link(Found found) {
        Session session = found.session();
        Connection connection = found.connection();
        if (pool.isStopped() || (!found.isNew() && clerk.session != session)) {
            return Optional.empty();
        }
        pool.take(connection);
        if (route.cluster.equals(Connection.NO_CLUSTER)) {
            route.cluster = connection.cluster();
            // So a client in a quiet cluster has a single connection.
            pool.clear();
        }
        Link link = new Link(clerk, session, connection, !found.isNew());
        clerk.greatestToken = Math.max(clerk.greatestToken, session.id);
        clerk.session = session;
        clerk.link = link;
        onConnected(connection.endpoint);
        // The lease counts from the first attempt, so a session that opens late must renew it first.
        Lease lease = session.lease;
        if (found.isNew() && lease.left(clerk.now, clerk.wall) + lease.margin() >= lease.length() / 5 * 4) {
            clerk.onRenewed(lease);
        }
        link.begin();
        return Optional.of(link);
    }

    private void serve(Link link, Endpoint endpoint) {
        IOException why = link.read();
        route.onFailure(endpoint, why);
        clerk.step(() -> {
            // The pause also grows if members accept the session and then fail at once.
            searches = link.hasServed ? 0 : searches;
            nextStart = new Start(endpoint, Route.hintOf(why), clerk.now + link.viewCheck.pause());
            onDisconnected("leaves " + endpoint + ": " + why.getMessage());
        });
    }

    /** Runs an errand on another thread while the link stays open, and then a step if it is still the client's link. */
    void runBeside(Link link, Runnable errand, Runnable afterwards) {
        Threads.patient(Threads.DIALS).execute(() -> {
            try {
                synchronized (errandLock) {
                    errand.run();
                }
                clerk.step(() -> {
                    if (link.isCurrent()) {
                        afterwards.run();
                    }
                });
            } catch (RuntimeException | Error e) {
                onError(link, e);
            }
        });
    }

    /** Searches until the silent link answers or ends, or until the session is attached to another connection. */
    void searchBeside(Link link, Endpoint endpoint, Runnable onAnswer) {
        route.onFailure(endpoint, Route.silence());
        onDisconnected("gets no answer from " + endpoint + ", and looks for the primary");
        Start start = new Start(endpoint, Optional.empty(), 0);
        Search search = new Search(clerk, start, () -> link.isCurrent() && link.viewCheck.isSilent);
        runBeside(
                link,
                () -> {
                    search.raceLink(endpoint);
                    Found found = search.run(0);
                    if (found != null) {
                        replacement = found;
                        clerk.step(() -> link.end(Route.silence()));
                    }
                },
                () -> {
                    onConnected(endpoint);
                    onAnswer.run();
                });
    }

    /** Reports the first round of a search that finds no primary. */
    void warnOfOutage() {
        if (!hasWarned && !clerk.isClosing) {
            hasWarned = true;
            clerk.events.onChange(Listener.Change.DISCONNECTED);
            clerk.log(Level.WARNING, "no primary answers: " + route.failures(), null);
        }
    }

    private void onDisconnected(String what) {
        Session session = clerk.session;
        if (session != null) {
            clerk.events.onChange(Listener.Change.DISCONNECTED);
            clerk.log(Level.INFO, "session " + session.id + " " + what, null);
        }
    }

    private void onConnected(Endpoint endpoint) {
        hasWarned = false;
        route.onSuccess();
        pool.abandonDials();
        clerk.events.onChange(Listener.Change.CONNECTED);
        clerk.log(Level.INFO, "session " + clerk.openSession().id + " is connected to " + endpoint, null);
    }
}
