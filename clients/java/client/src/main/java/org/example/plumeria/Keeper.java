package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.security.SecureRandom;
import org.example.plumeria.DialChoice.PreviousState;
import org.example.plumeria.Lateness.Health;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/**
 * Keeps the client connected to the primary. It has no thread of its own, and runs in the clerk's steps.
 *
 * <p>Connections are make-before-break (L32). While the link is responsive, {@link Upkeep} maintains a spare connection
 * to every other member. Otherwise a {@link Search} runs, but the link stays in use until the session is attached
 * elsewhere. See "Connection rules" in docs/internals/client-protocol.md.
 *
 * <p>Invariant: all spare connections and dials belong to the current session, or to the search for a new one.
 */
final class Keeper {
    static final SecureRandom SECURE_RANDOM = new SecureRandom();

    final Route route;
    final Pool pool;
    private final Clerk clerk;
    private final Upkeep upkeep;

    /** Null while the link is responsive. */
    private @Nullable Search search;
    /** Monotonic time at which the search or the upkeep needs to advance. */
    private long nextAdvanceAt = Long.MAX_VALUE;
    /** Number of consecutive links that ended before serving a session. */
    private int failures;
    /** Whether the listener was told that the session has no primary. */
    private boolean isDisconnected;
    /** Whether the current outage has been logged. */
    private boolean hasWarned;

    private boolean isRunning;

    Keeper(Clerk clerk) {
        this.clerk = clerk;
        route = new Route(clerk.settings.endpoints());
        pool = new Pool(clerk);
        upkeep = new Upkeep(clerk, route, pool);
    }

    void start() {
        isRunning = true;
        Threads.CONNECTIONS.execute(
                () -> AddressCache.warning(clerk.settings).ifPresent(text -> clerk.log(Level.WARNING, text, null)));
        startOver();
    }

    void stop() {
        isRunning = false;
        search = null;
        pool.clear();
    }

    /** Closes all connections, and searches for a primary that opens a new session. */
    void startOver() {
        pool.clear();
        if (isRunning) {
            search = new Search(clerk, null);
            delayAfterFailures(search);
            wake();
        }
    }

    /** Schedules the keeper to advance in a separate step, so this is safe to call in the middle of any change. */
    void wake() {
        nextAdvanceAt = clerk.now;
        clerk.ticker.reschedule();
    }

    /** Monotonic time at which the keeper or the link's health check needs a tick. */
    long nextDue() {
        Link link = clerk.link;
        return link == null ? nextAdvanceAt : Math.min(nextAdvanceAt, link.lateness.nextDue());
    }

    void onTick() {
        if (clerk.now >= nextAdvanceAt) {
            advance();
        } else if (search == null) {
            upkeep.checkDescriptorsIfDue();
        }
    }

    /** Handles the completion of a dial or call. Call it outside a step. */
    void onEvent(Runnable report) {
        clerk.runOrClose(() -> clerk.step(() -> {
            report.run();
            advance();
            clerk.ticker.reschedule();
        }));
    }

    private void advance() {
        nextAdvanceAt = Long.MAX_VALUE;
        Link link = clerk.link;
        if (link != null) {
            observe(link);
        }
        long next = Long.MAX_VALUE;
        if (search != null) {
            next = search.advance();
        } else if (link != null) {
            next = upkeep.advance(link);
        }
        // That call may have woken the keeper.
        nextAdvanceAt = Math.min(nextAdvanceAt, next);
    }

    /** Starts or stops the search that runs alongside a link. */
    private void observe(Link link) {
        link.lateness.canReachOtherMember = !pool.spares.isEmpty() || route.hasOtherAddress(link.connection);
        Health health = link.lateness.health;
        if (health != Health.RESPONSIVE) {
            beginSearch(link).choice.previousState = health == Health.LATE ? PreviousState.LATE : PreviousState.SILENT;
        } else if (search != null) {
            onRecovered(link);
        }
        if (health == Health.SILENT) {
            onDisconnected(link.connection.endpoint, Route.silenceError());
        }
    }

    private Search beginSearch(Link link) {
        if (search == null) {
            search = new Search(clerk, link);
            upkeep.dropPlan();
        }
        return search;
    }

    /** Dials to other members continue, because they become spare connections. */
    private void onRecovered(Link link) {
        Connection current = link.connection;
        search = null;
        route.forgetFailures();
        pool.cancelDials(dial -> dial.endpoint.equals(current.endpoint));
        pool.closeMember(current.member());
        if (isDisconnected) {
            onConnected(current.endpoint);
            link.reclaimNotices();
        }
    }

    /** Called when the link's connection fails or its member rejects a call. */
    void onLinkEnded(Link link, IOException why) {
        failures = link.hasServed ? 0 : failures + 1;
        if (clerk.session == null) {
            return;
        }
        boolean isSudden = search == null;
        Search running = beginSearch(link);
        running.choice.previousState = PreviousState.GONE;
        if (why instanceof Refusal refusal && link.connection.isOpen()) {
            keepAfterRejection(running, link, refusal);
        }
        onDisconnected(link.connection.endpoint, why);
        // All of a member's clients notice its failure at once. A client whose link was late has already waited.
        if (isSudden) {
            running.delayDials(clerk.now + (long) (link.lateness.jitterFraction * clerk.pace.spread));
        }
        delayAfterFailures(running);
        wake();
    }

