package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.logging.Logger;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Tests the listener and the warning about long waits (C15). */
@ExtendWith(LongTimeouts.class)
class ListenerTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final Logger LOGGER = Logger.getLogger("org.example.plumeria");

    private final Queue<String> lines = new ConcurrentLinkedQueue<>();
    private final List<Listener.Use> uses = new CopyOnWriteArrayList<>();
    private final List<Listener.Change> changes = new CopyOnWriteArrayList<>();
    private final List<String> spans = new CopyOnWriteArrayList<>();

    private final Builder recorded = cluster.builder().listener(new Listener() {
        @Override
        public void onUse(Listener.Use use) {
            uses.add(use);
        }

        @Override
        public void onChange(Change change) {
            changes.add(change);
        }

        @Override
        public Span onWait(String name, Kind kind) {
            return failure -> spans.add(
                    name + (failure == null ? "" : " " + failure.getClass().getSimpleName()));
        }
    });

    @BeforeEach
    void recordLog() {
        LOGGER.setFilter(line -> lines.add(line.getMessage()));
    }

    @AfterEach
    void stopRecording() {
        LOGGER.setFilter(null);
    }

    private List<String> linesWith(String text) {
        return lines.stream().filter(line -> line.contains(text)).toList();
    }

    private void assertAcquisitions(String... expected) {
        assertEquals(
                List.of(expected),
                uses.stream()
                        .map(use -> use.kind() + " " + use.name() + " " + use.outcome())
                        .toList());
    }

    @Test
    void eachAcquisitionHasOneEventWithItsOutcome() throws Exception {
        Plumeria client = recorded.connect();
        try (client) {
            try (Guard set = client.request("a").and("b", Mode.SHARED).acquire()) {
                assertThrows(InUseException.class, () -> client.acquire("a", Duration.ofMillis(50)));
                client.request("a").acquireAsync().cancel(false);
            }
            client.semaphore("s", 1).use(permit -> {});
            client.cancelTicket(client.acquire("t").transfer(DEADLINE));
            ThreadLock view = client.lock("v");
            assertTrue(view.tryLock());
            assertTrue(view.tryLock());
            view.unlock();
            view.unlock();
            Support.lossOf(client.request("m").maxHold(Duration.ofMillis(1)).acquire());
            Guard lost = client.acquire("l");
            client.loseLocks();
            assertThrows(LockLostException.class, lost::close);
            lost.close();
        }
        assertAcquisitions(
                "LOCK a TIMEOUT",
                "LOCK a CANCELLED",
                "LOCK a RELEASED",
                "LOCK b RELEASED",
                "PERMIT s RELEASED",
                "LOCK t TRANSFERRED",
                "LOCK v RELEASED",
                "LOCK m LOST",
                "LOCK l LOST");
        assertTrue(uses.get(0).waited().toMillis() >= 50 && uses.get(0).held().isZero(), uses::toString);
        assertTrue(uses.get(2).held().toMillis() >= 50, uses::toString);
        assertEquals(List.of("a", "a InUseException", "a CancellationException", "s", "t", "v", "m", "l"), spans);
        assertThrows(ClosedException.class, () -> client.acquire("late"));
        waitUntil(() -> uses.getLast().outcome() == Listener.Outcome.ERROR);
    }

    @Test
    void theCallOfAnInterruptedThreadIsCancelled() throws Exception {
        try (Plumeria client = recorded.connect()) {
            Thread.currentThread().interrupt();
            assertThrows(InterruptedException.class, () -> client.acquire("a"));
            Thread.currentThread().interrupt();
            assertThrows(InterruptedException.class, client.lock("v")::lockInterruptibly);
        }
        assertAcquisitions("LOCK a CANCELLED", "LOCK v CANCELLED");
    }

    @Test
    void aRunThatIsActiveOrDoneIsSkipped() throws Exception {
        try (Plumeria client = recorded.connect()) {
            Job job = client.job("j", Instant.now(), Instant.now().plusSeconds(3600));
            job.runOnce(guard -> job.begin().close());
            job.runOnce(guard -> {});
        }
        assertAcquisitions("RUN j SKIPPED", "RUN j RELEASED", "RUN j SKIPPED");
        assertEquals(Duration.ZERO, uses.get(2).held());
    }

    @Test
    void aCachedAcquisitionHasAnEventButNoSpan() throws Exception {
        try (Plumeria client = recorded.cache(true).connect()) {
            client.acquire("cached").close();
            client.acquire("cached").close();
        }
        assertAcquisitions("LOCK cached RELEASED", "LOCK cached RELEASED");
        assertEquals(List.of("cached"), spans);
    }

    @Test
    void anOutageShowsEachChangeOnce() throws Exception {
        AtomicLong leadMs = new AtomicLong();
        recorded.wallClockMs = () -> System.currentTimeMillis() + leadMs.get();
        try (Plumeria client = recorded.connect()) {
            cluster.stopMember(1);
            waitUntil(() -> changes.contains(Listener.Change.DISCONNECTED));
            assertThrows(UnavailableException.class, () -> client.acquire("o", Duration.ofMillis(300)));
            leadMs.set(15_000);
            client.state();
            cluster.startMember(1);
            waitUntil(() -> changes.contains(Listener.Change.RESUMED));
            client.loseLocks();
        }
        assertAcquisitions("LOCK o UNAVAILABLE");
        assertEquals(
                "[CONNECTED, DISCONNECTED, SUSPENDED, CONNECTED, RESUMED, LOST]",
                changes.subList(0, 6).toString());
        assertEquals(Listener.Change.CLOSED, changes.getLast());
    }

    @Test
    void aListenerThatFailsOrBlocksBreaksNoAcquisition() throws Exception {
        CompletableFuture<Boolean> end = new CompletableFuture<>();
        AtomicInteger calls = new AtomicInteger();
        Listener faulty = new Listener() {
            @Override
            public void onUse(Listener.Use use) {
                if (calls.incrementAndGet() < 3) {
                    throw new AssertionError("on purpose");
                }
                end.join();
            }

            @Override
            public Span onWait(String name, Kind kind) {
                throw new IllegalStateException("on purpose");
            }
        };
        try (Plumeria client = cluster.builder().listener(faulty).cache(true).connect()) {
            for (int i = 0; i < 3; i++) {
                client.acquire("faulty").close();
            }
            waitUntil(() -> calls.get() == 3);
            for (int i = 0; i < 20_000; i++) {
                client.acquire("faulty").close();
            }
        }
        end.complete(true);
        waitUntil(() -> calls.get() == 10_002 && !linesWith("dropping events").isEmpty());
        assertEquals(1, linesWith("dropping events").size());
        assertEquals(1, linesWith("the listener failed").size());
    }
}
