package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.lockctl;
import static org.example.plumeria.Support.lossOf;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Command;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

/**
 * A try-acquire asks the holder whether it is using the lock (L45).
 *
 * <p>On a loaded host, a try-acquire's timers can fire before an answer arrives, so tests that depend on that order
 * retry.
 */
@ExtendWith(LongTimeouts.class)
class TriesTest {
    private static final int LATE_TRIES_MAX = 50;

    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static Relay relay() throws Exception {
        return new Relay(cluster.endpoints());
    }

    private static Plumeria connect(Relay relay) throws InterruptedException {
        Plumeria client = Plumeria.builder()
                .endpoints(relay.address)
                .connectTimeout(DEADLINE)
                .connect();
        client.clerk.step(() -> client.clerk.pace.extraTimeout = DEADLINE.toNanos());
        return client;
    }

    private static Job job(Plumeria client, String name) {
        Instant now = Instant.now();
        return client.job(name, now, now.plus(Duration.ofHours(1)));
    }

    /** Asks the holders through the primary, without a try-acquire's timers. */
    private static boolean isInUse(Plumeria asker, String name, Mode mode) throws InterruptedException {
        asker.awaitSession();
        Clerk clerk = asker.clerk;
        List<Command.Wanted> locks = List.of(new Command.Wanted(name, mode == Mode.EXCLUSIVE));
        Promise<Boolean> answer =
                clerk.get(() -> clerk.queries.start(name, Call.isInUse(clerk.openSession().id, locks), false));
        assertTrue(answer.await(DEADLINE.toNanos()));
        return answer.get();
    }

    /** The answer that the holder would give to an exclusive try-acquire. */
    private static boolean reportsInUse(Plumeria holder, String name) {
        return holder.clerk.get(() -> holder.clerk.hasConflictingGuard(name, Mode.EXCLUSIVE));
    }

    /** Makes a try-acquire that must fail. */
    private static boolean failsByAnswer(LockRequest request) {
        return isFromAnswer(assertThrows(ExecutionException.class, () -> get(request.acquireAsync(Duration.ZERO))));
    }

    /** Whether a try-acquire failed because of an answer, rather than its timer. */
    private static boolean isFromAnswer(ExecutionException failure) {
        InUseException inUse = assertInstanceOf(InUseException.class, failure.getCause());
        return Arrays.stream(inUse.getStackTrace())
                .anyMatch(frame -> frame.getClassName().equals(Inquiry.class.getName()));
    }

    private static void awaitIdle(Plumeria client) throws Exception {
        waitUntil(() -> client.clerk.get(client.clerk.locks::isEmpty));
    }

    private static void assertFailsWithOneQuestion(Relay relay, Plumeria client, Callable<Boolean> fails)
            throws Exception {
        AtomicInteger lateInARow = new AtomicInteger();
        waitUntil(() -> {
            awaitIdle(client);
            int questions = relay.count(Relay.IS_IN_USE);
            int submissions = relay.count(Relay.SUBMIT);
            long startedAt = System.nanoTime();
            assertTrue(fails.call());
            boolean isLate = System.nanoTime() - startedAt >= Inquiry.FIRST_ANSWER_WAIT;
            if (relay.count(Relay.IS_IN_USE) == questions + 1 && relay.count(Relay.SUBMIT) == submissions) {
                return true;
            }

            // After a late answer, the request is correct. An overloaded machine never answers in time.
            lateInARow.set(isLate ? lateInARow.get() + 1 : 0);
            return lateInARow.get() == LATE_TRIES_MAX;
        });
    }

