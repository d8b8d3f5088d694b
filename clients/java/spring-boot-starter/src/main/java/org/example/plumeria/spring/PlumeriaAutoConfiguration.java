package org.example.plumeria.spring;

import java.util.Locale;
import java.util.concurrent.locks.Lock;
import net.javacrumbs.shedlock.core.LockProvider;
import org.example.plumeria.Builder;
import org.example.plumeria.Plumeria;
import org.example.plumeria.State;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.integration.support.locks.LockRegistry;

/** Makes a client, and adapts it to the libraries that the application has. A bean of the application replaces each. */
@AutoConfiguration
@EnableConfigurationProperties(PlumeriaProperties.class)
public final class PlumeriaAutoConfiguration {
    PlumeriaAutoConfiguration() {}

    /** Spring closes it after it has stopped the web server and the schedulers, and after each bean that uses it. */
    @Bean(destroyMethod = "close")
    @ConditionalOnMissingBean
    Plumeria plumeria(
            PlumeriaProperties properties, Environment environment, ObjectProvider<PlumeriaCustomizer> customizers)
            throws InterruptedException {
        Builder builder = Plumeria.builder().name(environment.getProperty("spring.application.name", "spring"));
        properties.applyTo(builder);
        customizers.orderedStream().forEach(customizer -> customizer.customize(builder));
        return properties.failFast() ? builder.connect() : builder.build();
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(HealthIndicator.class)
    static class ForHealth {
        @Bean
        @ConditionalOnEnabledHealthIndicator("plumeria")
        @ConditionalOnMissingBean(name = "plumeriaHealthIndicator")
        HealthIndicator plumeriaHealthIndicator(Plumeria client) {
            return () -> {
                State state = client.state();
                Health.Builder health = switch (state) {
                    case CONNECTED -> Health.up();
                    case IDLE -> Health.unknown();
                    case DISCONNECTED, CLOSED -> Health.down();
                };
                return health.withDetail("state", state.name().toLowerCase(Locale.ROOT))
                        .build();
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockRegistry.class)
    static class ForIntegration {
        @Bean
        @ConditionalOnMissingBean(LockRegistry.class)
        LockRegistry<Lock> plumeriaLockRegistry(Plumeria client) {
            return new PlumeriaLockRegistry(client, "");
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockProvider.class)
    static class ForShedLock {
        @Bean
        @ConditionalOnMissingBean
        LockProvider plumeriaLockProvider(Plumeria client) {
            return new PlumeriaLockProvider(client, "");
        }
    }
}
