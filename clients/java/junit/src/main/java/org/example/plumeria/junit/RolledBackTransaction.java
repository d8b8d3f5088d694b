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
     * @throws IllegalStateException if the thread has no transaction
     */
    public static void declare() {
        if (!TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new IllegalStateException("this thread has no transaction; annotate the test with @Transactional");
        }
        TransactionSynchronizationManager.registerSynchronization(new Declaration());
    }

    /** The starter looks for the name of this class, so an application without this module cannot declare anything. */
    private static final class Declaration implements TransactionSynchronization {
        @Override
        public void beforeCommit(boolean isReadOnly) {
            throw new IllegalStateException("a transaction that was declared as rolled back must not be committed");
        }
    }
}