    @Test
    void aClientAsksBeforeATryUnlessItsLastTriesHaveSucceeded(Plumeria holder) throws Exception {
        try (Relay relay = relay();
                Plumeria client = connect(relay)) {
            for (int i = 0; i < 20; i++) {
                client.tryAcquire("streak/" + i).orElseThrow().close();
            }
            assertTrue(relay.count(Relay.IS_IN_USE) <= 8);
            Guard held = holder.acquire("streak/busy");
            assertTrue(client.tryAcquire("streak/busy").isEmpty());
            held.close();
            int before = relay.count(Relay.IS_IN_USE);
            for (int i = 20; i < 28; i++) {
                client.tryAcquire("streak/" + i).orElseThrow().close();
            }
            assertTrue(relay.count(Relay.IS_IN_USE) > before + 1);
        }
    }

    @Test
    void aHolderReportsInUseOnlyUntilItsGuardIsClosed(Plumeria holder, Plumeria asker) throws Exception {
        try (Guard guard = holder.request("cached").cache(true).acquire()) {
            waitUntil(() -> isInUse(asker, "cached", Mode.EXCLUSIVE) && isInUse(asker, "cached", Mode.SHARED));
        }
        assertFalse(isInUse(asker, "cached", Mode.EXCLUSIVE));
        assertEquals(1, asker.inspect("cached").holders().size(), "a question revokes nothing");
        try (Guard again = holder.request("cached").cache(true).acquire()) {
            waitUntil(() -> isInUse(asker, "cached", Mode.EXCLUSIVE));
        }
    }

    @Test
    void aSharedLockIsInUseForWritersUntilItsLastReaderStops(Plumeria holder, Plumeria asker) throws Exception {
        LockRequest read = holder.request("shared", Mode.SHARED).cache(true);
        try (Guard first = read.acquire()) {
            read.acquire().close();
            waitUntil(() -> isInUse(asker, "shared", Mode.EXCLUSIVE));
            assertFalse(holder.clerk.get(() -> holder.clerk.hasConflictingGuard("shared", Mode.SHARED)));
        }
        assertFalse(isInUse(asker, "shared", Mode.EXCLUSIVE));
    }

    @Test
    void aLostGuardThatStillKeepsItsLockIsNotInUse(Plumeria holder) throws Exception {
        Guard guard = holder.acquire("forced");
        String token = "--token=" + guard.token();
        Future<String> forced = inThread(() -> lockctl(cluster.endpoints(), "force-release", token, "forced"));
        assertEquals(Loss.FORCED, lossOf(guard));
        assertEquals(1, holder.clerk.get(() -> holder.clerk.lock("forced").users));
        assertFalse(reportsInUse(holder, "forced"));
        assertThrows(LockLostException.class, guard::close);
        get(forced);
    }

    @Test
    void aLockInItsRevokeHookIsNotInUse(Plumeria asker) throws Exception {
        CompletableFuture<Boolean> answer = new CompletableFuture<>();
        RevokeHook hook = hold -> answer.complete(isInUse(asker, "hook", Mode.EXCLUSIVE));
        try (Plumeria holder = cluster.builder().onRevoke(hook).connect()) {
            holder.request("hook").cache(false).acquire().close();
            assertFalse(get(answer));
        }
    }

    @Test
    void aJobUsesItsLockOnlyDuringItsWork() throws Exception {
        try (Relay relay = relay();
                Plumeria holder = connect(relay)) {
            List<String> answers = new CopyOnWriteArrayList<>();
            relay.onCall = call -> {
                if (call == Relay.BEGIN_RUN || call == Relay.END_RUN) {
                    answers.add((call == Relay.BEGIN_RUN ? "check " : "report ") + reportsInUse(holder, "job"));
                }
            };
            Job job = job(holder, "job");
            job.runOnce(guard -> answers.add("work " + reportsInUse(holder, "job")));
            assertEquals(Turn.Status.DONE, job.runOnce(guard -> {}).status());
            assertEquals(List.of("check false", "check false", "work true", "report false", "check false"), answers);
        }
    }

