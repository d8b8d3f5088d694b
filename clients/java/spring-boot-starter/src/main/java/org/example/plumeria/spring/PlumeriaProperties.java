package org.example.plumeria.spring;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.function.Consumer;
import org.example.plumeria.Builder;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The configuration properties under {@code plumeria}. Unset properties use the {@link Builder} defaults.
 *
 * @param endpoints the members' addresses
 * @param name the name that identifies the lock holder to operators; the application's name by default
 * @param lease how long the cluster keeps a client's locks without a renewal
 * @param lockDelay how long exclusive locks remain unavailable to others after the lease has expired
 * @param connectTimeout how long each call waits for a new session, even if its timeout or grace period is longer
 * @param cache true for explicit caching, false for no caching
 * @param tlsCert the client's certificate, in PEM format
 * @param tlsKey the client's private key
 * @param tlsCa the CA that issued the members' certificates
 * @param tlsCluster the cluster name expected in the members' certificates
 * @param failFast whether the application fails to start if no primary responds
 */
@ConfigurationProperties("plumeria")
public record PlumeriaProperties(
        @Nullable List<String> endpoints,
        @Nullable String name,
        @Nullable Duration lease,
        @Nullable Duration lockDelay,
        @Nullable Duration connectTimeout,
        @Nullable Boolean cache,
        @Nullable Path tlsCert,
        @Nullable Path tlsKey,
        @Nullable Path tlsCa,
        @Nullable String tlsCluster,
        @DefaultValue("true") boolean failFast) {

    /** Omits the other properties, which might contain a secret by mistake. */
    @Override
    public String toString() {
        return "PlumeriaProperties[name=" + name + ", ...]";
    }

    void applyTo(Builder builder) {
        ifSet(endpoints, list -> builder.endpoints(list.toArray(String[]::new)));
        ifSet(name, builder::name);
        ifSet(lease, builder::lease);
        ifSet(lockDelay, builder::lockDelay);
        ifSet(connectTimeout, builder::connectTimeout);
        ifSet(cache, builder::cache);
        ifSet(tlsCluster, builder::tlsCluster);
        if (tlsCert != null && tlsKey != null && tlsCa != null) {
            builder.tls(tlsCert, tlsKey, tlsCa);
        } else if (tlsCert != null || tlsKey != null || tlsCa != null) {
            throw new IllegalArgumentException(
                    "TLS requires all of plumeria.tls-cert, plumeria.tls-key and plumeria.tls-ca");
        }
    }

    private static <T> void ifSet(@Nullable T value, Consumer<T> setter) {
        if (value != null) {
            setter.accept(value);
        }
    }
}
