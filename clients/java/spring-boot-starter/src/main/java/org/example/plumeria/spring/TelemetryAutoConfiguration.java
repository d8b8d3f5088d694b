package org.example.plumeria.spring;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.tracing.Tracer;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;

/** Connects the starter's client to the application's {@code MeterRegistry} and {@code Tracer}, if present. */
@AutoConfiguration
public final class TelemetryAutoConfiguration {
    TelemetryAutoConfiguration() {}

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterRegistry.class)
    static class ForMetrics {
        @Bean
        LateListeners<MeterRegistry> plumeriaMetrics(ListableBeanFactory beans, Environment environment) {
            List<String> prefixes = Binder.get(environment)
                    .bind("plumeria.metric-prefixes", Bindable.listOf(String.class))
                    .orElseGet(List::of);
            return new LateListeners<>(
                    beans,
                    MeterRegistry.class,
                    (registries, client) -> Stream.ofNullable(registries.getIfUnique())
                            .map(registry -> new MetricsListener(registry, prefixes, client)));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(Tracer.class)
    static class ForTracing {
        @Bean
        LateListeners<Tracer> plumeriaTracing(ListableBeanFactory beans) {
            return new LateListeners<>(
                    beans,
                    Tracer.class,
                    (tracers, client) ->
                            Stream.ofNullable(tracers.getIfUnique()).map(TracingListener::new));
        }
    }
}