    @Test
    void aTaskUsesItsLockOnlyAfterItsCheck() throws Exception {
        try (Relay relay = relay();
                Plumeria holder = connect(relay)) {
            CompletableFuture<Boolean> duringCheck = new CompletableFuture<>();
            relay.onCall = call -> {
                if (call == Relay.BEGIN_RUN) {
                    duringCheck.complete(reportsInUse(holder, "task"));
                }
            };
            try (TaskLock lock = TaskLock.tryAcquire(holder, "task", Instant.now(), DEADLINE, DEADLINE, Duration.ZERO)
                    .orElseThrow()) {
                assertFalse(get(duringCheck));
                assertTrue(reportsInUse(holder, "task"));
            }
        }
    }

    @Test
    void aTryOnALockInUseCostsOneInUseCheckAndNoRequest(Plumeria holder) throws Exception {
        try (Relay relay = relay();
                Plumeria client = connect(relay);
                Turn turn = job(holder, "busy").begin()) {
            LockRequest set = client.request("another").and("busy", Mode.SHARED);
            assertFailsWithOneQuestion(
                    relay, client, () -> client.tryAcquire("busy").isEmpty());
            assertFailsWithOneQuestion(relay, client, () -> set.tryAcquire().isEmpty());
        }
    }

    @Test
    void aQueuedTryKeepsAskingUntilTheHolderReportsInUse(Plumeria holder) throws Exception {
        try (Relay relay = relay();
                Plumeria client = connect(relay);
                Guard guard = holder.acquire("late")) {
            waitUntil(() -> {
                awaitIdle(client);
                // The holder says no before the acquire, and to the first question after it.
                int third = relay.count(Relay.IS_IN_USE) + 3;
                relay.onCall = call -> guard.state.isUnused = relay.count(Relay.IS_IN_USE) < third;
                return failsByAnswer(client.request("late")) && relay.count(Relay.IS_IN_USE) == third;
            });
            waitUntil(() -> holder.inspect("late").waiters().isEmpty());
        }
    }

    @Test
    void aTryTimesOutIfTheHolderIsSilentAndLeavesNoPendingCheck() throws Exception {
        CompletableFuture<Boolean> resumed = new CompletableFuture<>();
        try (Relay relay = relay();
                Plumeria holder = connect(relay);
                Guard guard = holder.acquire("silent");
                Plumeria client = cluster.builder().connect()) {
            try {
                relay.onCall = call -> resumed.join();
                List<Future<Guard>> tries = new ArrayList<>();
                // This exceeds the number of unanswered calls that a member accepts.
                for (int i = 0; i < 300; i++) {
                    tries.add(client.request("silent").acquireAsync(Duration.ZERO));
                }
                for (Future<Guard> attempt : tries) {
                    assertFalse(isFromAnswer(assertThrows(ExecutionException.class, () -> get(attempt))));
                }
                assertTrue(client.clerk.get(() -> client.clerk.link.acceptsQuestion()));
            } finally {
                resumed.complete(true);
            }
        }
    }

    @Test
    void aTryAfterTheReleaseIsNotFailedByAnInUseAnswer(Plumeria first, Plumeria second) throws Exception {
        for (int turn = 0; turn < 200; turn++) {
            LockRequest request =
                    (turn % 2 == 0 ? first : second).request("turns").cache(turn % 3 == 0);
            try {
                get(request.acquireAsync(Duration.ZERO)).close();
            } catch (ExecutionException e) {
                assertFalse(isFromAnswer(e), e::toString);
            }
        }
    }

    @Test
    void plainAcquiresAndTriesOfCachedLocksSkipTheInUseCheck() throws Exception {
        try (Relay relay = relay();
                Plumeria client = connect(relay)) {
            LockRequest request = client.request("plain").cache(true);
            request.acquire().close();
            request.tryAcquire().orElseThrow().close();
            request.maxHold(DEADLINE).tryAcquire().orElseThrow().close();
            client.acquire("timed", DEADLINE).close();
            assertEquals(0, relay.count(Relay.IS_IN_USE));
        }
    }
}
