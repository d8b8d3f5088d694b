package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.concurrent.locks.Lock;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Locks inside the transactions of Spring. */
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
    void aUseCanAllowItsReleaseBeforeTheCommit(Plumeria client) {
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

    @Test
    void aReleaseAfterTheCommitAndASharedLockAreNoMistakes(Plumeria client) throws Exception {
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