    /** Members may accept the session and then fail at once. */
    private void delayAfterFailures(Search delayed) {
        if (failures > 1) {
            delayed.startsAt = clerk.now + delayed.pause(failures);
        }
    }

    /** A member that rejected a call may become active again, or point to its successor. */
    private void keepAfterRejection(Search running, Link link, Refusal refusal) {
        Connection connection = link.connection;
        if (!Lead.isHiddenBy(refusal)) {
            running.onRejected(keepAsSpare(link), Lead.of(connection, refusal), refusal);
            return;
        }
        Spare spare = pool.add(connection);
        byte[] cancels = link.cancelFrames();
        pool.call(
                spare,
                () -> {
                    connection.write(cancels);
                    return Greeting.rejection(connection, refusal);
                },
                answer -> onAnswer(spare, answer));
    }

    /** Keeps the open connection of a link that has ended, because its member may become active again. */
    private Spare keepAsSpare(Link link) {
        Connection connection = link.connection;
        Spare spare = pool.add(connection);
        byte[] cancels = link.cancelFrames();
        pool.call(
                spare,
                () -> {
                    connection.write(cancels);
                    return true;
                },
                written -> {});
        return spare;
    }

    void onWelcome(Dial dial, Connection connection) {
        if (search != null) {
            search.noteWelcome(connection);
        }
        try {
            route.checkCluster(connection);
        } catch (IOException e) {
            onDialFailed(dial, connection.close(e));
            return;
        }
        Link link = clerk.link;
        if (search != null) {
            search.onDialled(connection);
        } else if (link != null) {
            upkeep.onDialled(link, connection);
        }
    }

    void onDialFailed(Dial dial, IOException failure) {
        if (search != null) {
            search.onDialFailed(dial, failure);
        } else {
            upkeep.onDialFailed(dial.endpoint, failure);
        }
    }

    void onSpareFailed(Spare spare, IOException failure) {
        if (search != null) {
            search.onFailure(spare.connection.endpoint, failure);
        } else {
            upkeep.onSpareFailed();
        }
    }

    /** An answer only counts during a search, because a deposed primary that wakes up answers from stale state. */
    void onAnswer(Spare spare, Greeting.Answer answer) {
        if (search == null) {
            return;
        }
        switch (answer) {
            case Greeting.Accepted(Session session) -> moveTo(spare, session);
            case Greeting.Rejected(Refusal refusal, Lead lead) -> {
                search.onRejected(spare, lead, refusal);
                onRefusal(spare, refusal);
            }
        }
    }

    private void onRefusal(Spare spare, Refusal refusal) {
        if (refusal.kind == Refusal.Kind.SESSION_GONE) {
            clerk.endSession("it expired or was terminated");
        } else if (refusal.isFinal() && clerk.session == null) {
            clerk.refuseWithoutSession(name -> RefusedException.of(name, refusal));
            // Closing makes the next attempt reread the certificate, and frees a slot on a full member in the meantime.
            pool.closeMember(spare.member());
        }
    }

    private void moveTo(Spare spare, Session session) {
        Connection connection = spare.connection;
        pool.spares.remove(spare);
        pool.cancelDials(dial -> true);
        Link previous = clerk.link;
        if (previous != null) {
            onDisconnected(previous.connection.endpoint, Route.silenceError());
            previous.detach();
            if (previous.connection.isOpen()) {
                keepAsSpare(previous);
            }
            pool.closeMember(connection.member());
        }
        boolean isNew = clerk.session == null;
        if (isNew) {
            route.cluster = connection.cluster();
            // This way, a short job uses only one connection.
            pool.clear();
        }
        Link link = new Link(clerk, session, connection, !isNew);
        clerk.greatestToken = Math.max(clerk.greatestToken, session.id);
        clerk.session = session;
        clerk.link = link;
        search = null;
        upkeep.onLinked(!isNew);
        onConnected(connection.endpoint);
        // The lease is measured from the first attempt, so a session that opens late must renew it first.
        Lease lease = session.lease;
        if (isNew && lease.remaining(clerk.now, clerk.wall) + lease.margin() >= lease.length() / 5 * 4) {
            clerk.onRenewed(lease);
        }
        link.begin();
    }

    /** Warns the first time that a round of the search finds no primary. */
    void warnOfOutage() {
        if (!hasWarned && !clerk.isClosing) {
            hasWarned = true;
            clerk.events.onChange(Listener.Change.DISCONNECTED);
            clerk.log(Level.WARNING, "no primary is available, so the client keeps trying: " + route.failures(), null);
        }
    }

    private void onDisconnected(Endpoint left, IOException why) {
        if (!isDisconnected) {
            isDisconnected = true;
            route.onFailure(left, why);
            clerk.events.onChange(Listener.Change.DISCONNECTED);
            String what = " is disconnected from " + left + " (" + why.getMessage() + "); reconnecting automatically";
            clerk.log(Level.INFO, "session " + clerk.openSession().id + what, null);
        }
    }

    private void onConnected(Endpoint endpoint) {
        isDisconnected = false;
        hasWarned = false;
        route.forgetFailures();
        clerk.events.onChange(Listener.Change.CONNECTED);
        clerk.log(Level.INFO, "session " + clerk.openSession().id + " is connected to " + endpoint, null);
    }
}
