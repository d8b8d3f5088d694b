package org.example.plumeria.spring;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.tracing.Tracer;
import java.util.List;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;

/** Connects the starter's client to the application's {@code MeterRegistry} and {@code Tracer}, if it has them. */
@AutoConfiguration
public final class TelemetryAutoConfiguration {
    TelemetryAutoConfiguration() {}

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterRegistry.class)
    static class ForMetrics {
        @Bean
        PlumeriaCustomizer plumeriaMetrics(ObjectProvider<MeterRegistry> registries, Environment environment) {
            List<String> prefixes = Binder.get(environment)
                    .bind("plumeria.metric-prefixes", Bindable.listOf(String.class))
                    .orElseGet(List::of);
            return builder ->
                    registries.ifUnique(registry -> builder.listener(new MetricsListener(registry, prefixes)));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(Tracer.class)
    static class ForTracing {
        @Bean
        PlumeriaCustomizer plumeriaTracing(ObjectProvider<Tracer> tracers) {
            return builder -> tracers.ifUnique(tracer -> builder.listener(new TracingListener(tracer)));
        }
    }
}
