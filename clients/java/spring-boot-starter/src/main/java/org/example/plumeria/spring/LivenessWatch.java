package org.example.plumeria.spring;

import java.util.concurrent.locks.LockSupport;
import org.example.plumeria.ClosedException;
import org.example.plumeria.Plumeria;
import org.example.plumeria.State;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.context.SmartLifecycle;

/**
 * Reports the application as broken once an error has closed its client, so that the platform restarts it. It polls,
 * because a one-off notification could itself fail for lack of memory.
 */
final class LivenessWatch implements SmartLifecycle {
    private static final long INTERVAL_NS = 1_000_000_000;

    private final Iterable<Plumeria> clients;
    private final ApplicationEventPublisher events;
    private volatile @Nullable Thread thread;

    LivenessWatch(Iterable<Plumeria> clients, ApplicationEventPublisher events) {
        this.clients = clients;
        this.events = events;
    }

    @Override
    public void start() {
        Thread watcher = Thread.ofPlatform().name("plumeria-liveness").daemon().unstarted(this::watch);
        thread = watcher;
        watcher.start();
    }

    @Override
    public void stop() {
        Thread watcher = thread;
        thread = null;
        LockSupport.unpark(watcher);
    }

    @Override
    public boolean isRunning() {
        return thread != null;
    }

    private void watch() {
        for (; Thread.currentThread().equals(thread); LockSupport.parkNanos(INTERVAL_NS)) {
            try {
                for (Plumeria client : clients) {
                    if (hasFailed(client)) {
                        AvailabilityChangeEvent.publish(events, client, LivenessState.BROKEN);
                        return;
                    }
                }
            } catch (InterruptedException e) {
                return;
            } catch (OutOfMemoryError e) {
                // The next round tries again.
            }
        }
    }

    private static boolean hasFailed(Plumeria client) throws InterruptedException {
        try {
            if (client.state() == State.CLOSED) {
                client.awaitSession();
            }
            return false;
        } catch (ClosedException e) {
            return e.getCause() != null;
        }
    }
}
