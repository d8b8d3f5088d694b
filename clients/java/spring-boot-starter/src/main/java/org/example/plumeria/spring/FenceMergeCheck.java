package org.example.plumeria.spring;

import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Supplier;
import org.hibernate.Hibernate;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.MergeContext;
import org.hibernate.event.spi.MergeEvent;
import org.hibernate.event.spi.MergeEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.IllegalTransactionStateException;

/** Refuses to overwrite a row with an unversioned detached entity, because its values may predate the lock. */
final class FenceMergeCheck implements MergeEventListener {
    /** A session property that is true while a fenced transaction's work is running. */
    private static final String FENCED = "plumeria.fenced";
    /** Factories that already have the listener. Hibernate has no per-session listeners. */
    private static final Set<SessionFactoryImplementor> FACTORIES = Collections.newSetFromMap(new WeakHashMap<>());

    static <T extends @Nullable Object> T during(SessionImplementor session, Supplier<T> work) {
        SessionFactoryImplementor factory = session.getFactory();
        synchronized (FACTORIES) {
            if (FACTORIES.add(factory)) {
                factory.getEventEngine()
                        .getListenerRegistry()
                        .getEventListenerGroup(EventType.MERGE)
                        .prependListener(new FenceMergeCheck());
            }
        }
        session.setProperty(FENCED, true);
        try {
            return work.get();
        } finally {
            session.setProperty(FENCED, false);
        }
    }

    @Override
    public void onMerge(MergeEvent event) {
        SessionImplementor session = event.getSession();
        if (!Boolean.TRUE.equals(session.getProperties().get(FENCED))
                || !Hibernate.isInitialized(event.getOriginal())) {
            return;
        }
        Object entity = Hibernate.unproxy(event.getOriginal());
        EntityPersister persister = session.getEntityPersister(event.getEntityName(), entity);
        if (persister.isVersioned() || session.getPersistenceContext().isEntryFor(entity)) {
            return;
        }
        Object id = persister.getIdentifier(entity, session);
        if (id != null && persister.getDatabaseSnapshot(id, session) != null) {
            throw new IllegalTransactionStateException(
                    "the fenced transaction would overwrite a row with a detached "
                            + persister.getEntityName()
                            + ", whose values may be stale; load the entity again inside the transaction, or give it a @Version field");
        }
    }

    @Override
    public void onMerge(MergeEvent event, MergeContext cascade) {
        onMerge(event);
    }
}
