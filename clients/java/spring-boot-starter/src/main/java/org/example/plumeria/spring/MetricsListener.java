package org.example.plumeria.spring;

import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import java.time.Duration;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.LongStream;
import org.example.plumeria.Listener;

/** Records the metrics that all libraries share (C15). A name is never a label, so their number is bounded. */
final class MetricsListener implements Listener {
    private static final Duration[] BUCKETS = LongStream.of(1, 5, 10, 50, 100, 500, 1000, 5000, 10_000, 60_000, 300_000)
            .mapToObj(Duration::ofMillis)
            .toArray(Duration[]::new);

    private record Series(String metric, Kind kind, String prefix, String outcome) {}

    private final MeterRegistry registry;
    /** The longest first. */
    private final List<String> prefixes;

    private final Map<Series, Timer> timers = new HashMap<>();

    MetricsListener(MeterRegistry registry, List<String> prefixes) {
        this.registry = registry;
        this.prefixes = prefixes.stream()
                .sorted(Comparator.comparing(String::length).reversed())
                .toList();
        // A counter that begins at zero shows its first change as an increase.
        Arrays.stream(Change.values()).forEach(this::counter);
    }

    @Override
    public void onUse(Listener.Use use) {
        String prefix =
                prefixes.stream().filter(use.name()::startsWith).findFirst().orElse("other");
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
