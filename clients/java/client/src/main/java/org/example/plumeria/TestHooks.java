package org.example.plumeria;

import java.lang.invoke.MethodHandles;
import java.math.BigInteger;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.jspecify.annotations.Nullable;

/**
 * Gives {@code plumeria-junit} access to the client's internals. This class is not public API.
 *
 * @hidden
 */
@SuppressWarnings("InvalidBlockTag") // Error Prone does not know that a class can be hidden.
public final class TestHooks {
    /** Endpoints of the active test clusters. */
    private static final List<List<Endpoint>> CLUSTERS = new CopyOnWriteArrayList<>();

    /**
     * Rejects callers from any other module.
     *
     * @param caller the lookup of the calling class
     */
    public TestHooks(MethodHandles.Lookup caller) {
        if (!caller.hasFullPrivilegeAccess()
                || !caller.lookupClass().getPackageName().equals("org.example.plumeria.junit")) {
            throw new IllegalArgumentException("only plumeria-junit can use this class");
        }
    }

    /**
     * Creates a guard whose client never connects, and whose lease never expires.
     *
     * @param name the lock name
     * @param token its fencing token
     * @return a valid guard
     */
    public Guard guard(String name, long token) {
        if (token < 1) {
            throw new IllegalArgumentException("a token must be at least 1, not " + token);
        }
        Clerk clerk = new Clerk(new Settings(
                List.of(),
                false,
                "",
                Builder.DURATION_MAX,
                Duration.ZERO,
                Duration.ZERO,
                false,
                Caching.NEVER,
                0,
                Duration.ZERO,
                null,
                null,
                () -> {},
                List.of(),
                false,
                () -> Clerk.mono() / Clerk.MS));
        return clerk.get(() -> {
            Lease lease = new Lease(Builder.DURATION_MAX.toNanos(), clerk.now, clerk.wall, 0);
            clerk.session = new Session(0, BigInteger.ZERO, Connection.NO_CLUSTER, lease);
            LocalLock lock = clerk.lock(Names.check(name));
            lock.grant = new Grant(token, Mode.EXCLUSIVE, 0);
            lock.onStarted(Caching.NEVER);
            Guard guard = new Guard(clerk, lock.singletonList, Caching.NEVER);
            guard.state.begin(guard, Purpose.MANUAL, null);
            return guard;
        });
    }

    /**
     * Creates a guard that every fence accepts.
     *
     * @param name the lock name
     * @return a valid guard
     */
    public Guard guard(String name) {
        Guard guard = guard(name, 1);
        guard.passesEveryFence = true;
        return guard;
    }

    /**
     * Invalidates a fake guard.
     *
     * @param guard a guard returned by {@link #guard}
     */
    public void lose(Guard guard) {
        if (!guard.isFake()) {
            throw new IllegalArgumentException("this is not a fake guard; call loseLocks with its client instead");
        }
        guard.state.clerk.step(() -> guard.state.invalidate(Loss.SESSION_LOST));
    }

    /**
     * Makes a cluster the default for new clients.
     *
     * @param endpoints its members' addresses
     */
    public void activate(String endpoints) {
        CLUSTERS.add(Builder.parse(endpoints));
    }

    /**
     * Undoes one call of {@link #activate}.
     *
     * @param endpoints the argument of that call
     */
    public void deactivate(String endpoints) {
        CLUSTERS.remove(Builder.parse(endpoints));
    }

    static boolean hasCluster() {
        return !CLUSTERS.isEmpty();
    }

    /** Returns null unless a test cluster is active. */
    static @Nullable List<Endpoint> defaultEndpoints() {
        List<List<Endpoint>> active = List.copyOf(CLUSTERS).stream().distinct().toList();
        if (active.size() > 1) {
            throw new IllegalStateException("several test clusters are active, so the client needs endpoints; "
                    + "create it with PlumeriaCluster.builder()");
        }
        return active.isEmpty() ? null : active.get(0);
    }

    /** Rejects a call on a client whose default endpoints do not belong to an active test cluster. */
    static void checkCluster(Settings settings, String name) {
        if (hasCluster() && settings.hasDefaultEndpoints() && !CLUSTERS.contains(settings.endpoints())) {
            throw new PlumeriaException(
                    name,
                    "a test cluster is active, but this client was created before it and would use "
                            + settings.endpoints() + "; create the client inside the test, or give it endpoints");
        }
    }
}
