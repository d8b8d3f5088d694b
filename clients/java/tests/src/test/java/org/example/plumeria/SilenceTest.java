package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.lockctl;
import static org.example.plumeria.Support.run;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import org.example.plumeria.Listener.Change;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Tests what a client does when its only member stops responding. */
class SilenceTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private final List<Change> changes = new CopyOnWriteArrayList<>();

    private Plumeria connect(Duration lease) throws InterruptedException {
        return cluster.builder()
                .lease(lease)
                .connectTimeout(DEADLINE)
                .listener(new Listener() {
                    @Override
                    public void onUse(Listener.Use use) {}

                    @Override
                    public void onChange(Change change) {
                        changes.add(change);
                    }
                })
                .connect();
    }

    /** Pauses the member until the returned object is closed. */
    private static AutoCloseable pause() throws Exception {
        String row = lockctl(cluster.endpoints(), "status")
                .lines()
                .filter(line -> line.contains(" primary "))
                .findFirst()
                .orElseThrow()
                .strip();
        String pid = row.substring(row.lastIndexOf(' ') + 1);
        run("sh", "-c", "kill -STOP " + pid);
        return () -> run("sh", "-c", "kill -CONT " + pid);
    }

    private static boolean hasSecondRoute(Plumeria client) {
        Pool pool = client.clerk.keeper.pool;
        return client.clerk.get(() -> !pool.dials.isEmpty() || !pool.spares.isEmpty());
    }

    @Test
    void aSilentLinkStaysOpenAndCountsAsDisconnectedUntilTheMemberAnswers() throws Exception {
        try (Plumeria client = connect(Duration.ofMinutes(10));
                Guard held = client.acquire("held")) {
            Link link = client.clerk.link;
            Future<Guard> late;
            try (AutoCloseable paused = pause()) {
                late = client.request("late").acquireAsync();
                waitUntil(() -> changes.contains(Change.DISCONNECTED) && hasSecondRoute(client));
                assertEquals(State.DISCONNECTED, client.state());
                assertSame(link, client.clerk.link);
            }
            get(late).close();
            waitUntil(() -> changes.size() >= 3 && client.state() == State.CONNECTED && !hasSecondRoute(client));
            assertEquals(List.of(Change.CONNECTED, Change.DISCONNECTED, Change.CONNECTED), changes);
            assertEquals("", client.clerk.keeper.route.failures());
            assertTrue(held.isValid());
        }
    }

    /** During the first runs, the JVM is so slow that an earlier tick may send the calls. */
    @RepeatedTest(value = 20, failureThreshold = 1)
    void aNewLinkRepeatsTheUnansweredCallsAtOnce() throws Exception {
        try (Plumeria client = connect(Duration.ofHours(1))) {
            Clerk clerk = client.clerk;
            long began = Clerk.mono();
            Promise<Status> answer = clerk.get(() -> {
                clerk.link.end(Route.silenceError());
                return clerk.queries.start("", Call.status(), false);
            });
            waitUntil(answer::isDone);
            long firstUpkeep = clerk.get(() -> clerk.pace.firstUpkeepAge(true, 0));
            assertTrue(Clerk.mono() - began < firstUpkeep, "it has not waited for its first upkeep");
        }
    }

    @Test
    void aNewLinkReadsTheMemberListAtOnce() throws Exception {
        try (Plumeria client = connect(Duration.ofHours(1))) {
            Clerk clerk = client.clerk;
            Route route = clerk.keeper.route;
            clerk.step(() -> {
                clerk.link.end(Route.silenceError());
                route.members = Map.of();
            });
            waitUntil(() -> clerk.link != null);
            // The first upkeep would also read the list, so check that the link asked for it from the start.
            assertTrue(clerk.get(() -> clerk.link.lateness.needsView || !route.members.isEmpty()));
            waitUntil(() -> clerk.get(() -> route.members.size() == 1));
        }
    }

    @Test
    void eightUnansweredRenewalsEndTheLink() throws Exception {
        try (Plumeria client = connect(Duration.ofSeconds(2))) {
            Link link = client.clerk.link;
            try (AutoCloseable paused = pause()) {
                waitUntil(() -> client.clerk.link == null);
            }
            client.acquire("afterwards", DEADLINE).close();
            assertNotSame(link, client.clerk.link);
        }
    }
}
