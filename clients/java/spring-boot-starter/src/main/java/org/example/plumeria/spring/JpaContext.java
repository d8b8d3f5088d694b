package org.example.plumeria.spring;

import jakarta.persistence.EntityManagerFactory;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;
import org.jspecify.annotations.Nullable;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaDialect;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Keeps earlier reads out of a fenced transaction. With open-in-view, a persistence context lasts for a whole request.
 */
record JpaContext(EntityManagerFactory factory, JpaDialect dialect, DataSource dataSource) {
    /** An entity, and the state that was loaded for it from the database. */
    private record Loaded(Object entity, EntityPersister persister, List<Object> state) {
        boolean isChanged(SessionImplementor session) {
            Object[] current = persister.getValues(entity);
            return persister.findDirty(current, state.toArray(), entity, session) != null
                    || Arrays.stream(current)
                            .anyMatch(value -> value instanceof PersistentCollection<?> many && many.isDirty());
        }
    }

    static @Nullable JpaContext of(PlatformTransactionManager manager) {
        if (manager instanceof JpaTransactionManager jpa && jpa.getDataSource() != null) {
            return new JpaContext(
                    Objects.requireNonNull(jpa.getEntityManagerFactory()), jpa.getJpaDialect(), jpa.getDataSource());
        }
        return null;
    }

    /**
     * Detaches all entities, unless the transaction gets its own session. Returns the work, wrapped with its checks and
     * a flush.
     */
    <T extends @Nullable Object> Supplier<T> detachEntities(Supplier<T> work, boolean getsOwnSession) {
        List<Loaded> detached = new ArrayList<>();
        SessionImplementor session = session();
        if (session != null && !getsOwnSession) {
            if (session.isDirty()) {
                throw new IllegalTransactionStateException(
                        "the persistence context has unsaved changes, and the fenced transaction must be the outermost one; save them first, or make them inside the fenced transaction");
            }
            for (var entry : session.getPersistenceContext().reentrantSafeEntityEntries()) {
                // A read-only entity has no such state.
                Object[] state = entry.getValue().getLoadedState();
                if (state != null) {
                    detached.add(new Loaded(entry.getKey(), entry.getValue().getPersister(), Arrays.asList(state)));
                }
            }
            session.clear();
        }
        return () -> {
            T result = FenceMergeCheck.during(Objects.requireNonNull(session()), work);
            flush(detached);
            return result;
        };
    }

    /**
     * Releases the connection of a request's session, which would otherwise reuse it for every retry even if it is
     * broken.
     */
    void disconnect(Throwable cause) {
        try {
            SessionImplementor session = session();
            // An enclosing transaction must keep its connection.
            if (session != null && !TransactionSynchronizationManager.hasResource(dataSource)) {
                session.getJdbcCoordinator().getLogicalConnection().manualDisconnect();
            }
        } catch (RuntimeException failure) {
            cause.addSuppressed(failure);
        }
    }

    private void flush(List<Loaded> detached) {
        SessionImplementor session = Objects.requireNonNull(session());
        for (Loaded loaded : detached) {
            // JPA would ignore this change, or merge it together with stale values.
            if (loaded.isChanged(session)) {
                throw new IllegalTransactionStateException(
                        "the fenced transaction changed a " + loaded.persister().getEntityName()
                                + " that was loaded before the transaction began; load the entity again inside the transaction");
            }
        }
        flush();
    }

    void flush() {
        try {
            Objects.requireNonNull(session()).flush();
        } catch (RuntimeException e) {
            throw DataAccessUtils.translateIfNecessary(e, dialect);
        }
    }

    /** Detaches all entities, as the end of a transaction does. */
    void clear() {
        Objects.requireNonNull(session()).clear();
    }

    private @Nullable SessionImplementor session() {
        return TransactionSynchronizationManager.getResource(factory) instanceof EntityManagerHolder holder
                ? holder.getEntityManager().unwrap(SessionImplementor.class)
                : null;
    }
}
