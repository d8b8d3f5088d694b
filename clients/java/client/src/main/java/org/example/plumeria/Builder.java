package org.example.plumeria;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.example.plumeria.wire.Credentials;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.PemFiles;
import org.example.plumeria.wire.Tls;
import org.jspecify.annotations.Nullable;

/**
 * Configures and creates a client. Out-of-range values cause an {@link IllegalArgumentException}. A builder is not
 * thread-safe.
 */
public final class Builder {
    private static final String DEV_CLUSTER = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
    private static final Duration HOUR = Duration.ofHours(1);
    static final Duration DURATION_MAX = Duration.ofDays(30 * 365);

    private @Nullable List<Endpoint> endpoints;
    private String name = System.getProperty("user.name", "") + "/java";
    private Duration lease = Duration.ofSeconds(15);
    private Duration lockDelay = Duration.ZERO;
    private Duration connectTimeout = Duration.ofSeconds(10);
    private boolean isConnectTimeoutSet;
    private @Nullable Caching caching;
    private int cacheLocks = 100_000;
    private Duration cacheIdle = HOUR;
    private @Nullable Supplier<SSLContext> contexts;
    private @Nullable String tlsCluster;
    private @Nullable Credentials credentials;
    private @Nullable RevokeHook onRevoke;
    private Runnable onSessionLost = () -> {};
    private final List<Listener> listeners = new ArrayList<>();
    private boolean isStrict;
    /** Replaced in tests. */
    LongSupplier wallClockMs = System::currentTimeMillis;

    Builder() {}

    /**
     * Sets the members' addresses. The default is {@code LOCK_ENDPOINTS}, or else the addresses used by
     * {@code lock-server dev}.
     *
     * @param addresses {@code HOST:PORT} or {@code unix:PATH}; each string may contain several, separated by commas
     * @return this builder
     */
    public Builder endpoints(String... addresses) {
        endpoints = parse(String.join(",", addresses));
        return this;
    }

    /**
     * Sets the name that identifies the lock holder to operators.
     *
     * @param name at most 255 bytes
     * @return this builder
     */
    public Builder name(String name) {
        this.name = Names.checkText("the client name", name, Names.NAME_MAX_BYTES);
        return this;
    }

    /**
     * Sets how long the cluster keeps a client's locks without a renewal. A hold is guaranteed to survive an outage or
     * JVM pause of up to 65 % of this time. Use {@link LockRequest#outageGrace} to survive longer ones.
     *
     * @param lease from 0.5 s to 1 h; 15 s by default
     * @return this builder
     */
    public Builder lease(Duration lease) {
        this.lease = Durations.between("lease", lease, Duration.ofMillis(500), HOUR);
        return this;
    }

    /**
     * Sets how long exclusive locks remain unavailable to others after the lease has expired.
     *
     * @param delay up to 1 h; 0 by default
     * @return this builder
     */
    public Builder lockDelay(Duration delay) {
        lockDelay = Durations.between("lockDelay", delay, Duration.ZERO, HOUR);
        return this;
    }

    /**
     * Sets how long each call waits for a new session, even if its own timeout is longer.
     *
     * <p>By default, a call with a timeout can wait for that whole timeout, and a claim without one waits for 1 h. Any
     * other call waits for 10 s, or for its grace period if that is longer.
     *
     * @param timeout the maximum time to wait
     * @return this builder
     */
    public Builder connectTimeout(Duration timeout) {
        connectTimeout = boundedDuration("connectTimeout", timeout);
        isConnectTimeoutSet = true;
        return this;
    }

    /**
     * Enables explicit caching, or disables all caching. By default, the client caches only hot locks.
     *
     * @param cache whether the client keeps locks between acquisitions
     * @return this builder
     */
    public Builder cache(boolean cache) {
        caching = cache ? Caching.EXPLICIT : Caching.NEVER;
        return this;
    }

    /**
     * Sets the cache limits.
     *
     * @param locks the maximum number of cached locks; 100,000 by default
     * @param idle how long an explicitly cached lock may stay idle; 1 h by default
     * @return this builder
     */
    public Builder cacheLimits(int locks, Duration idle) {
        if (locks < 0) {
            throw new IllegalArgumentException("the cache size must not be negative, but it is " + locks);
        }
        cacheLocks = locks;
        cacheIdle = boundedDuration("the idle time", idle);
        return this;
    }

