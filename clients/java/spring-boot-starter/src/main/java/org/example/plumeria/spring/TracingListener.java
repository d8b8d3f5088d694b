package org.example.plumeria.spring;

import io.micrometer.tracing.Tracer;
import java.util.Locale;
import org.example.plumeria.InUseException;
import org.example.plumeria.Listener;
import org.jspecify.annotations.Nullable;

/**
 * Adds each wait to the caller's trace. It never starts a trace, because a leader election candidate would create many.
 */
record TracingListener(Tracer tracer) implements Listener {
    @Override
    public void onUse(Listener.Use use) {}

    @Override
    public @Nullable Span onWait(String name, Kind kind) {
        if (tracer.currentSpan() == null) {
            return null;
        }
        var span = tracer.nextSpan()
                .name("plumeria.wait")
                .tag("plumeria.name", name)
                .tag("plumeria.kind", kind.name().toLowerCase(Locale.ROOT))
                .start();
        return failure -> {
            if (failure != null && !(failure instanceof InUseException)) {
                span.error(failure);
            }
            span.end();
        };
    }
}
