package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaLockProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.beans.factory.BeanCreationException;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.availability.ApplicationAvailability;
import org.springframework.boot.availability.LivenessState;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.health.contributor.Status;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;

@ExtendWith(LongTimeouts.class)
class SpringTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final AtomicBoolean lockedAtShutdown = new AtomicBoolean();

    @EnableAutoConfiguration
    static class Application {
        @Bean
        DisposableBean user(Plumeria client) {
            return () -> {
                client.acquire("shutdown", DEADLINE).close();
                lockedAtShutdown.set(true);
            };
        }
    }

    private static ConfigurableApplicationContext start(String... properties) {
        return new SpringApplicationBuilder(Application.class)
                .properties("plumeria.endpoints=" + cluster.endpoints(), "spring.application.name=shop")
                .properties(properties)
                .run();
    }

    @Test
    void healthFollowsAnOutageAndTheClientClosesAfterItsUsers() throws Exception {
        Plumeria client;
        try (ConfigurableApplicationContext application = start("plumeria.lease=1m")) {
            client = application.getBean(Plumeria.class);
            try (Guard guard = client.acquire("a")) {
                assertTrue(guard.validFor().toSeconds() > 15);
                assertEquals("shop", client.inspect("a").holders().get(0).client());
            }
            HealthIndicator health = application.getBean("plumeriaHealthIndicator", HealthIndicator.class);
            cluster.stopMember(1);
            waitUntil(() -> health.health().getStatus().equals(Status.DOWN));
            assertThrows(BeanCreationException.class, () -> start("plumeria.connect-timeout=200ms"));
            try (ConfigurableApplicationContext lazy =
                    start("plumeria.connect-timeout=200ms", "plumeria.fail-fast=false")) {
                assertEquals(
                        Status.DOWN,
                        lazy.getBean("plumeriaHealthIndicator", HealthIndicator.class)
                                .health()
                                .getStatus());
            }
            cluster.startMember(1);
            waitUntil(() -> health.health().getStatus().equals(Status.UP));
        }
        assertTrue(lockedAtShutdown.get());
        assertEquals(State.CLOSED, client.state());
    }

    @Test
    void anErrorThatClosesTheClientBreaksTheLiveness() throws Exception {
        try (ConfigurableApplicationContext application = start()) {
            ApplicationAvailability availability = application.getBean(ApplicationAvailability.class);
            assertEquals(LivenessState.CORRECT, availability.getLivenessState());
            Clerk clerk = application.getBean(Plumeria.class).clerk;
            assertThrows(
                    OutOfMemoryError.class,
                    () -> clerk.step(() -> {
                        throw new OutOfMemoryError("of the test");
                    }));
            waitUntil(() -> availability.getLivenessState() == LivenessState.BROKEN);
        }
    }

    @Test
    void aSpringIntegrationLeaderLearnsOfItsLossAndLeadsAgain(Plumeria other) throws Exception {
        try (ConfigurableApplicationContext application = start()) {
            LockRegistryLeaderInitiator initiator =
                    new LockRegistryLeaderInitiator(application.getBean(LockRegistry.class));
            initiator.start();
            waitUntil(() -> initiator.getContext().isLeader());
            CompletableFuture<Guard> rival = other.request("leader").acquireAsync();
            waitUntil(() -> other.inspect("leader").waiters().size() == 1);
            cluster.loseLocks(application.getBean(Plumeria.class));
            waitUntil(() -> !initiator.getContext().isLeader());
            get(rival).close();
            waitUntil(() -> initiator.getContext().isLeader());
            initiator.stop();
            other.acquire("leader", DEADLINE).close();
        }
    }

    @Test
    void aShedLockTaskHonoursLockAtLeastForAndLockAtMostFor() throws Exception {
        try (ConfigurableApplicationContext application = start("plumeria.lease=5s")) {
            LockProvider provider = application.getBean(LockProvider.class);
            Instant now = Instant.now();
            provider.lock(new LockConfiguration(now, "task", DEADLINE, DEADLINE))
                    .orElseThrow()
                    .unlock();
            assertEquals(
                    Optional.empty(),
                    provider.lock(new LockConfiguration(now.plusSeconds(59), "task", DEADLINE, DEADLINE)));
            provider.lock(new LockConfiguration(now.plusSeconds(60), "task", DEADLINE, DEADLINE))
                    .orElseThrow()
                    .unlock();

            LockConfiguration hanging = new LockConfiguration(now, "hanging", Duration.ofHours(1), Duration.ZERO);
            SimpleLock first = provider.lock(hanging).orElseThrow();
            assertEquals(Optional.empty(), provider.lock(hanging));
            SimpleLock brief = first.extend(Duration.ofMillis(1), Duration.ZERO).orElseThrow();
            application.getBean(Plumeria.class).acquire("hanging", DEADLINE).close();
            brief.unlock();
        }
    }

    @Test
    void theGracePeriodReachesBothAdaptersAndAnInvalidOneFailsStartup() {
        try (ConfigurableApplicationContext application = start("plumeria.outage-grace=5m")) {
            ThreadLock view =
                    (ThreadLock) application.getBean(LockRegistry.class).obtain("graced");
            view.lock();
            try {
                assertNotNull(view.hold().state.outage);
            } finally {
                view.unlock();
            }
            SimpleLock lock = application
                    .getBean(LockProvider.class)
                    .lock(new LockConfiguration(Instant.now(), "graced-task", DEADLINE, Duration.ZERO))
                    .orElseThrow();
            assertNotNull(PlumeriaLockProvider.currentGuard().state.outage);
            lock.unlock();
        }
        assertThrows(BeanCreationException.class, () -> start("plumeria.outage-grace=25h"));
    }

    @Test
    void aTaskThatOutlastsTheContextKeepsItsLockUnderThePrefix(Plumeria other) throws Exception {
        ConfigurableApplicationContext application = start("plumeria.lease=5s", "plumeria.prefix=shop/");
        Plumeria client = application.getBean(Plumeria.class);
        SimpleLock lock = application
                .getBean(LockProvider.class)
                .lock(new LockConfiguration(Instant.now(), "long", Duration.ofHours(1), Duration.ZERO))
                .orElseThrow();
        application.close();
        assertTrue(PlumeriaLockProvider.currentGuard().isValid());
        assertEquals(Optional.empty(), other.tryAcquire("shop/long"));
        lock.unlock();
        waitUntil(() -> client.clerk.isStopped);
    }
}
