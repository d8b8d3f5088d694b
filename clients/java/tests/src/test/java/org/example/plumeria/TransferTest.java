package org.example.plumeria;

import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.lockctl;
import static org.example.plumeria.Support.lossOf;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.sql.Connection;
import java.sql.DriverManager;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.wire.Outcome;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

@ExtendWith(LongTimeouts.class)
class TransferTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final Duration HOUR = Duration.ofHours(1);

    private static void waitUntilEmpty(Plumeria client, String name) throws Exception {
        Clerk clerk = client.clerk;
        waitUntil(() -> clerk.get(() -> clerk.locks.isEmpty()
                && clerk.claims.isEmpty()
                && clerk.openSession().transfers.isEmpty()));
        assertEquals(List.of(), client.inspect(name).holders());
    }

    @Test
    void onlyTheClaimedGuardPassesAFence(Plumeria client) throws Exception {
        Guard first = client.acquire("fenced");
        try (Connection db = DriverManager.getConnection("jdbc:sqlite::memory:");
                Guard second = client.claim(first.transfer(HOUR))) {
            first.close();
            Fence.createTable(db);
            Fence.run(db, second, connection -> assertTrue(second.token() > first.token()));
            assertThrows(LockLostException.class, () -> Fence.run(db, first, connection -> {}));
            assertThrows(LockLostException.class, () -> first.transfer(HOUR));
        }
        waitUntilEmpty(client, "fenced");
    }

    @Test
    void theGuardEndsBeforeTheHookAndAForcedReleaseFailsTheTransfer(Plumeria observer) throws Exception {
        Semaphore flushed = new Semaphore(0);
        try (Plumeria client = cluster.builder()
                .lease(HOUR)
                .onRevoke(lock -> flushed.acquire())
                .connect()) {
            Guard guard = client.acquire("forced");
            Future<LockLostException> failure =
                    inThread(() -> assertThrows(LockLostException.class, () -> guard.transfer(HOUR)));
            waitUntil(flushed::hasQueuedThreads);
            assertFalse(guard.isValid());
            lockctl(cluster.endpoints(), "force-release", "--now", "--token=" + guard.token(), "forced");
            flushed.release();
            assertEquals(Loss.FORCED, get(failure).loss());
            assertEquals(List.of(), observer.inspect("forced").holders());
        }
    }

    @Test
    void aTransferThatLosesItsSessionBeforeItIsSentHasNoTicket() throws Exception {
        Semaphore flushed = new Semaphore(0);
        try (Plumeria client = cluster.builder()
                .lease(HOUR)
                .onRevoke(lock -> flushed.acquire())
                .connect()) {
            Guard guard = client.acquire("unsent");
            Future<LockLostException> failure =
                    inThread(() -> assertThrows(LockLostException.class, () -> guard.transfer(HOUR)));
            waitUntil(flushed::hasQueuedThreads);
            client.loseLocks();
            assertEquals(Loss.SESSION_LOST, get(failure).loss());
            flushed.release();
        }
    }

    private static void assertKept(Guard guard) {
        assertThrows(IllegalArgumentException.class, () -> guard.transfer(HOUR));
        guard.check();
    }

    @Test
    void aJobATaskAndAViewKeepTheirLocks(Plumeria client) throws Exception {
        assertEquals(
                Turn.Status.RUNS,
                client.job("job", HOUR, Duration.ZERO)
                        .runOnce(TransferTest::assertKept)
                        .status());
        try (TaskLock task = TaskLock.tryAcquire(client, "task", Instant.now(), Duration.ZERO, HOUR)
                .orElseThrow()) {
            assertKept(task.guard());
        }
        ThreadLock view = client.lock("view");
        view.lock();
        try {
            assertKept((Guard) view.hold());
        } finally {
            view.unlock();
        }
    }

    @Test
    void aClaimKeepsItsTicketWithEachOptionAndJoinsNoSet(Plumeria client) throws Exception {
        LockRequest claim = client.requestClaim(client.acquire("options").transfer(HOUR));
        assertThrows(IllegalArgumentException.class, () -> claim.and("other", Mode.EXCLUSIVE));
        assertEquals(
                Loss.MAX_HOLD,
                lossOf(get(claim.cache(true).maxHold(Duration.ofMillis(1)).acquireAsync())));
        assertThrows(TicketSpentException.class, claim::tryAcquire);
    }

    /** Cancels a claim whose request was lost in transit. Call it in a step. */
    private static void cancelInFlight(LockRequest claim) {
        Future<Guard> future = claim.acquireAsync();
        claim.clerk.settle();
        Outbox outbox = claim.clerk.openSession().outbox;
        outbox.resendQueue.addAll(outbox.take());
        future.cancel(false);
    }

    @Test
    void aCancelledClaimKeepsItsTicketOrReleasesItsGrant(Plumeria client) throws Exception {
        LockRequest claim = client.requestClaim(client.acquire("cancelled").transfer(HOUR));
        client.clerk.step(() -> claim.acquireAsync().cancel(false));
        assertEquals(1, client.inspect("cancelled").holders().size());
        client.clerk.step(() -> cancelInFlight(claim));
        waitUntil(() -> client.clerk.get(client.clerk.locks::isEmpty));
        assertEquals(1, client.inspect("cancelled").holders().size());
        client.clerk.step(() -> {
            Future<Guard> future = claim.acquireAsync();
            client.clerk.link.write();
            future.cancel(false);
        });
        waitUntilEmpty(client, "cancelled");
        assertThrows(TicketSpentException.class, claim::acquire);
    }

    @Test
    void aClaimIsSentAgainAfterAnUnknownGrant(Plumeria client) throws Exception {
        LockRequest claim = client.requestClaim(client.acquire("unknown").transfer(HOUR));
        Future<Guard> guard = client.clerk.get(() -> {
            Future<Guard> future = claim.acquireAsync();
            client.clerk.settle();
            Outbox outbox = client.clerk.openSession().outbox;
            outbox.onOutcome(outbox.take().get(0), new Outcome(Outcome.Kind.ALREADY_HELD, 9, false, 0, "", null));
            return future;
        });
        get(guard).close();
        waitUntilEmpty(client, "unknown");
    }

    @Test
    void aRetryGetsTheGrantOfACancelledClaim(Plumeria client) throws Exception {
        LockRequest claim = client.requestClaim(client.acquire("retried").transfer(HOUR));
        Future<Guard> retry = client.clerk.get(() -> {
            cancelInFlight(claim);
            return claim.acquireAsync();
        });
        get(retry).close();
        waitUntilEmpty(client, "retried");
    }

    @Test
    void aClaimsSectionWaitsForAStaleSection(Plumeria client) throws Exception {
        ThreadLock view = client.lock("lost");
        view.lock();
        client.loseLocks();
        LockRequest claim = client.requestClaim(client.acquire("lost").transfer(HOUR));
        get(inThread(() -> assertThrows(InUseException.class, () -> claim.use(Duration.ZERO, Guard::check))));
        Future<Boolean> section = inThread(() -> {
            claim.use(Guard::check);
            return true;
        });
        waitUntil(() -> client.clerk.get(() -> !client.clerk.waiters.isEmpty()));
        assertThrows(LockLostException.class, view::unlock);
        assertTrue(get(section));
    }
}