    /**
     * Sets the endpoints and everything needed for TLS from a single string, which the other settings override. The
     * default is {@code LOCK_CREDENTIALS}.
     *
     * @param line the contents of the {@code credentials} file written by {@code lock-server setup}
     * @return this builder
     */
    public Builder credentials(String line) {
        credentials = Credentials.parse("the credentials string", line);
        return this;
    }

    /**
     * Enables TLS with PEM files, such as those created by {@code lock-server certs}. The files are reread for each
     * connection. The defaults are {@code LOCK_TLS_CERT}, {@code LOCK_TLS_KEY} and {@code LOCK_TLS_CA}.
     *
     * @param certificate the client's certificate
     * @param key its unencrypted private key, in PKCS #8, PKCS #1 or SEC1 format
     * @param authority the CA that issued the members' certificates
     * @return this builder
     */
    public Builder tls(Path certificate, Path key, Path authority) {
        contexts = new PemFiles(certificate, key, authority);
        return this;
    }

    /**
     * Enables TLS with your own SSL context.
     *
     * @param context a context that holds the client's certificate and trusts the members' CA
     * @return this builder
     */
    public Builder tls(SSLContext context) {
        contexts = () -> context;
        return this;
    }

    /**
     * Sets the cluster name expected in the members' certificates.
     *
     * @param cluster the name; {@code LOCK_TLS_CLUSTER} by default, or else {@code plumeria}
     * @return this builder
     */
    public Builder tlsCluster(String cluster) {
        tlsCluster = cluster;
        return this;
    }

    /**
     * Sets the revoke hook. This enables explicit caching, unless you disable it with {@link #cache}.
     *
     * @param hook runs before the client gives back a lock that was used
     * @return this builder
     */
    public Builder onRevoke(RevokeHook hook) {
        onRevoke = hook;
        return this;
    }

    /**
     * Sets a callback that runs when the session is lost. The client opens a new session automatically.
     *
     * @param notice runs on one of the client's threads, after all guards have become invalid
     * @return this builder
     */
    public Builder onSessionLost(Runnable notice) {
        onSessionLost = Objects.requireNonNull(notice, "notice");
        return this;
    }

    /**
     * Adds a listener. All listeners share one thread and one queue.
     *
     * @param listener receives every acquisition and state change
     * @return this builder
     */
    public Builder listener(Listener listener) {
        listeners.add(Objects.requireNonNull(listener, "listener"));
        return this;
    }

    /**
     * Turns {@link Warning#NO_TABLE} into a {@link FenceException}, and checks every fenced transaction for it. Use it
     * in tests.
     *
     * @param strict false by default
     * @return this builder
     */
    public Builder strict(boolean strict) {
        isStrict = strict;
        return this;
    }

    /** {@return a client that connects on first use} */
    public Plumeria build() {
        Caching chosen = caching != null ? caching : onRevoke != null ? Caching.EXPLICIT : Caching.HOT;
        List<Endpoint> members = endpoints != null ? endpoints : defaultEndpoints();
        return new Plumeria(new Settings(
                members,
                endpoints == null,
                name,
                lease,
                lockDelay,
                connectTimeout,
                isConnectTimeoutSet,
                chosen,
                cacheLocks,
                cacheIdle,
                tlsSettings(),
                onRevoke,
                onSessionLost,
                List.copyOf(listeners),
                isStrict,
                wallClockMs));
    }

    /**
     * Creates a client and waits until it has a session.
     *
     * @return a connected client
     * @throws UnavailableException if no primary responds within the connect timeout
     * @throws InterruptedException if the thread is interrupted
     */
    public Plumeria connect() throws InterruptedException {
        Plumeria client = build();
        try {
            client.awaitSession();
            return client;
        } catch (InterruptedException | RuntimeException | Error e) {
            client.clerk.step(client.clerk::stop);
            throw e;
        }
    }

    /**
     * Like {@link #connect}, but runs on one of the client's threads.
     *
     * @return a future; cancelling it closes the client
     */
    @SuppressWarnings("FutureReturnValueIgnored") // The action only stops the client.
    public CompletableFuture<Plumeria> connectAsync() {
        Plumeria client = build();
        CompletableFuture<Plumeria> connected = new CompletableFuture<>();
        connected.whenComplete((done, failure) -> {
            if (failure != null) {
                client.clerk.step(client.clerk::stop);
            }
        });
        client.clerk.callbacks.execute(() -> {
            try {
                client.awaitSession();
                connected.complete(client);
            } catch (InterruptedException | RuntimeException | Error e) {
                connected.completeExceptionally(e);
            }
        });
        return connected;
    }

