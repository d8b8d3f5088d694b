package org.example.plumeria;

import java.util.Arrays;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** Detects a result of {@link Request#call} whose work would run after the release. */
final class UnfinishedWork {
    /** Streams that only do their work once someone subscribes. The library does not depend on any of these types. */
    private static final Set<String> LAZY_TYPES = Set.of(
            "java.util.concurrent.Flow$Publisher", "org.reactivestreams.Publisher", "kotlinx.coroutines.flow.Flow");
    /** Reactor's marker interface for a stream whose result is already known, such as {@code Mono.just}. */
    private static final String FINISHED_TYPE = "reactor.core.Fuseable$ScalarCallable";

    private static final ClassValue<Boolean> IS_LAZY = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
            Set<String> names = new HashSet<>();
            addSupertypes(type, names);
            return !names.contains(FINISHED_TYPE) && LAZY_TYPES.stream().anyMatch(names::contains);
        }
    };

    private UnfinishedWork() {}

    /** Throws an {@link IllegalArgumentException} for such a result, unless the hold allows it. */
    static void check(Hold hold, @Nullable Object result) {
        if (result != null && !hold.state.allows(Warning.UNFINISHED_WORK) && isUnfinished(result)) {
            throw new IllegalArgumentException(
                    "'" + hold.name() + "': the function passed to call returned a "
                            + result.getClass().getName()
                            + " that has not completed, so its work would continue after the lock is released. Call useAsync instead, which holds the lock until the work completes. If that work needs no lock, add .allow(Warning.UNFINISHED_WORK) to the request");
        }
    }

    private static boolean isUnfinished(Object result) {
        if (result instanceof CompletableFuture<?> stage) {
            // A minimal stage rejects isDone().
            return !stage.toCompletableFuture().isDone();
        }
        return result instanceof Future<?> future ? !future.isDone() : IS_LAZY.get(result.getClass());
    }

    private static void addSupertypes(Class<?> type, Set<String> names) {
        if (names.add(type.getName())) {
            Stream.concat(Arrays.stream(type.getInterfaces()), Stream.ofNullable(type.getSuperclass()))
                    .forEach(parent -> addSupertypes(parent, names));
        }
    }
}
