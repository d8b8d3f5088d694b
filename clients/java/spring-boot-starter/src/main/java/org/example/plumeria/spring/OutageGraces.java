package org.example.plumeria.spring;

import java.time.Duration;
import org.example.plumeria.Plumeria;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;

/** The adapters' grace period setting. */
final class OutageGraces {
    private OutageGraces() {}

    static Duration of(Environment environment) {
        return Binder.get(environment)
                .bind("plumeria.outage-grace", Duration.class)
                .orElseGet(() -> Duration.ZERO);
    }

    /** An invalid value must fail application startup, not the first task. The request is never sent. */
    static Duration checked(Plumeria client, Duration grace) {
        client.request("unused").outageGrace(grace);
        return grace;
    }
}