    /** A test cluster takes precedence over the cluster in the environment variable. */
    private @Nullable Credentials credentialsLine() {
        String line = TestHooks.hasCluster() ? "" : envValue("LOCK_CREDENTIALS", "");
        return line.isEmpty() ? credentials : Credentials.parse("LOCK_CREDENTIALS", line);
    }

    private @Nullable Tls tlsSettings() {
        Credentials line = credentialsLine();
        Supplier<SSLContext> source = contexts != null ? contexts : defaultFiles(line);
        if (source == null) {
            return null;
        }
        String cluster = line != null ? line.cluster() : "plumeria";
        return new Tls(source, tlsCluster != null ? tlsCluster : envValue("LOCK_TLS_CLUSTER", cluster));
    }

    private @Nullable PemFiles defaultFiles(@Nullable Credentials line) {
        List<String> variables = List.of("LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA");
        List<String> files = variables.stream().map(name -> envValue(name, "")).toList();
        if (line == null && files.stream().allMatch(String::isEmpty)) {
            return null;
        }
        boolean hasOwnPair = !(files.get(0) + files.get(1)).isEmpty();
        List<PemFiles.Part> parts = new ArrayList<>();
        for (int i = 0; i < files.size(); i++) {
            if (!files.get(i).isEmpty()) {
                parts.add(new PemFiles.Part(Path.of(files.get(i)), null));
            } else if (line != null && (i == 2 || !hasOwnPair)) {
                String text = List.of(line.certificate(), line.key(), line.authority())
                        .get(i);
                parts.add(new PemFiles.Part(Path.of("in the credentials"), text));
            } else {
                throw new IllegalArgumentException(
                        variables.get(i) + " is missing; TLS requires a certificate, a key and a CA");
            }
        }
        return new PemFiles(parts);
    }

    private List<Endpoint> defaultEndpoints() {
        List<Endpoint> ofTest = credentials == null ? TestHooks.defaultEndpoints() : null;
        Credentials line = credentialsLine();
        String fallback = line != null ? line.endpoints() : DEV_CLUSTER;
        try {
            return ofTest != null ? ofTest : parse(envValue("LOCK_ENDPOINTS", fallback));
        } catch (IllegalArgumentException e) {
            throw new IllegalArgumentException("invalid LOCK_ENDPOINTS: " + e.getMessage(), e);
        }
    }

    static List<Endpoint> parse(String list) {
        String[] addresses = list.strip().replaceFirst(",$", "").split(",", -1);
        return Arrays.stream(addresses)
                .map(String::strip)
                .map(address -> Endpoint.parse(address, list))
                .distinct()
                .toList();
    }

    /**
     * Strips what env files leave around a value: a byte order mark, whitespace and one pair of quotes. Credentials set
     * by the application override all environment variables.
     */
    private String envValue(String name, String fallback) {
        if (credentials != null) {
            return fallback;
        }
        String value = System.getenv()
                .getOrDefault(name, "")
                .replaceFirst("^\\x{FEFF}", "")
                .strip();
        value = value.replaceFirst("^([\"'])(.*)\\1$", "$2").strip();
        return value.isEmpty() ? fallback : value;
    }

    /** Rejects a negative duration, and caps it at 30 years so that no deadline overflows. */
    static Duration boundedDuration(String what, Duration time) {
        if (time.isNegative()) {
            throw new IllegalArgumentException(what + " must not be negative, but it is " + Durations.readable(time));
        }
        return time.compareTo(DURATION_MAX) > 0 ? DURATION_MAX : time;
    }

    /** Like {@link #boundedDuration}, but also rejects zero, which would give the caller a lock that is already lost. */
    static Duration maxHold(Duration time) {
        if (time.isZero()) {
            throw new IllegalArgumentException("maxHold (or ShedLock's lockAtMostFor) must be greater than 0; "
                    + "omit maxHold to hold without a limit");
        }
        return boundedDuration("maxHold", time);
    }
}
