package org.example.plumeria;

import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.locks.Lock;
import java.util.logging.Logger;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Locks inside the transactions of Spring. */
@ExtendWith(LongTimeouts.class)
class TransactionsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster().strict();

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
    void aReleaseBeforeTheCommitRollsBackUnderAStrictClient(Plumeria client) {
        FenceException refusal = assertThrows(
                FenceException.class, () -> transactions.executeWithoutResult(status -> increment(client.lock("a"))));
        assertTrue(refusal.getMessage().contains("@Transactional"), refusal.getMessage());
        assertEquals(0, counter());
    }

    @Test
    void anyOtherClientWarnsAndCommits() throws Exception {
        Logger logger = Logger.getLogger("org.example.plumeria");
        Queue<String> lines = new ConcurrentLinkedQueue<>();
        logger.setFilter(line -> lines.add(line.getMessage()));
        try (Plumeria client = cluster.builder().build()) {
            transactions.executeWithoutResult(status -> increment(client.lock("b")));
            waitUntil(() -> lines.stream().anyMatch(line -> line.startsWith("'b': the lock was released before")));
            assertEquals(1, counter());
        } finally {
            logger.setFilter(null);
        }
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
