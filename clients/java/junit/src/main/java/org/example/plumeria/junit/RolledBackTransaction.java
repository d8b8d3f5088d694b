package org.example.plumeria.junit;

import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Lets {@code FencedTransactions} run inside the transaction of a Spring {@code @Transactional} test. */
public final class RolledBackTransaction {
    private RolledBackTransaction() {}

    /**
     * Declares that this thread's open transaction belongs to the test. Fenced work then runs in savepoints, and the
     * transaction cannot commit. Call this in the test or in a {@code @BeforeEach} method.
     *
     * <p>Do not use {@code @Commit} or {@code @Rollback(false)}. Unlike in production, Spring's rollback-only flag
     * stays set until the test ends, so only the first fenced work that sets it throws. A {@code TransactionTemplate}
     * around the fence is accepted, and a caller with {@code SUPPORTS} propagation is rejected.
     *
     * @throws IllegalStateException if the thread has no transaction
     */
    public static void declare() {
        if (!TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new IllegalStateException("this thread has no transaction; annotate the test with @Transactional");
        }
        TransactionSynchronizationManager.registerSynchronization(new Declaration());
    }

    /** The starter looks for this class by name, so an application without this module cannot make the declaration. */
    private static final class Declaration implements TransactionSynchronization {
        @Override
        public void beforeCommit(boolean isReadOnly) {
            throw new IllegalStateException("a transaction that was declared as rolled back must not be committed");
        }
    }
}
