package org.example.plumeria.spring;

import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.example.plumeria.Builder;
import org.example.plumeria.Listener;
import org.example.plumeria.Plumeria;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactoryUtils;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.context.ApplicationListener;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.core.Ordered;

/**
 * Creates listeners from the beans of one type once all singletons exist, because those beans may depend on the client.
 * Earlier events wait in the client's queue.
 */
final class LateListeners<T>
        implements SmartInitializingSingleton, DisposableBean, ApplicationListener<ContextClosedEvent>, Ordered {
    /** The client is null until the starter has created it. */
    interface Factory<T> {
        Stream<? extends Listener> apply(ObjectProvider<T> beans, Supplier<@Nullable Plumeria> client);
    }

    private final ListableBeanFactory beans;
    private final Class<T> type;
    private final Factory<T> factory;
    private final CompletableFuture<List<? extends Listener>> listeners = new CompletableFuture<>();
    private volatile @Nullable Plumeria client;

    LateListeners(ListableBeanFactory beans, Class<T> type, Factory<T> make) {
        this.beans = beans;
        this.type = type;
        this.factory = make;
    }

    /** Without such a bean, the client gets no listener, so cached acquisitions stay as fast as possible. */
    void addTo(Builder builder) {
        int count = BeanFactoryUtils.beanNamesForTypeIncludingAncestors(beans, type, true, false).length;
        for (int index = 0; index < count; index++) {
            builder.listener(new Forwarder(listeners.thenApply(at(index, index == count - 1))));
        }
    }

    void setClient(Plumeria client) {
        this.client = client;
    }

    /**
     * Spring Boot closes the registries on this event, so queued events must be delivered before their final export.
     */
    @Override
    public void onApplicationEvent(ContextClosedEvent event) {
        Optional.ofNullable(client).ifPresent(Plumeria::flushEvents);
    }

    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    /** The last one also takes the rest, because a bean can be a listener without declaring it. */
    private static Function<List<? extends Listener>, List<? extends Listener>> at(int index, boolean isLast) {
        return all -> all.stream().skip(index).limit(isLast ? all.size() : 1).toList();
    }

    @Override
    public void afterSingletonsInstantiated() {
        listeners.complete(
                factory.apply(beans.getBeanProvider(type), () -> client).toList());
    }

    /** Frees the listener's thread if the application fails to start. */
    @Override
    public void destroy() {
        listeners.complete(List.of());
    }

    private record Forwarder(CompletableFuture<List<? extends Listener>> target) implements Listener {
        @Override
        public void onUse(Listener.Use use) {
            target.join().forEach(listener -> listener.onUse(use));
        }

        @Override
        public void onChange(Change change) {
            target.join().forEach(listener -> listener.onChange(change));
        }

        @Override
        public @Nullable Span onWait(String name, Kind kind) {
            return target.getNow(List.of()).stream()
                    .findFirst()
                    .map(listener -> listener.onWait(name, kind))
                    .orElse(null);
        }
    }
}
