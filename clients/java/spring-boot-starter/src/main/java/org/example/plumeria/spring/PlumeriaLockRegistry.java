package org.example.plumeria.spring;

import java.time.Duration;
import java.util.concurrent.locks.Lock;
import org.example.plumeria.Plumeria;
import org.example.plumeria.ThreadLock;
import org.springframework.integration.support.locks.LockRegistry;

/**
 * A lock registry for Spring Integration, including its leader election. It stores nothing per key, so it needs no
 * expiry.
 *
 * <p>Using this class directly requires Spring Boot 4. To define your own {@code LockRegistry} bean in Spring Boot 3,
 * return {@code key -> client.lock("other/" + key)}.
 */
public final class PlumeriaLockRegistry implements LockRegistry<Lock> {
    private final Plumeria client;
    private final String prefix;
    private final Duration outageGrace;

    /**
     * Creates a registry.
     *
     * @param client the client
     * @param prefix prepended to each key to keep different applications' locks apart; may be empty
     */
    public PlumeriaLockRegistry(Plumeria client, String prefix) {
        this(client, prefix, Duration.ZERO);
    }

    /**
     * Creates a registry whose locks have a {@linkplain ThreadLock#outageGrace grace period}. A leader still steps down
     * when its lease runs out.
     *
     * @param client the client
     * @param prefix prepended to each key to keep different applications' locks apart; may be empty
     * @param outageGrace the grace period, from 1 s to 24 h; zero means none
     */
    public PlumeriaLockRegistry(Plumeria client, String prefix, Duration outageGrace) {
        this.client = client;
        this.prefix = prefix;
        this.outageGrace = OutageGraces.checked(client, outageGrace);
    }

    /**
     * Returns the lock for a key, which must be a string because other objects may print differently in each process.
     */
    @Override
    public ThreadLock obtain(Object key) {
        if (!(key instanceof String name)) {
            throw new IllegalArgumentException(
                    "the lock key must be a String, not " + key.getClass().getName());
        }
        return client.lock(prefix + name).outageGrace(outageGrace);
    }
}
