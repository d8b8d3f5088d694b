package org.example.plumeria;

import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.function.Executable;

/** A client of a single-member cluster. Moving its clock forward expires its lease, so tests do not have to wait. */
final class Outage implements AutoCloseable {
    static final Duration LEASE = Duration.ofSeconds(10);
    static final Duration GRACE = Duration.ofHours(1);

    final Plumeria client;
    private final PlumeriaCluster cluster;
    private final AtomicLong leadMs = new AtomicLong();
    private volatile boolean isOn;

    Outage(PlumeriaCluster cluster) throws InterruptedException {
        this(cluster, LEASE);
    }

    Outage(PlumeriaCluster cluster, Duration lease) throws InterruptedException {
        this.cluster = cluster;
        Builder builder = cluster.builder().lease(lease).connectTimeout(Support.DEADLINE);
        builder.wallClockMs = () -> System.currentTimeMillis() + leadMs.get();
        client = builder.connect();
    }

    static void assertWaits(Future<?>... calls) {
        for (Future<?> call : calls) {
            assertThrows(TimeoutException.class, () -> call.get(100, TimeUnit.MILLISECONDS));
        }
    }

    static void assertLost(String text, Executable call) {
        LockLostException lost = assertThrows(LockLostException.class, call);
        assertTrue(lost.getMessage().contains(text), lost::toString);
        assertEquals(Loss.LEASE_ENDED, lost.loss());
    }

    LockRequest request(String name) {
        return client.request(name).outageGrace(GRACE);
    }

    /** Changes the wall-clock time, and lets the client see it. */
    void step(Duration time) {
        leadMs.addAndGet(time.toMillis());
        client.state();
    }

    void stopMember() {
        cluster.stopMember(1);
        isOn = true;
    }

    /** Stops the member and expires the lease. */
    void begin() {
        stopMember();
        step(client.clerk.settings.lease());
    }

    /** Starts the member, and waits for a renewal. */
    void end() throws Exception {
        isOn = false;
        cluster.startMember(1);
        waitUntil(() -> client.state() == State.CONNECTED);
    }

    /** Expires the lease, and keeps the client from sending or reading anything until the action finishes. */
    void cutOffDuring(Executable action) {
        client.clerk.step(() -> {
            step(client.clerk.settings.lease());
            assertDoesNotThrow(action);
        });
    }

    @Override
    public void close() {
        if (isOn) {
            cluster.startMember(1);
        }
        client.loseLocks();
        client.close();
    }
}
