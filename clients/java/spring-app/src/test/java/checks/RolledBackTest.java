package checks;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import checks.Bank.Account;
import jakarta.persistence.EntityManager;
import org.example.plumeria.Guard;
import org.example.plumeria.InUseException;
import org.example.plumeria.junit.FakeGuards;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.junit.RolledBackTransaction;
import org.example.plumeria.spring.FencedTransactions;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.Transactional;

/** Fenced JPA transactions inside a test that Spring rolls back. */
@SpringBootTest(classes = Bank.class)
@ExtendWith(PlumeriaCluster.class)
@Transactional
class RolledBackTest {
    private final Guard guard = FakeGuards.guard("accounts/0", 7);

    @Autowired
    FencedTransactions fenced;

    @Autowired
    EntityManager entities;

    @BeforeEach
    void declareTransaction() {
        RolledBackTransaction.declare();
    }

    /** The second run could not insert the account if the first had committed. */
    @RepeatedTest(2)
    void onlyAFailedFencedSectionIsRolledBack() {
        entities.persist(new Account());
        fenced.run(guard, () -> entities.find(Account.class, 0).balance += 1);
        assertThrows(
                InUseException.class,
                () -> fenced.run(guard, () -> {
                    entities.find(Account.class, 0).balance += 10;
                    entities.flush();
                    throw new InUseException("other");
                }));
        assertEquals(1, entities.find(Account.class, 0).balance);
    }

    @Test
    void aCaughtServiceFailureRollsBackTheFencedSection(@Autowired Bank.Service service) {
        Runnable failure = () -> {
            throw new InUseException("other");
        };
        assertThrows(
                UnexpectedRollbackException.class,
                () -> fenced.run(guard, () -> {
                    entities.persist(new Account());
                    entities.flush();
                    assertThrows(InUseException.class, () -> service.inTransaction(failure));
                }));
        assertNull(entities.find(Account.class, 0));
        fenced.run(guard, () -> service.inTransaction(() -> {}));
    }

    @Test
    void aTransactionalMethodAroundTheFenceIsStillRefused(@Autowired Bank.Service service) {
        assertThrows(
                IllegalTransactionStateException.class, () -> service.inTransaction(() -> fenced.run(guard, () -> {})));
    }
}
