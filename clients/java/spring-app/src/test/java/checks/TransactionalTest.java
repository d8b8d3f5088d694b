package checks;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import checks.Bank.Account;
import jakarta.persistence.EntityManager;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.locks.Lock;
import org.example.plumeria.FenceException;
import org.example.plumeria.LockRequest;
import org.example.plumeria.Mode;
import org.example.plumeria.Plumeria;
import org.example.plumeria.Warning;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaLockProvider;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Locks in the {@code @Transactional} methods of an application with default settings. */
@SpringBootTest(classes = Bank.class)
@ExtendWith(PlumeriaCluster.class)
class TransactionalTest {
    @Autowired
    Plumeria client;

    @Autowired
    Bank.Service service;

    @Autowired
    EntityManager entities;

    private int runs;

    @AfterEach
    void deleteAccounts() {
        service.inTransaction(
                () -> Optional.ofNullable(entities.find(Account.class, 0)).ifPresent(entities::remove));
    }

    private static Runnable unchecked(Executable work) {
        return () -> {
            try {
                work.execute();
            } catch (RuntimeException e) {
                throw e;
            } catch (Throwable e) {
                throw new AssertionError(e);
            }
        };
    }

    private Runnable count(LockRequest request) {
        return unchecked(() -> request.use(guard -> runs++));
    }

    private Runnable countJob(String name, Warning... allowed) {
        var job = client.job(name, Duration.ofDays(366), Duration.ZERO).allow(allowed);
        return unchecked(() -> job.runOnce(guard -> runs++));
    }

    private void assertRejected(Runnable work) {
        String message = assertThrows(FenceException.class, () -> service.inTransaction(work))
                .getMessage();
        assertTrue(message.contains("@Transactional") && message.contains("Warning.RELEASE_BEFORE_COMMIT"), message);
    }

    @Test
    void aCriticalSectionFailsBeforeItsWorkRuns() throws Exception {
        var job = client.job("job", Duration.ofDays(366), Duration.ZERO);
        assertRejected(count(client.request("a")));
        assertRejected(unchecked(() -> job.runOnce(guard -> runs++)));
        assertEquals(0, runs);
        job.runOnce(guard -> runs++);
        assertEquals(1, runs);
    }

    @Test
    void aJobIsRejectedInAnyTransactionThatWouldRollItBack(@Autowired TransactionTemplate template) throws Exception {
        var job = client.job("joined", Duration.ofDays(366), Duration.ZERO).retryAfterFailure();
        Runnable run = unchecked(() -> job.runOnce(guard -> runs++));
        assertRejected(() -> service.inTransaction(run));
        assertThrows(FenceException.class, () -> template.executeWithoutResult(status -> run.run()));
        assertRejected(unchecked(() -> {
            try (var turn = job.begin()) {
                turn.succeeded();
            }
        }));
        assertEquals(0, runs);
        run.run();
        assertEquals(1, runs);
    }

    @Test
    void aJobIsAcceptedIfNoCommitOfItsWritesFollows() {
        service.inReadOnlyTransaction(countJob("reader"));
        service.inTransaction(() -> service.inTransaction(countJob("allowed", Warning.RELEASE_BEFORE_COMMIT)));
        service.inTransaction(
                () -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                    @Override
                    public void afterCommit() {
                        countJob("after").run();
                    }
                }));
        assertEquals(3, runs);
    }

    @Test
    void anUnlockBeforeTheCommitRollsTheTransactionBack() {
        Lock lock = client.lock("b");
        assertRejected(() -> {
            lock.lock();
            entities.persist(new Account());
            lock.unlock();
        });
        assertNull(entities.find(Account.class, 0));
    }

    @Test
    void aLockThatOutlastsTheCommitIsAccepted() {
        Lock lock = client.lock("c");
        service.inTransaction(() -> {
            lock.lock();
            entities.persist(new Account());
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    lock.unlock();
                    count(client.request("c")).run();
                }
            });
        });
        assertNotNull(entities.find(Account.class, 0));
        assertEquals(1, runs);
    }

    @Test
    void aShedLockTaskCanBeTransactional() {
        service.asTask(() -> entities.persist(new Account()));
        assertNotNull(entities.find(Account.class, 0));
    }

    @Test
    void aShedLockTaskInATransactionRollsItBackUnlessItsGuardAllowsThat() {
        assertRejected(() -> service.asTask(() -> entities.persist(new Account())));
        assertNull(entities.find(Account.class, 0));
        service.inTransaction(() -> service.asTask(() -> {
            PlumeriaLockProvider.currentGuard().allow(Warning.RELEASE_BEFORE_COMMIT);
            entities.persist(new Account());
        }));
        assertNotNull(entities.find(Account.class, 0));
    }

    @Test
    void readersPermitsAndAllowedRequestsAreAccepted() {
        service.inReadOnlyTransaction(count(client.request("d")));
        service.inTransaction(count(client.request("d", Mode.SHARED)));
        service.inTransaction(unchecked(() -> client.semaphore("d", 1).use(permit -> runs++)));
        service.inTransaction(count(client.request("d").allow(Warning.RELEASE_BEFORE_COMMIT)));
        assertEquals(4, runs);
    }

    @Test
    @Transactional
    void aTestThatRollsBackCanLockWithoutADeclaration() {
        count(client.request("e")).run();
        service.inTransaction(count(client.request("e")));
        service.inTransaction(countJob("test"));
        assertEquals(3, runs);
    }
}
