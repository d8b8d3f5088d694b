package observed;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.example.plumeria.Plumeria;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;

/**
 * Loses one lock, holds a second while five waiters queue for it, and repeatedly acquires a third. The arguments are
 * the registry and the lock name prefix. Each registry uses its defaults, except for its addresses and interval.
 */
@EnableAutoConfiguration
class Observed {
    public static void main(String[] arguments) throws InterruptedException {
        var application = new SpringApplicationBuilder(Observed.class)
                .properties("plumeria.metric-prefixes=orders/", "server.address=127.0.0.1");
        if (arguments[0].equals("otlp")) {
            application.properties(
                    "spring.main.web-application-type=none",
                    "management.prometheus.metrics.export.enabled=false",
                    "management.otlp.metrics.export.url=${OTEL_EXPORTER_OTLP_METRICS_ENDPOINT}",
                    "management.otlp.metrics.export.step=1s");
        } else {
            application.properties(
                    "server.port=${METRICS_PORT}",
                    "management.otlp.metrics.export.enabled=false",
                    "management.endpoints.web.exposure.include=prometheus",
                    "management.endpoints.web.base-path=/",
                    "management.endpoints.web.path-mapping.prometheus=metrics");
        }
        Plumeria client = application.run().getBean(Plumeria.class);
        String name = arguments[1];
        client.request(name + "/lost").maxHold(Duration.ofMillis(100)).useAsync(guard -> guard.lost());
        for (int caller = 0; caller < 6; caller++) {
            client.request(name + "/stuck").useAsync(guard -> new CompletableFuture<Void>());
        }
        for (; ; Thread.sleep(100)) {
            client.request(name + "/busy").use(guard -> {});
        }
    }
}
