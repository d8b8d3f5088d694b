package org.example.plumeria;

import java.time.Duration;
import java.util.Collection;
import java.util.concurrent.CancellationException;
import org.example.plumeria.Listener.Kind;
import org.example.plumeria.Listener.Outcome;
import org.jspecify.annotations.Nullable;

/**
 * Times one call and its acquisition for the listener. It is only created if the client has a listener, and only
 * modified in steps.
 */
final class Usage {
    private final Clerk clerk;
    private final Collection<String> names;
    private final Kind kind;
    /** Monotonic times of the call and of its grant. */
    private final long calledAt;

    private long grantedAt;
    private boolean hasEnded;

    Usage(Clerk clerk, Collection<String> names, Kind kind) {
        this.clerk = clerk;
        this.names = names;
        this.kind = kind;
        calledAt = grantedAt = clerk.now;
    }

    void onGranted() {
        grantedAt = clerk.now;
    }

    /** The first outcome wins. */
    void end(Outcome outcome) {
        if (!hasEnded) {
            hasEnded = true;
            long waitEnd = outcome.isGranted() ? grantedAt : clerk.now;
            Duration waited = Duration.ofNanos(waitEnd - calledAt);
            Duration held = Duration.ofNanos(clerk.now - waitEnd);
            names.forEach(name -> clerk.events.onUse(new Listener.Use(name, kind, waited, held, outcome)));
        }
    }

    static void addTo(Collection<Listener.Current> uses, @Nullable Usage usage, boolean isGranted) {
        if (usage != null && !usage.hasEnded) {
            usage.names.forEach(name -> uses.add(new Listener.Current(name, usage.kind, isGranted)));
        }
    }

    static Outcome outcomeOf(Throwable failure, Kind kind) {
        if (failure instanceof InUseException) {
            return kind == Kind.RUN ? Outcome.SKIPPED : Outcome.TIMEOUT;
        } else if (failure instanceof CancellationException || failure instanceof InterruptedException) {
            return Outcome.CANCELLED;
        }
        return failure instanceof UnavailableException ? Outcome.UNAVAILABLE : Outcome.ERROR;
    }
}
