package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Tests watches whose state spans two pages (L26). The name "a" is on the first page, and "z" on the second. */
@ExtendWith(LongTimeouts.class)
class WatchTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster(1);

    private static final int SETS = 20;
    private static final int SET_SIZE = 64;

    private String prefix;
    private Plumeria holder;
    private Guard early;
    private Relay relay;
    private Plumeria watcher;
    private Watch watch;

    @BeforeEach
    void holdTwoPages(Plumeria client, TestInfo test) throws Exception {
        prefix = test.getDisplayName() + "/";
        holder = client;
        for (int set = 0; set < SETS; set++) {
            LockRequest request = holder.request(prefix + "m" + set);
            for (int i = 1; i < SET_SIZE; i++) {
                request = request.and(prefix + "m" + set + "-" + i, Mode.SHARED);
            }
            request.acquire();
        }
        early = holder.acquire(prefix + "a");
        relay = new Relay(cluster.endpoints());
        watcher = Plumeria.builder()
                .endpoints(relay.address)
                .lease(Duration.ofHours(1))
                .connect();
        watch = watcher.watchPrefix(prefix);
    }

    @AfterEach
    void close() throws Exception {
        watcher.close();
        relay.close();
    }

    /** Releases "a" and then acquires "z" between the pages, so the two locks are never held together. */
    private void readStateDuringChanges() throws Exception {
        CompletableFuture<Void> changed = new CompletableFuture<>();
        relay.onCall = call -> {
            if (call == Relay.READ_LOCKS && relay.count(call) == 2) {
                changed.join();
            }
        };
        Future<Watch.Event> state = watch.nextAsync();
        waitUntil(() -> relay.count(Relay.READ_LOCKS) == 2);
        early.close();
        waitUntil(() -> holder.inspect(prefix + "a").isFree());
        holder.acquire(prefix + "z");
        changed.complete(null);

        assertEquals(Watch.Kind.STATE, get(state).kind());
        assertFalse(watch.locks().containsKey(prefix + "a"));
        assertEquals(1, watch.locks().get(prefix + "z").holders().size());
    }

    private void assertNextChangeFollows() throws Exception {
        assertEquals(SETS * SET_SIZE + 1, watch.locks().size());
        holder.acquire(prefix + "b");
        Watch.Event next = watch.poll(DEADLINE).orElseThrow();
        assertEquals(Watch.Kind.GRANTED, next.kind());
        assertEquals(prefix + "b", next.lock().orElseThrow().name());
    }

    /** Returns the index of the two varints at the end of a page or of fetched changes. */
    private static int positionIn(byte[] answer) {
        int start = answer.length;
        for (int number = 0; number < 2; number++) {
            do {
                start--;
            } while (answer[start - 1] < 0);
        }
        return start;
    }

    @Test
    void aStateWithoutChangesIsComplete() throws Exception {
        assertEquals(Watch.Kind.STATE, watch.next().kind());
        assertTrue(watch.locks().containsKey(prefix + "a"));
        assertNextChangeFollows();
    }

    @Test
    void theStateContainsTheChangesBetweenItsPagesOnce() throws Exception {
        readStateDuringChanges();
        assertNextChangeFollows();
        assertEquals(2, relay.count(Relay.READ_LOCKS));
    }

    @Test
    void aPageFromAnotherPrimaryRestartsTheRead() throws Exception {
        relay.onAnswer = (call, answer) -> {
            boolean isAfterFailover = relay.count(Relay.READ_LOCKS) == 2;
            if (isAfterFailover && call == Relay.READ_LOCKS) {
                answer[positionIn(answer)] ^= 1; // The successor has another watch number.
            } else if (isAfterFailover && call == Relay.FETCH_CHANGES) {
                // The deposed primary knows of no changes.
                byte[] noChanges = {0, 0, 0};
                int start = positionIn(answer);
                int length = answer.length - start;
                ByteBuffer stale = ByteBuffer.allocate(noChanges.length + length);
                return stale.put(noChanges).put(answer, start, length).array();
            }
            return answer;
        };
        readStateDuringChanges();
        assertNextChangeFollows();
    }

    @Test
    void changesThatAreLostBeforeTheStateIsCompleteRestartTheRead() throws Exception {
        byte[] lost = {0, 1};
        relay.onAnswer = (call, answer) -> call == Relay.FETCH_CHANGES && relay.count(call) == 1 ? lost : answer;
        readStateDuringChanges();
        assertNextChangeFollows();
    }
}
