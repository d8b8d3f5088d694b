package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.locks.Lock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaLockRegistry;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.integration.aggregator.AggregatingMessageHandler;
import org.springframework.integration.aggregator.DefaultAggregatingMessageGroupProcessor;
import org.springframework.integration.channel.FixedSubscriberChannel;
import org.springframework.integration.store.SimpleMessageStore;
import org.springframework.integration.support.MessageBuilder;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.messaging.MessageHandler;
import org.springframework.messaging.support.GenericMessage;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests locks inside Spring transactions. */
@ExtendWith(LongTimeouts.class)
class TransactionsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private JdbcTemplate jdbc;
    private TransactionTemplate transactions;

    @BeforeEach
    void createCounter(@TempDir Path dir) {
        var source = new DriverManagerDataSource("jdbc:sqlite:" + dir.resolve("db"));
        jdbc = new JdbcTemplate(source);
        transactions = new TransactionTemplate(new JdbcTransactionManager(source));
        jdbc.execute("CREATE TABLE counter AS SELECT 0 AS n");
    }

    private void increment(Lock lock) {
        lock.lock();
        try {
            jdbc.update("UPDATE counter SET n = n + 1");
        } finally {
            lock.unlock();
        }
    }

    private int counter() {
        return jdbc.queryForObject("SELECT n FROM counter", Integer.class);
    }

    @Test
    void aReleaseBeforeTheCommitRollsBack(Plumeria client) {
        FenceException refusal = assertThrows(
                FenceException.class, () -> transactions.executeWithoutResult(status -> increment(client.lock("a"))));
        assertTrue(refusal.getMessage().contains("@Transactional"), refusal.getMessage());
        assertEquals(0, counter());
    }

    @Test
    void anAcquisitionCanAllowItsReleaseBeforeTheCommit(Plumeria client) {
        var inner = new TransactionTemplate(transactions.getTransactionManager());
        inner.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        LockRequest request = client.request("allowed").allow(Warning.RELEASE_BEFORE_COMMIT);
        transactions.executeWithoutResult(outer -> assertDoesNotThrow(() -> {
            request.use(guard -> inner.executeWithoutResult(status -> jdbc.update("UPDATE counter SET n = 1")));
            client.request("service").use(guard -> guard.allow(Warning.RELEASE_BEFORE_COMMIT));
            increment(client.lock("view").allow(Warning.RELEASE_BEFORE_COMMIT));
        }));
        assertEquals(2, counter());
        Lock other = client.lock("view").allow(Warning.NO_TABLE);
        assertTrue(
                assertThrows(FenceException.class, () -> transactions.executeWithoutResult(status -> increment(other)))
                        .getMessage()
                        .contains(".allow(Warning.RELEASE_BEFORE_COMMIT)"));
    }

    private static LockRegistry<?> proxyOf(LockRegistry<?> registry) {
        return (LockRegistry<?>) new ProxyFactory(registry).getProxy();
    }

    /** Passes a group of two messages, each in its own transaction, to an aggregator. */
    private void aggregate(LockRegistry<?> registry, MessageHandler output) {
        var aggregator = new AggregatingMessageHandler(new DefaultAggregatingMessageGroupProcessor());
        aggregator.setLockRegistry(registry);
        aggregator.setOutputChannel(new FixedSubscriberChannel(output));
        for (int number = 1; number <= 2; number++) {
            var message = MessageBuilder.withPayload(number)
                    .pushSequenceDetails("group", number, 2)
                    .build();
            transactions.executeWithoutResult(status -> aggregator.handleMessage(message));
        }
    }

    @Test
    void anAggregatorCanReleaseItsLockBeforeTheCommit(Plumeria client) {
        LockRegistry<Lock> registry = new PlumeriaLockRegistry(client, "");
        LockRegistry<Lock> own = key -> client.lock("own/" + key);
        for (LockRegistry<?> locks : List.of(registry, proxyOf(registry), own)) {
            aggregate(locks, group -> jdbc.update("UPDATE counter SET n = n + 1"));
        }
        assertEquals(3, counter());
    }

    @Test
    void aMessageStoreCanReleaseItsLockBeforeTheCommit(Plumeria client) {
        LockRegistry<Lock> registry = new PlumeriaLockRegistry(client, "");
        for (LockRegistry<?> locks : List.of(registry, proxyOf(registry))) {
            var store = new SimpleMessageStore(0, 0, locks);
            transactions.executeWithoutResult(status -> {
                store.addMessagesToGroup("group", new GenericMessage<>(1));
                jdbc.update("UPDATE counter SET n = n + 1");
            });
        }
        assertEquals(2, counter());
    }

    @Test
    void theApplicationCannotReleaseALockOfTheRegistryBeforeTheCommit(Plumeria client) {
        LockRegistry<Lock> registry = new PlumeriaLockRegistry(client, "");
        for (LockRegistry<?> locks : List.of(registry, proxyOf(registry))) {
            Runnable executeLocked = () -> assertDoesNotThrow(
                    () -> locks.executeLocked("mine", () -> jdbc.update("UPDATE counter SET n = 1")));
            for (Runnable work : List.of(() -> increment(locks.obtain("mine")), executeLocked)) {
                assertThrows(FenceException.class, () -> transactions.executeWithoutResult(status -> work.run()));
                assertThrows(FenceException.class, () -> aggregate(locks, group -> work.run()));
            }
        }
        assertEquals(0, counter());
    }

    @Test
    void aReleaseAfterTheCommitAndASharedLockAreNotMistakes(Plumeria client) throws Exception {
        Guard exclusive = client.acquire("c");
        transactions.executeWithoutResult(status -> {
            increment(client.readWriteLock("d").readLock());
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    exclusive.close();
                }
            });
        });
        assertEquals(1, counter());
    }
}
