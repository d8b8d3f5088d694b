package org.example.plumeria.spring;

import java.util.List;
import java.util.Locale;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockProvider;
import org.example.plumeria.Builder;
import org.example.plumeria.Listener;
import org.example.plumeria.Plumeria;
import org.example.plumeria.PlumeriaException;
import org.example.plumeria.State;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingClass;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;

/**
 * Creates a client, and adapters for the libraries that the application uses. You can replace any of them by defining
 * your own bean.
 */
@AutoConfiguration
@EnableConfigurationProperties(PlumeriaProperties.class)
public final class PlumeriaAutoConfiguration {
    PlumeriaAutoConfiguration() {}

    /**
     * Spring may destroy one of the application's schedulers after this bean, so tasks may still be running at that
     * point.
     */
    @Bean(destroyMethod = "closeAfterBlocks")
    @ConditionalOnMissingBean
    Plumeria plumeria(
            PlumeriaProperties properties,
            Environment environment,
            ObjectProvider<LateListeners<?>> listeners,
            ObjectProvider<PlumeriaCustomizer> customizers)
            throws InterruptedException {
        Builder builder = Plumeria.builder().name(environment.getProperty("spring.application.name", "spring"));
        properties.applyTo(builder);
        String credentials = environment.getProperty("plumeria.credentials", "");
        if (!credentials.isEmpty()) {
            builder.credentials(credentials);
        }
        builder.strict(environment.getProperty("plumeria.strict", Boolean.class, false));
        listeners.forEach(late -> late.addTo(builder));
        customizers.orderedStream().forEach(customizer -> customizer.customize(builder));
        Plumeria client = properties.failFast() ? builder.connect() : builder.build();
        listeners.forEach(late -> late.setClient(client));
        return client;
    }

    @Bean
    LateListeners<Listener> plumeriaListeners(ListableBeanFactory beans) {
        return new LateListeners<>(beans, Listener.class, (all, client) -> all.orderedStream());
    }

    @Bean
    LivenessWatch plumeriaLivenessWatch(List<Plumeria> clients, ApplicationEventPublisher events) {
        return new LivenessWatch(clients, events);
    }

    @Bean
    @ConditionalOnClass(name = "net.javacrumbs.shedlock.spring.annotation.SchedulerLock")
    static ShedLockOrder plumeriaShedLockOrder() {
        return new ShedLockOrder();
    }

    private static String prefix(Environment environment) {
        String prefix = environment.getProperty("plumeria.prefix");
        if (prefix == null) {
            System.getLogger("org.example.plumeria")
                    .log(
                            System.Logger.Level.WARNING,
                            "plumeria.prefix is not set, so this application shares its lock names with all others on the cluster; "
                                    + "stop all instances and set it, for example to 'shop/', or set it to '' to keep the current names");
        }
        return prefix == null ? "" : prefix;
    }

    private static void requirePrefix(Environment environment, String shared) {
        if (!environment.containsProperty("plumeria.prefix")) {
            throw new IllegalStateException("plumeria.prefix is not set, so this application would share its " + shared
                    + " with all others on the cluster. If it is already deployed, set 'plumeria.prefix=' (empty), "
                    + "because instances with different prefixes do not exclude each other. Otherwise, set a prefix "
                    + "such as 'shop/'");
        }
    }

    /** A client that has not connected yet knows nothing about the cluster, so the first check connects it. */
    private static State probe(Plumeria client) {
        try {
            if (client.state() == State.IDLE) {
                client.awaitSession();
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        } catch (PlumeriaException e) {
            return State.DISCONNECTED;
        }
        return client.state();
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(HealthIndicator.class)
    static class ForHealth {
        @Bean
        @ConditionalOnEnabledHealthIndicator("plumeria")
        @ConditionalOnMissingBean(name = "plumeriaHealthIndicator")
        HealthIndicator plumeriaHealthIndicator(Plumeria client) {
            return () -> {
                State state = probe(client);
                Health.Builder health = state == State.CONNECTED ? Health.up() : Health.down();
                return health.withDetail("state", state.name().toLowerCase(Locale.ROOT))
                        .build();
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator.class)
    @ConditionalOnMissingClass("org.springframework.boot.health.contributor.HealthIndicator")
    static class ForHealthOfBoot3 {
        @Bean
        @org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator("plumeria")
        @ConditionalOnMissingBean(name = "plumeriaHealthIndicator")
        org.springframework.boot.actuate.health.HealthIndicator plumeriaHealthIndicator(Plumeria client) {
            return () -> {
                State state = probe(client);
                return org.springframework.boot.actuate.health.Health.status(state == State.CONNECTED ? "UP" : "DOWN")
                        .withDetail("state", state.name().toLowerCase(Locale.ROOT))
                        .build();
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockRegistry.class)
    @ConditionalOnMissingBean(LockRegistry.class)
    static class ForIntegration {
        /**
         * In Spring Boot 3, the interface has no type parameter, and reflection fails on a signature that gives it one.
         */
        @Bean
        @SuppressWarnings({"rawtypes", "UnnecessaryMethodReference"})
        LockRegistry plumeriaLockRegistry(Plumeria client, Environment environment) {
            PlumeriaLockRegistry registry =
                    new PlumeriaLockRegistry(client, prefix(environment), OutageGraces.of(environment));
            return LockRegistry.class.getTypeParameters().length > 0 ? registry : registry::obtain;
        }

        @Bean
        SmartInitializingSingleton plumeriaElectionPrefixCheck(ListableBeanFactory beans, Environment environment) {
            return () -> {
                // The check must not create prototype beans, which may need arguments.
                var elections = beans.getBeansOfType(LockRegistryLeaderInitiator.class, false, false);
                for (var election : elections.values()) {
                    // An election may use a different registry, which is only visible through this private field.
                    var fields = new DirectFieldAccessor(election);
                    if (fields.isReadableProperty("locks")
                            && beans.getBean("plumeriaLockRegistry").equals(fields.getPropertyValue("locks"))) {
                        requirePrefix(environment, "leader");
                    }
                }
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockProvider.class)
    @ConditionalOnMissingBean(LockProvider.class)
    static class ForShedLock {
        /** {@code @EnableSchedulerLock} defines the extractor. */
        @Bean
        @ConditionalOnBean(type = "net.javacrumbs.shedlock.spring.ExtendedLockConfigurationExtractor")
        SmartInitializingSingleton plumeriaTaskPrefixCheck(Environment environment) {
            return () -> requirePrefix(environment, "ShedLock tasks");
        }

        @Bean
        ExtensibleLockProvider plumeriaLockProvider(Plumeria client, Environment environment) {
            return new PlumeriaLockProvider(client, prefix(environment), OutageGraces.of(environment));
        }
    }
}
