package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaLockProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Profile;
import org.springframework.context.annotation.Scope;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;

/** Tests how the starter handles an application's annotations and beans. */
@ExtendWith(LongTimeouts.class)
class SpringSetupTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @TempDir
    Path dir;

    @EnableAutoConfiguration
    static class Starter {}

    @EnableSchedulerLock(defaultLockAtMostFor = "1h")
    static class Locks {}

    @EnableSchedulerLock(defaultLockAtMostFor = "1h", order = 2)
    static class OrderedLocks {}

    @Profile("production")
    @EnableSchedulerLock(defaultLockAtMostFor = "1h")
    static class InactiveLocks {}

    @EnableTransactionManagement
    static class Transactions {}

    @EnableTransactionManagement(order = 1)
    static class OrderedTransactions {}

    @EnableTransactionManagement
    @EnableSchedulerLock(defaultLockAtMostFor = "1h")
    static class TransactionsAndLocks {}

    static class Database {
        @Bean
        DataSource source(@Value("${database}") String file) {
            return new DriverManagerDataSource("jdbc:sqlite:" + file);
        }

        @Bean
        JdbcTransactionManager transactionManager(DataSource source) {
            return new JdbcTransactionManager(source);
        }

        @Bean
        Task task(DataSource source) {
            return new Task(new JdbcTemplate(source));
        }
    }

    static class Task {
        private final JdbcTemplate jdbc;

        Task(JdbcTemplate jdbc) {
            this.jdbc = jdbc;
            jdbc.execute("CREATE TABLE IF NOT EXISTS runs (n)");
        }

        @SchedulerLock(name = "cleanup")
        @Transactional
        public void run() {
            jdbc.update("INSERT INTO runs VALUES (1)");
        }

        public int runs() {
            return jdbc.queryForObject("SELECT count(*) FROM runs", Integer.class);
        }
    }

    /** Spring creates all advisors for the first bean that it could proxy, which is this one. */
    static class EarlyBean implements BeanPostProcessor {}

    static class OwnProvider {
        @Bean
        LockProvider provider(Plumeria client) {
            return new PlumeriaLockProvider(client, "own/");
        }
    }

    static class OtherProvider {
        @Bean
        LockProvider provider() {
            return task -> Optional.empty();
        }
    }

    static class Election {
        @Bean
        LockRegistryLeaderInitiator election(LockRegistry<?> locks) {
            return new LockRegistryLeaderInitiator(locks);
        }
    }

    static class ElectionWithOwnPrefix {
        @Bean
        LockRegistryLeaderInitiator election(LockRegistry<?> locks) {
            return new LockRegistryLeaderInitiator(key -> locks.obtain("own/" + key));
        }
    }

    static class ElectionPerTenant {
        @Bean
        @Scope("prototype")
        LockRegistryLeaderInitiator election(LockRegistry<?> locks, String tenant) {
            return new LockRegistryLeaderInitiator(locks, new DefaultCandidate("node", tenant));
        }
    }

    private SpringApplicationBuilder application(Class<?>... sources) {
        return new SpringApplicationBuilder(sources)
                .sources(Starter.class)
                .web(WebApplicationType.NONE)
                .properties("plumeria.endpoints=" + cluster.endpoints(), "database=" + dir.resolve("db"));
    }

    private int runTask(Class<?>... sources) {
        try (ConfigurableApplicationContext context =
                application(sources).sources(Database.class).run("--plumeria.prefix=shop/")) {
            Task task = context.getBean(Task.class);
            task.run();
            return task.runs();
        }
    }

    private static void assertNeedsPrefix(SpringApplicationBuilder application) {
        String message = assertThrows(
                        IllegalStateException.class, () -> application.run().close())
                .getMessage();
        assertTrue(message.contains("'plumeria.prefix='") && message.contains("already deployed"), message);
    }

    @Test
    void aTaskCommitsUnderItsLockIfTransactionsAreEnabledFirst() {
        assertEquals(1, runTask(Transactions.class, Locks.class));
        assertEquals(2, runTask(TransactionsAndLocks.class));
        assertEquals(3, runTask(EarlyBean.class, Transactions.class, Locks.class));
        assertEquals(4, runTask(Transactions.class, Locks.class, OwnProvider.class));
    }

    @Test
    void aTaskCommitsUnderItsLockIfLocksAreEnabledFirst() {
        assertEquals(1, runTask(Locks.class, Transactions.class));
        assertEquals(2, runTask(Transactions.class, OrderedLocks.class));
    }

    @Test
    void anExplicitOrderStaysAndTheErrorNamesIt() {
        String message = assertThrows(
                        FenceException.class, () -> runTask(OrderedLocks.class, OrderedTransactions.class))
                .getMessage();
        assertTrue(message.contains("@EnableSchedulerLock"), message);
    }

    @Test
    void tasksNeedAPrefix() {
        assertNeedsPrefix(application(Locks.class));
        assertNeedsPrefix(application(Locks.class).lazyInitialization(true));
    }

    @Test
    void aLeaderElectionNeedsAPrefix() {
        assertNeedsPrefix(application(Election.class));
        assertNeedsPrefix(application(Election.class).lazyInitialization(true));
    }

    @Test
    void thePrefixCheckCreatesNoPrototypeBean() {
        try (ConfigurableApplicationContext context =
                application(ElectionPerTenant.class).run("--plumeria.prefix=shop/")) {
            var election = context.getBean(LockRegistryLeaderInitiator.class, context.getBean(LockRegistry.class), "a");
            assertEquals("a", election.getContext().getRole());
        }
    }

    @Test
    void thePrefixCanBeEmpty() {
        application(Locks.class, Election.class).run("--plumeria.prefix=").close();

        StandardEnvironment environment = new StandardEnvironment();
        environment
                .getPropertySources()
                .addFirst(new SystemEnvironmentPropertySource("test-systemEnvironment", Map.of("PLUMERIA_PREFIX", "")));
        application(Locks.class, Election.class).environment(environment).run().close();
    }

    @Test
    void anApplicationWhoseTasksAndLeaderDoNotUseThePrefixNeedsNone() {
        for (SpringApplicationBuilder application : List.of(
                application(),
                application(InactiveLocks.class),
                application(Locks.class, OwnProvider.class),
                application(Locks.class, OtherProvider.class),
                application(ElectionWithOwnPrefix.class))) {
            application.run().close();
        }
    }
}
