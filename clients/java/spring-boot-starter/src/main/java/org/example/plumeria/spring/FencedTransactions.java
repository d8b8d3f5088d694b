package org.example.plumeria.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.example.plumeria.Fence;
import org.example.plumeria.Hold;
import org.jspecify.annotations.Nullable;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Runs fenced transactions with Spring's transaction manager. {@code JdbcTemplate}, repositories and
 * {@code @Transactional} methods join them. Create the fence table first with {@link Fence#createTable(Connection)}.
 *
 * <p>A {@code @TransactionalEventListener} runs after the commit by default, outside the fence. Spring only logs its
 * exceptions, and unless it is {@code @Async}, it needs a second connection from the pool.
 *
 * <p>If an exclusive lock is released inside an enclosing transaction, the client throws a {@code FenceException}. A
 * job throws it before starting, and {@code use} and {@code call} before acquiring the lock if the innermost
 * {@code @Transactional} method began the transaction. Otherwise, the commit throws it and the transaction rolls back.
 * Read-only transactions and tests that roll back are not affected.
 */
public final class FencedTransactions {
    private static final String ENCLOSED_MESSAGE =
            "the fenced transaction must be the outermost one, but a transaction is already open and could commit after the lock is released; remove @Transactional from the method that takes the lock and from its callers. To run the method after another transaction commits, call it from an @Async @TransactionalEventListener";
    private static final String UNSUPPORTED_HIBERNATE =
            "the installed version of Hibernate lacks a class or method that the fenced transaction needs; use Hibernate up to version 7.4";
    /** The fence uses Hibernate's internals, so a newer version can fail to link. */
    private static final Pattern HIBERNATE_CLASS = Pattern.compile("org[./]hibernate[./]");

    private final PlatformTransactionManager manager;
    private final TransactionDefinition definition;
    private final DataSource dataSource;
    private final @Nullable JpaContext jpa;

    /**
     * Uses the default isolation level and timeout.
     *
     * @param manager a transaction manager for JDBC, or for JPA with Hibernate
     */
    public FencedTransactions(PlatformTransactionManager manager) {
        this(manager, TransactionDefinition.withDefaults());
    }

    /**
     * Uses the isolation level, timeout and name from a transaction definition.
     *
     * @param manager a transaction manager for JDBC, or for JPA with Hibernate
     * @param definition a writable definition with the default propagation
     */
    public FencedTransactions(PlatformTransactionManager manager, TransactionDefinition definition) {
        if (definition.isReadOnly()
                || definition.getPropagationBehavior() != TransactionDefinition.PROPAGATION_REQUIRED) {
            throw new IllegalArgumentException(
                    "the transaction definition must be writable and use the default propagation (REQUIRED)");
        }
        this.manager = manager;
        this.definition = new DefaultTransactionDefinition(definition);
        boolean hasJpa =
                isPresent("org.hibernate.Session") && isPresent("org.springframework.orm.jpa.JpaTransactionManager");
        jpa = hasJpa ? JpaContext.of(manager) : null;
        if (jpa != null) {
            dataSource = jpa.dataSource();
        } else if (manager instanceof DataSourceTransactionManager jdbc) {
            dataSource = Objects.requireNonNull(jdbc.getDataSource());
        } else {
            throw new IllegalArgumentException(
                    "the transaction manager must be a DataSourceTransactionManager, or a JpaTransactionManager with Hibernate and a DataSource, not "
                            + manager);
        }
    }

    /**
     * Runs the work in a new transaction, after which the database rejects all earlier holders of the lock. It commits
     * if the work returns, and rolls back otherwise. JPA entities loaded earlier become detached, so the work must load
     * its own. If the hold is suspended, the call first waits outside the transaction until it is valid again.
     *
     * @param <T> the result type
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param work the code to run in the transaction
     * @return the work's result
     * @throws IllegalTransactionStateException if a transaction is already open, or if the work merges an unversioned
     *     detached entity or modifies an entity that this call detached
     * @throws org.example.plumeria.LockLostException if the lock is lost, or has been seen invalid and not confirmed
     *     since
     * @throws org.example.plumeria.FenceException if the work ends the transaction, or the fence rejects a valid lock
     */
    public <T extends @Nullable Object> T call(Hold hold, Supplier<T> work) {
        try {
            return callInNewTransaction(hold, work);
        } catch (LinkageError e) {
            if (jpa != null && HIBERNATE_CLASS.matcher(e.toString()).find()) {
                throw new LinkageError(UNSUPPORTED_HIBERNATE, e);
            }
            throw e;
        }
    }

    private <T extends @Nullable Object> T callInNewTransaction(Hold hold, Supplier<T> work) {
        if (TestSavepoint.isAllowed(dataSource)) {
            return Fence.whenConfirmed(hold, () -> attemptInTest(hold, work));
        }
        boolean followsOther = isAfterCompletion();
        if (TransactionSynchronizationManager.isActualTransactionActive() && !followsOther) {
            throw new IllegalTransactionStateException(ENCLOSED_MESSAGE);
        }
        return Fence.whenConfirmed(hold, () -> attempt(hold, work, followsOther));
    }

    /** Whether the caller is a listener of a finished transaction that is still bound to the thread. */
    private boolean isAfterCompletion() {
        return !TransactionSynchronizationManager.isSynchronizationActive()
                && ((AbstractPlatformTransactionManager) manager).getTransactionSynchronization()
                        != AbstractPlatformTransactionManager.SYNCHRONIZATION_NEVER
                && (TransactionSynchronizationManager.isActualTransactionActive()
                        || TransactionSynchronizationManager.hasResource(dataSource));
    }

    private <T extends @Nullable Object> T attempt(Hold hold, Supplier<T> work, boolean followsOther) {
        DefaultTransactionDefinition own = new DefaultTransactionDefinition(definition);
        if (followsOther) {
            own.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        }
        if (jpa == null) {
            return transact(own, hold, work);
        }
        Supplier<T> checked =
                jpa.detachEntities(work, followsOther && TransactionSynchronizationManager.hasResource(dataSource));
        try {
            return transact(own, hold, checked);
        } catch (RuntimeException e) {
            jpa.disconnect(e);
            throw e;
        }
    }

    private <T extends @Nullable Object> T attemptInTest(Hold hold, Supplier<T> work) {
        if (jpa == null) {
            return TestSavepoint.around(manager, dataSource, () -> fence(hold, work));
        }
        jpa.flush();
        Supplier<T> checked = jpa.detachEntities(work, false);
        try {
            return TestSavepoint.around(manager, dataSource, () -> fence(hold, checked));
        } finally {
            jpa.clear();
        }
    }

    private <T extends @Nullable Object> T transact(TransactionDefinition own, Hold hold, Supplier<T> work) {
        TransactionStatus status = manager.getTransaction(own);
        if (!status.isNewTransaction()) {
            // The manager has turned synchronization off. This call only leaves the outer transaction.
            manager.commit(status);
            throw new IllegalTransactionStateException(ENCLOSED_MESSAGE);
        }
        T result;
        try {
            result = fence(hold, work);
        } catch (Throwable e) {
            try {
                manager.rollback(status);
            } catch (RuntimeException failure) {
                e.addSuppressed(failure);
            }
            throw e;
        }
        manager.commit(status);
        return result;
    }

    /**
     * Like {@link #call}, but returns no result.
     *
     * @param hold a guard, a permit, or a revoke hook's argument
     * @param work the code to run in the transaction
     */
    public void run(Hold hold, Runnable work) {
        call(hold, () -> {
            work.run();
            return true;
        });
    }

    private <T extends @Nullable Object> T fence(Hold hold, Supplier<T> work) {
        if (!TransactionSynchronizationManager.hasResource(dataSource)) {
            throw new IllegalTransactionStateException(
                    "the transaction manager does not expose its JDBC connection; give it a HibernateJpaDialect");
        }
        // The proxy applies the transaction's remaining timeout to each statement.
        try (Connection connection = new TransactionAwareDataSourceProxy(dataSource).getConnection()) {
            return Fence.within(connection, hold, db -> work.get());
        } catch (SQLException e) {
            DataAccessException translated =
                    new JdbcTemplate(dataSource).getExceptionTranslator().translate("fence", null, e);
            throw translated != null ? translated : new UncategorizedSQLException("fence", null, e);
        }
    }

    private static boolean isPresent(String name) {
        return ClassUtils.isPresent(name, FencedTransactions.class.getClassLoader());
    }
}
