package org.example.plumeria;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Arrays;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * Gives the code in a fenced transaction a connection that rejects statements once that code or the transaction has
 * finished. A late statement would commit without a fence, or join the transaction of the connection's next user.
 */
final class FenceGate {
    private static final String LATE_CALL_MESSAGE =
            "the fenced transaction has already ended, so its connection and statements can no longer be used; prepare statements inside each callback, and wait for any threads that use them before the callback returns";
    private static final String COMMIT_MESSAGE =
            "the callback tried to commit the fenced transaction itself, so nothing was committed; remove the commit or setAutoCommit(true) from the callback, including jOOQ's transaction() and Hibernate's commit()";
    private static final String CLOSED_MESSAGE =
            "the connection must stay open until the fenced transaction commits; remove close() or try-with-resources from the callback";
    /**
     * Interval between attempts to cancel the statements of failed work. Short statements finish before the first
     * attempt.
     */
    private static final long CANCEL_INTERVAL_MS = 100;
    /** These methods do not run a statement. */
    private static final Set<String> UNGATED_METHODS =
            Set.of("close", "isClosed", "cancel", "abort", "toString", "hashCode");

    /** A proxy keeps the driver's own interfaces, such as PGConnection. */
    private static final ClassValue<Class<?>[]> INTERFACES = new ClassValue<>() {
        @Override
        protected Class<?>[] computeValue(Class<?> type) {
            return Stream.concat(Arrays.stream(type.getInterfaces()), Stream.ofNullable(type.getSuperclass()))
                    .flatMap(parent -> Stream.concat(Stream.of(parent), Arrays.stream(get(parent))))
                    .filter(one -> one.isInterface() && !one.isSealed() && Modifier.isPublic(one.getModifiers()))
                    .filter(one -> one.getModule().isExported(one.getPackageName()))
                    .distinct()
                    .toArray(Class<?>[]::new);
        }
    };

    /** Distinguishes a gate's proxies from all others. */
    private interface Handler extends InvocationHandler {}

    private final Connection connection;
    private final String name;
    /** The target of each call in progress. It is boxed, because a pool's proxy may not equal itself. */
    private final Queue<AtomicReference<Object>> calls = new ConcurrentLinkedQueue<>();

    /** The error message for all further calls. Null while the gate is open. */
    private volatile @Nullable String rejectionMessage;

    FenceGate(Connection target, String name) throws SQLException {
        this.name = name;
        connection = (Connection) wrap(target, null);
    }

    /** Whether a gate handed out this connection for a fenced transaction. */
    static boolean isProxy(Connection connection) {
        return Proxy.isProxyClass(connection.getClass()) && Proxy.getInvocationHandler(connection) instanceof Handler;
    }

    /** Runs the work, which fails if it tries to commit, even if a framework wraps or swallows the error. */
    <T extends @Nullable Object, E extends Exception> T run(Fence.Work<T, E> work) throws SQLException, E {
        T result;
        try {
            result = work.call(connection);
        } catch (Throwable e) {
            close(e);
            throw e;
        }
        close(null);
        return result;
    }

    /** Waits for the calls in progress, so that they finish before the commit or rollback. */
    private void close(@Nullable Throwable failure) {
        boolean hasTriedCommit = COMMIT_MESSAGE.equals(rejectionMessage);
        rejectionMessage = LATE_CALL_MESSAGE;
        boolean isInterrupted = false;
        for (long waitedMs = 1; !calls.isEmpty(); waitedMs++) {
            isInterrupted |= Thread.interrupted();
            LockSupport.parkNanos(1_000_000);
            if (failure != null && waitedMs % CANCEL_INTERVAL_MS == 0) {
                calls.forEach(call -> cancel(call.get()));
            }
        }
        if (isInterrupted) {
            Thread.currentThread().interrupt();
        }
        if (hasTriedCommit && !(failure instanceof Error || failure instanceof FenceException)) {
            throw failure == null
                    ? new FenceException(name, COMMIT_MESSAGE)
                    : new FenceException(name, COMMIT_MESSAGE, failure);
        }
    }

    private static void cancel(@Nullable Object target) {
        try {
            if (target instanceof Statement statement) {
                statement.cancel();
            }
        } catch (SQLException _) {
            // Either the statement has finished, or the next round will cancel it again.
        }
    }

    /** Wraps an object that can write. {@code origin} is the proxy that returned it, or null for the connection. */
    @SuppressWarnings("ReferenceEquality") // A proxy equals only itself.
    private Object wrap(Object target, @Nullable Object origin) throws SQLException {
        if (target instanceof ResultSet rows && rows.getConcurrency() != ResultSet.CONCUR_UPDATABLE) {
            return target;
        }
        boolean canWrite = !(target instanceof DatabaseMetaData);
        Class<?> type = target.getClass();
        Handler handler = (proxy, method, arguments) -> {
            if (method.getName().equals("equals")) {
                return proxy == arguments[0];
            } else if (origin == null && method.getName().equals("close")) {
                throw new FenceException(name, CLOSED_MESSAGE);
            }
            Object result;
            try {
                result = canWrite && !UNGATED_METHODS.contains(method.getName())
                        ? admit(target, method, arguments)
                        : method.invoke(target, arguments);
            } catch (InvocationTargetException e) {
                throw e.getTargetException();
            }

            // The driver's own connection or statement would bypass the gate, so the caller gets a proxy. The result of
            // unwrap is declared as Object, so it is returned unchanged.
            Class<?> returned = method.getReturnType();
            if (returned == Connection.class) {
                return connection;
            } else if (returned == Statement.class && origin instanceof Statement) {
                return origin;
            }
            boolean leadsBack =
                    result instanceof Statement || result instanceof ResultSet || result instanceof DatabaseMetaData;
            return result != null && leadsBack && returned.isInterface() ? wrap(result, proxy) : result;
        };
        return Proxy.newProxyInstance(type.getClassLoader(), INTERFACES.get(type), handler);
    }

    private void checkOpen() {
        if (rejectionMessage != null) {
            throw new FenceException(name, rejectionMessage);
        }
    }

    private static boolean commits(Method method, Object @Nullable [] arguments) {
        if (arguments == null) {
            return method.getName().equals("commit");
        }
        // In JDBC, turning auto-commit on commits the open transaction.
        return method.getName().equals("setAutoCommit") && arguments[0].equals(true);
    }

    /**
     * Calls the method, and keeps the fenced transaction from ending until it returns. Rejects commits, and calls made
     * after the work has finished.
     */
    private @Nullable Object admit(Object target, Method method, Object @Nullable [] arguments)
            throws ReflectiveOperationException {
        checkOpen();
        AtomicReference<Object> call = new AtomicReference<>(target);
        calls.add(call);
        try {
            // The work may have finished without seeing this call.
            checkOpen();
            if (commits(method, arguments)) {
                rejectionMessage = COMMIT_MESSAGE;
                throw new FenceException(name, COMMIT_MESSAGE);
            } else if (arguments == null && method.getName().equals("rollback")) {
                // Throwing here would hide the exception that the application is handling, so the work fails when it
                // finishes instead.
                rejectionMessage = Fence.ENDED_MESSAGE;
            }
            return method.invoke(target, arguments);
        } finally {
            calls.remove(call);
        }
    }
}
