package org.example.plumeria;

import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.function.Executable;

/** Who is blocking me, and who is using this semaphore? */
@ExtendWith(LongTimeouts.class)
class QuestionsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final Duration WAIT = Duration.ofMillis(200);

    private static Plumeria connect(String name) throws InterruptedException {
        return Plumeria.builder().endpoints(cluster.endpoints()).name(name).connect();
    }

    /** Retries the call, because a loaded host can miss the lookup's deadline. */
    private static void assertNamesHolder(String subject, Executable call) throws Exception {
        waitUntil(() -> {
            Throwable thrown = assertThrows(Exception.class, call);
            Throwable cause = thrown instanceof ExecutionException ? thrown.getCause() : thrown;
            if (!(cause instanceof InUseException inUse) || inUse.holder().isEmpty()) {
                return false;
            }
            assertEquals("the\nholder", inUse.holder().orElseThrow().client());
            assertTrue(inUse.getMessage().contains("; " + subject + " the?holder (host "), inUse.getMessage());
            return true;
        });
    }

    @Test
    @SuppressWarnings("try") // The holds only have to exist.
    void aTimeoutNamesTheHolderButATryDoesNot() throws Exception {
        try (Plumeria holder = connect("the\nholder");
                Plumeria client = connect("waiter");
                Guard lock = holder.acquire("b");
                Permit first = holder.semaphore("s", 2).acquire();
                Permit second = holder.semaphore("s", 2).acquire()) {
            assertNamesHolder("the holder is", () -> client.acquire("b", WAIT));
            assertNamesHolder("the holder is", () -> get(client.request("b").acquireAsync(WAIT)));
            assertNamesHolder(
                    "the holder of 'b' is",
                    () -> client.request("a").and("b", Mode.SHARED).use(WAIT, _ -> {}));
            assertNamesHolder(
                    "the holders include", () -> client.semaphore("s", 2).acquire(WAIT));
            InUseException tried = assertThrows(InUseException.class, () -> client.acquire("b", Duration.ZERO));
            assertEquals(Optional.empty(), tried.holder());
            assertEquals(0, client.clerk.get(() -> client.clerk.holderLookups));
        }
    }

    @Test
    @SuppressWarnings("try") // The hold only has to exist.
    void aSemaphoreListsItsPermitsAcrossPages() throws Exception {
        int holders = 1100;
        try (Plumeria client = connect("user");
                Permit other = client.semaphore("pages/longer", 1).acquire()) {
            Semaphore semaphore = client.semaphore("pages", 2 * holders).weight(2);
            List<CompletableFuture<Permit>> permits = new ArrayList<>();
            for (int count = 0; count <= holders; count++) {
                permits.add(semaphore.acquireAsync());
            }
            waitUntil(() -> !client.inspectSemaphore("pages").waiters().isEmpty());

            SemaphoreState state = client.inspectSemaphore("pages");
            assertEquals(holders, state.holders().size());
            assertEquals(OptionalInt.of(holders - 1), state.holders().getLast().slot());
            assertEquals(2, state.waiters().getFirst().weight());
            for (CompletableFuture<Permit> permit : permits) {
                get(permit).close();
            }
        }
    }

    @Test
    void onlyRapidlyRepeatedRejectionsOfTheSameLockAreThrottled() {
        Refusals refusals = new Refusals();
        assertFalse(refusals.mustPause("a", 0));
        assertFalse(refusals.mustPause("b", 100_000));
        assertTrue(refusals.mustPause("a", 200_000));
        assertTrue(refusals.mustPause("a", 1_400_000));
        assertFalse(refusals.mustPause("a", 3_400_000));
    }
}
