package org.example.plumeria.spring;

import static java.util.stream.Collectors.counting;
import static java.util.stream.Collectors.groupingBy;

import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import java.time.Duration;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.function.Supplier;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.example.plumeria.Listener;
import org.example.plumeria.Plumeria;
import org.jspecify.annotations.Nullable;

/**
 * Records the metrics that all libraries share (C15). Lock names are never used as labels, so cardinality is bounded.
 */
final class MetricsListener implements Listener {
    private static final Duration[] BUCKETS = LongStream.of(1, 5, 10, 50, 100, 500, 1000, 5000, 10_000, 60_000, 300_000)
            .mapToObj(Duration::ofMillis)
            .toArray(Duration[]::new);

    /**
     * The gauges in one export reuse a count up to this old, in ns, because counting blocks the client's other work.
     */
    private static final long COUNT_AGE_MAX = Duration.ofMillis(100).toNanos();

    private record Series(String metric, Kind kind, String prefix, String outcome) {}

    private final MeterRegistry registry;
    /** Sorted with the longest first. */
    private final List<String> prefixes;

    private final Map<Series, Timer> timers = new HashMap<>();

    private final Supplier<@Nullable Plumeria> client;
    /** The name in each key is a prefix. */
    private Map<Current, Long> counts = Map.of();

    private long countedAt = System.nanoTime() - COUNT_AGE_MAX;

    MetricsListener(MeterRegistry registry, List<String> prefixes, Supplier<@Nullable Plumeria> client) {
        this.client = client;
        this.registry = registry;
        this.prefixes = prefixes.stream()
                .sorted(Comparator.comparingInt(String::length).reversed())
                .toList();
        // Starting a counter at zero makes its first change show up as an increase.
        Arrays.stream(Change.values()).forEach(this::counter);
        for (Kind kind : Kind.values()) {
            Stream.concat(prefixes.stream(), Stream.of("other")).distinct().forEach(prefix -> {
                gauge("waiters", new Current(prefix, kind, false));
                gauge("holders", new Current(prefix, kind, true));
            });
        }
    }

    private void gauge(String metric, Current key) {
        Gauge.builder("plumeria.client." + metric, () -> count(key))
                .tags("plumeria.kind", label(key.kind()), "plumeria.prefix", key.name())
                .register(registry);
    }

    private synchronized long count(Current key) {
        Plumeria source = client.get();
        if (source != null && System.nanoTime() - countedAt >= COUNT_AGE_MAX) {
            counts = source.currentUses().stream()
                    .collect(groupingBy(
                            use -> new Current(prefix(use.name()), use.kind(), use.isGranted()), counting()));
            countedAt = System.nanoTime();
        }
        return counts.getOrDefault(key, 0L);
    }

    private String prefix(String name) {
        return prefixes.stream().filter(name::startsWith).findFirst().orElse("other");
    }

    @Override
    public void onUse(Listener.Use use) {
        String prefix = prefix(use.name());
        boolean isGranted = use.outcome().isGranted();
        String outcome = label(use.outcome());
        record(new Series("wait", use.kind(), prefix, isGranted ? "granted" : outcome), use.waited());
        if (isGranted) {
            record(new Series("hold", use.kind(), prefix, outcome), use.held());
        }
    }

    @Override
    public void onChange(Change change) {
        counter(change).increment();
    }

    private void record(Series series, Duration time) {
        timers.computeIfAbsent(series, this::timer).record(time);
    }

    private Timer timer(Series series) {
        return Timer.builder("plumeria.client." + series.metric() + ".duration")
                .tag("plumeria.kind", label(series.kind()))
                .tag("plumeria.prefix", series.prefix())
                .tag("plumeria.outcome", series.outcome())
                .serviceLevelObjectives(BUCKETS)
                .register(registry);
    }

    private Counter counter(Change change) {
        return registry.counter("plumeria.client.state.changes", "plumeria.change", label(change));
    }

    private static String label(Enum<?> value) {
        return value.name().toLowerCase(Locale.ROOT);
    }
}
