package org.example.plumeria.spring;

import org.example.plumeria.ThreadLock;
import org.example.plumeria.TransactionProbe;
import org.springframework.transaction.NoTransactionException;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Exposes Spring's transactions to all clients. Applications do not use this class directly. */
public final class SpringTransactionProbe implements TransactionProbe {
    /** This class only exists in plumeria-junit. */
    private static final String DECLARATION = "org.example.plumeria.junit.RolledBackTransaction$Declaration";

    /** This class only exists in spring-test. */
    private static final String TEST_TRANSACTION = "org.springframework.test.context.transaction.TestTransaction";

    private static final boolean HAS_TRANSACTIONS = SpringTransactionProbe.class
                    .getClassLoader()
                    .getResource("org/springframework/transaction/support/TransactionSynchronization.class")
            != null;

    /** Used by the service loader. */
    public SpringTransactionProbe() {}

    @Override
    public boolean isOpen() {
        return HAS_TRANSACTIONS && Commit.isExpected();
    }

    @Override
    public boolean commitsAfterCaller() {
        return isOpen() && TransactionalMethod.willCommit();
    }

    @Override
    public boolean mayCommit() {
        return commitsAfterCaller() || (isOpen() && !isOfTest() && !isInRolledBackTest() && !isAfterCommit());
    }

    private static boolean isInRolledBackTest() {
        try {
            Class<?> test = Class.forName(TEST_TRANSACTION);
            return (boolean) test.getMethod("isActive").invoke(null)
                    && (boolean) test.getMethod("isFlaggedForRollback").invoke(null);
        } catch (ReflectiveOperationException e) {
            return false;
        }
    }

    /** Spring still reports an active transaction during {@code afterCommit}, so only the stack reveals that phase. */
    private static boolean isAfterCommit() {
        return StackWalker.getInstance()
                .walk(frames -> frames.filter(
                                frame -> frame.getClassName().startsWith("org.springframework.transaction."))
                        .findFirst())
                .filter(frame -> frame.getMethodName().equals("invokeAfterCommit"))
                .isPresent();
    }

    @Override
    public void beforeCommit(Runnable action) {
        if (!isSpringIntegrationUnlock()) {
            new Commit(action).register();
        }
    }

    /**
     * Whether Spring Integration is releasing a lock that it took for itself. Components such as its aggregator do this
     * inside the caller's transaction with any registry, and the application cannot change that.
     */
    private static boolean isSpringIntegrationUnlock() {
        return StackWalker.getInstance()
                .walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
                        .dropWhile(type -> !type.equals(ThreadLock.class.getName()))
                        .dropWhile(SpringTransactionProbe::unlocksForItsCaller)
                        .findFirst())
                .filter(type -> type.startsWith("org.springframework.integration."))
                .isPresent();
    }

    /** Applications also call {@code LockRegistry.executeLocked}, possibly through a proxy. */
    private static boolean unlocksForItsCaller(String type) {
        return type.equals(ThreadLock.class.getName())
                || type.equals("org.springframework.integration.support.locks.LockRegistry")
                || type.startsWith("org.springframework.aop.")
                || type.startsWith("jdk.proxy");
    }

    @Override
    public boolean isOfTest() {
        return HAS_TRANSACTIONS && Commit.isRuledOut();
    }

    /** Only this class and {@link Commit} need the optional dependency. */
    private static final class TransactionalMethod {
        /**
         * Whether the innermost {@code @Transactional} method started a transaction, which it will commit on return. A
         * method that merely joined one may be part of a test that rolls back. A method's callbacks run outside it.
         */
        static boolean willCommit() {
            try {
                TransactionStatus status = TransactionAspectSupport.currentTransactionStatus();
                return status.isNewTransaction() && !status.isReadOnly() && !status.isRollbackOnly();
            } catch (NoTransactionException e) {
                return false;
            }
        }
    }

    private record Commit(Runnable action) implements TransactionSynchronization {
        static boolean isExpected() {
            return TransactionSynchronizationManager.isActualTransactionActive()
                    && TransactionSynchronizationManager.isSynchronizationActive()
                    && !TransactionSynchronizationManager.isCurrentTransactionReadOnly();
        }

        static boolean isRuledOut() {
            return TransactionSynchronizationManager.isSynchronizationActive()
                    && TransactionSynchronizationManager.getSynchronizations().stream()
                            .anyMatch(other -> other.getClass().getName().equals(DECLARATION));
        }

        void register() {
            TransactionSynchronizationManager.registerSynchronization(this);
        }

        @Override
        public void beforeCommit(boolean isReadOnly) {
            action.run();
        }
    }
}
