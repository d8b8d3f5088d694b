package org.example.plumeria;

import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.micrometer.prometheusmetrics.PrometheusConfig;
import io.micrometer.prometheusmetrics.PrometheusMeterRegistry;
import io.micrometer.tracing.test.simple.SimpleSpan;
import io.micrometer.tracing.test.simple.SimpleTracer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.ApplicationListener;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.ContextClosedEvent;

/** Tests the starter's Micrometer support. */
@ExtendWith(LongTimeouts.class)
class TelemetryTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @EnableAutoConfiguration
    static class Application {}

    /** Each bean depends on the client, and one uses it during startup. */
    static class Dependents {
        final AtomicInteger uses = new AtomicInteger();

        @Bean
        Listener own(Plumeria client) throws InterruptedException {
            client.acquire("early").close();
            return use -> uses.incrementAndGet();
        }

        @Bean
        PrometheusMeterRegistry registry(Plumeria client) {
            return new PrometheusMeterRegistry(PrometheusConfig.DEFAULT);
        }

        @Bean
        SimpleTracer tracer(Plumeria client) {
            return new SimpleTracer();
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void observersCanDependOnTheClientAndGetItsFirstEvents(boolean isLazy) throws Exception {
        try (var application = new SpringApplicationBuilder(Application.class, Dependents.class)
                .lazyInitialization(isLazy)
                .run()) {
            var registry = application.getBean(PrometheusMeterRegistry.class);
            AtomicInteger uses = application.getBean(Dependents.class).uses;
            application.getBean(Plumeria.class).close();
            assertEquals(1, uses.get());
            assertEquals(
                    1, registry.get("plumeria.client.hold.duration").timer().count());
        }
    }

    @Test
    void aWaitReachesTheMetricsTheTraceAndTheListenerOfTheApplication() throws Exception {
        var registry = new PrometheusMeterRegistry(PrometheusConfig.DEFAULT);
        var tracer = new SimpleTracer();
        var uses = new AtomicInteger();
        Listener own = use -> uses.incrementAndGet();
        SimpleSpan request = tracer.nextSpan().start();
        try (var application = new SpringApplicationBuilder(Application.class)
                .properties("plumeria.metric-prefixes=or,orders/")
                .initializers(context -> Map.of("registry", registry, "tracer", tracer, "own", own)
                        .forEach(context.getBeanFactory()::registerSingleton))
                .run()) {
            Plumeria client = application.getBean(Plumeria.class);
            try (Guard guard = client.acquire("orders/42");
                    var scope = tracer.withSpan(request)) {
                assertThrows(InUseException.class, () -> client.acquire("orders/42", Duration.ofMillis(20)));
            }
            client.semaphore("encode", 1).acquire().close();
        }
        assertEquals(3, uses.get());

        String metrics = registry.scrape();
        for (String line : List.of(
                "wait_duration_seconds_count{kind='lock',outcome='timeout',prefix='orders/'} 1",
                "wait_duration_seconds_bucket{kind='lock',outcome='timeout',prefix='orders/',le='0.01'} 0",
                "wait_duration_seconds_count{kind='permit',outcome='granted',prefix='other'} 1",
                "hold_duration_seconds_bucket{kind='lock',outcome='released',prefix='orders/',le='300.0'} 1",
                "state_changes_total{change='connected'} 1")) {
            String sample = line.replace('\'', '"').replaceAll("(kind|outcome|prefix|change)=", "plumeria_$0");
            assertTrue(metrics.contains("plumeria_client_" + sample), sample + " in " + metrics);
        }
        assertFalse(metrics.contains("orders/42"), metrics);

        assertEquals(2, tracer.getSpans().size());
        SimpleSpan wait = tracer.lastSpan();
        assertEquals("plumeria.wait", wait.getName());
        assertEquals(request.getSpanId(), wait.getParentId());
        assertEquals(Map.of("plumeria.name", "orders/42", "plumeria.kind", "lock"), wait.getTags());
        assertNull(wait.getError());
    }

    @Test
    void aStuckLockIsVisibleAndAnAcquisitionIsRecordedBeforeTheRegistryCloses() throws Exception {
        var registry = new PrometheusMeterRegistry(PrometheusConfig.DEFAULT);
        Listener slow = use -> LockSupport.parkNanos(20_000_000);
        AtomicReference<String> last = new AtomicReference<>();
        ApplicationListener<ApplicationEvent> closer = event -> {
            if (event instanceof ContextClosedEvent) {
                last.set(registry.scrape());
            }
        };
        String labels = "{plumeria_kind=\"lock\",plumeria_prefix=\"other\"} ";
        try (var application = new SpringApplicationBuilder(Application.class)
                .listeners(closer)
                .initializers(context ->
                        Map.of("registry", registry, "slow", slow).forEach(context.getBeanFactory()::registerSingleton))
                .run()) {
            Plumeria client = application.getBean(Plumeria.class);
            var end = new CompletableFuture<Void>();
            var calls = Stream.generate(() -> client.request("stuck").useAsync(guard -> end))
                    .limit(6)
                    .toList();
            waitUntil(() -> registry.scrape().contains("plumeria_client_waiters" + labels + 5));
            assertTrue(registry.scrape().contains("plumeria_client_holders" + labels + 1));
            end.complete(null);
            calls.forEach(CompletableFuture::join);
            waitUntil(() -> registry.scrape().contains("plumeria_client_holders" + labels + 0));
            client.flushEvents();
            assertThrows(LockLostException.class, () -> client.request("short").use(guard -> client.loseLocks()));
        }
        assertTrue(last.get().contains("plumeria_outcome=\"lost\""), last.get());
    }
}
