package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaLockProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.function.Executable;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

/** Tests the mistakes that even a non-strict client rejects. */
@ExtendWith(LongTimeouts.class)
class MistakesTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @Test
    void aCallThatReturnsUnfinishedWorkFailsAndReleasesItsLock(Plumeria client) throws Exception {
        List<Object> results = List.of(
                new CompletableFuture<>(),
                new CompletableFuture<>().minimalCompletionStage(),
                new FutureTask<>(() -> 1),
                Mono.fromCallable(() -> 1),
                Flux.range(0, 2));
        for (Object result : results) {
            for (Request<?> request : List.of(client.request("pending"), client.semaphore("pending", 1))) {
                String message = assertThrows(
                                IllegalArgumentException.class, () -> request.call(DEADLINE, hold -> result))
                        .getMessage();
                assertTrue(message.contains("useAsync") && message.contains("Warning.UNFINISHED_WORK"), message);
            }
            LockRequest allowed = client.request("pending").allow(Warning.UNFINISHED_WORK);
            assertSame(result, allowed.call(DEADLINE, guard -> result));
        }
    }

    @Test
    void aCallCanReturnFinishedWork(Plumeria client) throws Exception {
        for (Object result : List.of(CompletableFuture.completedStage(1), Mono.just(1), Mono.empty(), Stream.of(1))) {
            assertSame(result, client.request("done").call(guard -> result));
        }
        assertEquals("done", client.request("done").call(Hold::name));
    }

    @Test
    void aMaximumHoldOfZeroIsRejected(Plumeria client) {
        Duration zero = Duration.ZERO;
        List<Executable> calls = List.of(
                () -> client.request("zero").maxHold(zero),
                () -> client.semaphore("zero", 1).maxHold(zero),
                () -> client.recurringJob("zero", Duration.ofHours(1), zero).maxHold(zero),
                () -> new PlumeriaLockProvider(client, "")
                        .lock(new LockConfiguration(Instant.now(), "zero", zero, zero)));
        for (Executable call : calls) {
            String message = assertThrows(IllegalArgumentException.class, call).getMessage();
            assertTrue(message.contains("greater than 0"), message);
        }
    }
}
