package org.example.plumeria.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.NoTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Stands in for a fenced transaction inside a transaction that a test has declared it will roll back. */
final class TestSavepoint {
    private static final ThreadLocal<Boolean> IS_OPEN = ThreadLocal.withInitial(() -> false);

    private TestSavepoint() {}

    /**
     * Whether the transaction belongs to the test, and no fenced transaction or {@code @Transactional} method encloses
     * the call. Spring exposes neither such a method's propagation nor whether a {@code TransactionTemplate} has
     * joined.
     */
    static boolean isAllowed(DataSource dataSource) {
        return new SpringTransactionProbe().isOfTest()
                && TransactionSynchronizationManager.hasResource(dataSource)
                && !IS_OPEN.get()
                && !isInTransactionalMethod();
    }

    private static boolean isInTransactionalMethod() {
        try {
            TransactionAspectSupport.currentTransactionStatus();
            return true;
        } catch (NoTransactionException e) {
            return false;
        }
    }

    static <T extends @Nullable Object> T around(
            PlatformTransactionManager manager, DataSource dataSource, Supplier<T> work) {
        // This status only joins the test's transaction, so it needs no commit.
        TransactionStatus status = manager.getTransaction(null);
        boolean wasRollbackOnly = status.isRollbackOnly();
        Connection connection = DataSourceUtils.getConnection(dataSource);
        IS_OPEN.set(true);
        try {
            Savepoint savepoint = connection.setSavepoint();
            T result;
            try {
                result = work.get();
                if (!wasRollbackOnly && status.isRollbackOnly()) {
                    throw new UnexpectedRollbackException(
                            "the fenced transaction was rolled back because it has been marked as rollback-only");
                }
            } catch (Throwable e) {
                try {
                    connection.rollback(savepoint);
                } catch (SQLException failure) {
                    e.addSuppressed(failure);
                }
                if (!wasRollbackOnly
                        && TransactionSynchronizationManager.getResource(dataSource)
                                instanceof ConnectionHolder holder) {
                    holder.resetRollbackOnly();
                }
                throw e;
            }
            connection.releaseSavepoint(savepoint);
            return result;
        } catch (SQLException e) {
            throw new UncategorizedSQLException("savepoint", null, e);
        } finally {
            IS_OPEN.remove();
            DataSourceUtils.releaseConnection(connection, dataSource);
        }
    }
}
