package org.example.plumeria.junit;

import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.test.annotation.DirtiesContext.HierarchyMode;
import org.springframework.test.context.BootstrapUtils;
import org.springframework.test.context.CacheAwareContextLoaderDelegate;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.cache.DefaultCacheAwareContextLoaderDelegate;

/** Pairs the contexts of a test class and its nested classes with one cluster. Only this class needs spring-test. */
final class SpringContexts {
    private static final String ENDPOINTS = "plumeria.endpoints";
    private static final CacheAwareContextLoaderDelegate CACHE = new DefaultCacheAwareContextLoaderDelegate();
    /** The cluster for each context that a finished test class left in Spring's cache. */
    private static final Map<ConfigurableApplicationContext, Members> CACHED_CONTEXT_CLUSTERS = new HashMap<>();

    final Members cluster;
    private final @Nullable String earlierEndpoints;
    private final Set<MergedContextConfiguration> configurations = new HashSet<>();

    /**
     * Uses the running cluster if there is one, then the cluster of the class's cached context, and otherwise a new
     * one.
     */
    SpringContexts(Class<?> test, @Nullable Members running, int count) {
        synchronized (CACHED_CONTEXT_CLUSTERS) {
            Set<Members> unused = new HashSet<>(CACHED_CONTEXT_CLUSTERS.values());
            CACHED_CONTEXT_CLUSTERS.keySet().removeIf(context -> !context.isActive());
            unused.removeAll(CACHED_CONTEXT_CLUSTERS.values());
            unused.forEach(Members::endLater);
            Members kept = CACHED_CONTEXT_CLUSTERS.get(cached(configuration(test)));
            cluster = running != null ? running : kept != null && kept.count == count ? kept : Members.launch(count);
        }
        earlierEndpoints = System.setProperty(ENDPOINTS, cluster.endpoints);
    }

    /** Closes a cached context that has different endpoints, so that Spring reloads it. */
    void prepare(Class<?> test) {
        synchronized (CACHED_CONTEXT_CLUSTERS) {
            for (var level = configuration(test); level != null; level = level.getParent()) {
                var context = configurations.add(level) ? cached(level) : null;
                if (context != null && !cluster.equals(CACHED_CONTEXT_CLUSTERS.get(context))) {
                    CACHE.closeContext(level, HierarchyMode.CURRENT_LEVEL);
                }
            }
        }
    }

    /** Restores the system property. Returns whether a cached context still needs the cluster. */
    boolean finish() {
        System.getProperties().compute(ENDPOINTS, (key, own) -> earlierEndpoints);
        synchronized (CACHED_CONTEXT_CLUSTERS) {
            for (MergedContextConfiguration configuration : configurations) {
                var context = cached(configuration);
                if (context != null) {
                    CACHED_CONTEXT_CLUSTERS.put(context, cluster);
                }
            }
            return CACHED_CONTEXT_CLUSTERS.containsValue(cluster);
        }
    }

    private static MergedContextConfiguration configuration(Class<?> test) {
        return BootstrapUtils.resolveTestContextBootstrapper(test).buildMergedContextConfiguration();
    }

    private static @Nullable ConfigurableApplicationContext cached(MergedContextConfiguration configuration) {
        return CACHE.isContextLoaded(configuration)
                ? (ConfigurableApplicationContext) CACHE.loadContext(configuration)
                : null;
    }
}
