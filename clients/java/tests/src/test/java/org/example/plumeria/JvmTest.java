package org.example.plumeria;

import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.spi.ToolProvider;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

/** How the library fits into a JVM. */
class JvmTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @Test
    void callbacksAndHooksHaveTheClassLoaderOfTheThreadThatMadeTheClient() throws Exception {
        CompletableFuture<ClassLoader> ofHook = new CompletableFuture<>();
        Builder builder = cluster.builder()
                .cache(false)
                .onRevoke(lock -> ofHook.complete(Thread.currentThread().getContextClassLoader()));
        try (URLClassLoader loader = new URLClassLoader(new URL[0]);
                Plumeria client = get(inThread(() -> {
                    Thread.currentThread().setContextClassLoader(loader);
                    return builder.build();
                }))) {
            assertEquals(
                    loader,
                    get(client.request("loader")
                            .useAsync(guard -> CompletableFuture.completedFuture(
                                    Thread.currentThread().getContextClassLoader()))));
            assertEquals(loader, get(ofHook));
        }
    }

    @Test
    void aModuleCompilesWithOnlyTheLibrary(@TempDir Path dir) throws Exception {
        Path descriptor =
                Files.writeString(dir.resolve("module-info.java"), "module shop { requires org.example.plumeria; }");
        Path source = Files.writeString(
                dir.resolve("Shop.java"), "package shop; class Shop { org.example.plumeria.Guard guard; }");
        assertEquals(
                0,
                ToolProvider.findFirst("javac")
                        .orElseThrow()
                        .run(
                                System.out,
                                System.err,
                                "--module-path=../client/target/classes",
                                "-cp",
                                dir.toString(),
                                "-d",
                                dir.toString(),
                                descriptor.toString(),
                                source.toString()));
    }

    @Test
    void anIdleClientDoesNotPoll() throws Exception {
        AtomicInteger steps = new AtomicInteger();
        Builder builder = cluster.builder().lease(Duration.ofHours(1));
        builder.wallClockMs = () -> {
            steps.incrementAndGet();
            return System.currentTimeMillis();
        };
        try (Plumeria client = builder.connect();
                Guard guard = client.acquire("idle")) {
            waitUntil(() -> {
                steps.set(0);
                Thread.sleep(1000);
                return steps.get() == 0;
            });
        }
    }

    @Test
    void aDnsCacheThatCanOutlastTheLeaseIsReported() {
        assertTrue(warning("locks.invalid:1", 15).orElseThrow().contains("networkaddress.cache.ttl"));
        assertEquals(Optional.empty(), warning("locks.invalid:1", 90));
        assertEquals(Optional.empty(), warning("127.0.0.1:1,[::1]:1,localhost:1,unix:a", 15));
    }

    /** The client is never used, so it dials nothing. */
    private static Optional<String> warning(String endpoints, int leaseS) {
        try (Plumeria client = Plumeria.builder()
                .endpoints(endpoints)
                .lease(Duration.ofSeconds(leaseS))
                .build()) {
            return AddressCache.warning(client.clerk.settings);
        }
    }
}
