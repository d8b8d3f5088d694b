package org.example.plumeria.spring;

import java.util.concurrent.locks.Lock;
import org.example.plumeria.Plumeria;
import org.example.plumeria.ThreadLock;
import org.springframework.integration.support.locks.LockRegistry;

/** Locks for Spring Integration, including its leader election. It stores nothing for a key, so it needs no expiry. */
public final class PlumeriaLockRegistry implements LockRegistry<Lock> {
    private final Plumeria client;
    private final String prefix;

    /**
     * Makes a registry.
     *
     * @param client the client
     * @param prefix text before each key, which keeps the locks of applications apart; it can be empty
     */
    public PlumeriaLockRegistry(Plumeria client, String prefix) {
        this.client = client;
        this.prefix = prefix;
    }

    /** The key must be a string, because the text of another object can differ between processes. */
    @Override
    public ThreadLock obtain(Object key) {
        if (!(key instanceof String name)) {
            throw new IllegalArgumentException(
                    "the key of a lock must be a String, not " + key.getClass().getName());
        }
        return client.lock(prefix + name);
    }
}
