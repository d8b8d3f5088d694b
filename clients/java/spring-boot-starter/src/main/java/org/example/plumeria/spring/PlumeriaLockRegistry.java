package org.example.plumeria.spring;

import java.time.Duration;
import java.util.concurrent.locks.Lock;
import org.example.plumeria.Plumeria;
import org.example.plumeria.ThreadLock;
import org.springframework.integration.support.locks.LockRegistry;

/** Locks for Spring Integration, including its leader election. It stores nothing for a key, so it needs no expiry. */
public final class PlumeriaLockRegistry implements LockRegistry<Lock> {
    private final Plumeria client;
    private final String prefix;
    private final Duration outageGrace;

    /**
     * Makes a registry.
     *
     * @param client the client
     * @param prefix text before each key, which keeps the locks of applications apart; it can be empty
     */
    public PlumeriaLockRegistry(Plumeria client, String prefix) {
        this(client, prefix, Duration.ZERO);
    }

    /**
     * Makes a registry whose locks have an {@linkplain ThreadLock#outageGrace outage grace}. A leader still steps down
     * when its lease runs out.
     *
     * @param client the client
     * @param prefix text before each key, which keeps the locks of applications apart; it can be empty
     * @param outageGrace from 1 s to 24 h; zero means none
     */
    public PlumeriaLockRegistry(Plumeria client, String prefix, Duration outageGrace) {
        this.client = client;
        this.prefix = prefix;
        this.outageGrace = OutageGraces.checked(client, outageGrace);
    }

    /** The key must be a string, because the text of another object can differ between processes. */
    @Override
    public ThreadLock obtain(Object key) {
        if (!(key instanceof String name)) {
            throw new IllegalArgumentException(
                    "the key of a lock must be a String, not " + key.getClass().getName());
        }
        return client.lock(prefix + name).outageGrace(outageGrace);
    }
}
