package org.example.plumeria;

import java.time.Duration;
import java.util.List;
import java.util.function.LongSupplier;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Tls;
import org.jspecify.annotations.Nullable;

/** A client's validated settings. See {@link Builder} for descriptions. */
record Settings(
        List<Endpoint> endpoints,
        boolean hasDefaultEndpoints,
        String name,
        Duration lease,
        Duration lockDelay,
        Duration connectTimeout,
        boolean isConnectTimeoutSet,
        Caching caching,
        int cacheLocks,
        Duration cacheIdle,
        @Nullable Tls tls,
        @Nullable RevokeHook onRevoke,
        Runnable onSessionLost,
        List<Listener> listeners,
        boolean isStrict,
        LongSupplier wallClockMs) {}
