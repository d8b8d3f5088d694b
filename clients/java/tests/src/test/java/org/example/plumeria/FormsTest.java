package org.example.plumeria;

import static org.example.plumeria.Outage.assertWaits;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Function;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.http.server.reactive.ReactorHttpHandlerAdapter;
import org.springframework.web.reactive.function.server.RouterFunctions;
import org.springframework.web.reactive.function.server.ServerResponse;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;
import reactor.core.publisher.Sinks;
import reactor.netty.http.client.HttpClient;
import reactor.netty.http.server.HttpServer;
import reactor.util.context.Context;

/** The forms that the Java page teaches, in the situations in which other forms fail. */
@ExtendWith(LongTimeouts.class)
class FormsTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    @Test
    void aRecurringJobRunsInEachPeriodAndAReusedSingleOneFails() throws Exception {
        Duration period = Duration.ofMinutes(1);
        AtomicLong nowMs =
                new AtomicLong(System.currentTimeMillis() - Duration.ofHours(1).toMillis());
        Builder builder = cluster.builder().lease(Duration.ofHours(1));
        builder.wallClockMs = nowMs::get;
        try (Plumeria client = builder.connect()) {
            Job recurring = client.recurringJob("recurring", period, Duration.ofSeconds(7))
                    .retryAfterFailure();
            Job late = client.job("late", period, Duration.ZERO);
            Job single = client.job("single", period, Duration.ZERO);
            Instant start = single.start();
            assertEquals(
                    Turn.Status.RUNS,
                    single.maxHold(period).runOnce(guard -> {}).status());
            for (int round = 0; round < 8; round++) {
                nowMs.addAndGet(period.toMillis());
                assertEquals(7000, recurring.start().toEpochMilli() % period.toMillis());
                assertThrows(
                        IllegalStateException.class,
                        () -> recurring.runOnce(guard -> {
                            throw new IllegalStateException();
                        }));
                assertEquals(Turn.Status.RUNS, recurring.runOnce(guard -> {}).status());
                assertEquals(
                        Turn.Status.DONE,
                        get(recurring.runOnceAsync(guard -> {})).status());
            }
            assertEquals("Turn[RUNS]", late.runOnce(guard -> {}).toString());
            String message = assertThrows(IllegalStateException.class, () -> single.runOnce(guard -> {}))
                    .getMessage();
            assertTrue(message.contains("recurringJob") && message.contains("Warning.PAST_PERIOD"), message);
            assertEquals(
                    Turn.Status.DONE,
                    single.allow(Warning.PAST_PERIOD).runOnce(guard -> {}).status());
            assertEquals(start, single.start());
        }
    }

    @Test
    void aJobThatIsCalledEarlyWaitsForItsPeriod() throws Exception {
        Duration hour = Duration.ofHours(1);
        long boundaryMs = System.currentTimeMillis() / hour.toMillis() * hour.toMillis();
        AtomicLong shiftMs = new AtomicLong(boundaryMs - System.currentTimeMillis());
        Builder builder = cluster.builder().lease(hour);
        builder.wallClockMs = () -> System.currentTimeMillis() + shiftMs.get();
        try (Plumeria client = builder.connect()) {
            Job recurring = client.recurringJob("early", hour, Duration.ZERO);
            shiftMs.set(boundaryMs - 900 - System.currentTimeMillis());
            Thread.currentThread().interrupt();
            assertThrows(InterruptedException.class, recurring::begin);
            assertEquals(
                    boundaryMs, client.job("early", hour, Duration.ZERO).start().toEpochMilli());
            Turn turn = recurring.runOnce(guard -> assertTrue(builder.wallClockMs.getAsLong() >= boundaryMs));
            assertEquals(Turn.Status.RUNS, turn.status());
            assertEquals(Turn.Status.DONE, recurring.runOnce(guard -> {}).status());
        }
    }

    @Test
    void aSectionWithAResultExcludesTheNextOneBeyondAnOutage() throws Exception {
        try (Outage outage = new Outage(cluster, Duration.ofMinutes(1))) {
            LockRequest request = outage.client.request("result");
            CompletableFuture<Guard> began = new CompletableFuture<>();
            CompletableFuture<String> end = new CompletableFuture<>();
            Future<String> first = inThread(() -> request.call(guard -> {
                began.complete(guard);
                return get(end);
            }));
            get(began);
            Future<String> second = inThread(() -> request.call(Support.DEADLINE, guard -> "second"));
            outage.begin();
            outage.end();
            assertWaits(second);
            end.complete("first");
            assertInstanceOf(
                    LockLostException.class,
                    assertThrows(ExecutionException.class, () -> get(first)).getCause());
            assertEquals("second", get(second));
        }
    }

    @Test
    void aLossIsReported(Plumeria client) {
        assertThrows(
                LockLostException.class, () -> client.request("orders/42").use(guard -> cluster.loseLocks(client)));
    }

    static <H extends Hold, T> Flux<T> locked(Request<H> request, Duration timeout, Function<H, Flux<T>> work) {
        return Flux.create(sink -> {
            Sinks.Empty<Void> gone = Sinks.empty();
            Function<H, CompletableFuture<Void>> stream = hold -> work.apply(hold)
                    .takeUntilOther(gone.asMono())
                    .doOnNext(sink::next)
                    .contextWrite(sink.contextView())
                    .then()
                    .toFuture();
            sink.onCancel(Mono.fromFuture(request.useAsync(timeout, stream))
                    .doFinally(signal -> gone.tryEmitEmpty())
                    .subscribe(null, sink::error, sink::complete));
        });
    }

    @Test
    void aStreamOfWebFluxHasItsLockAndContextUntilItsEndOrADisconnect(Plumeria client) throws Exception {
        AtomicInteger inside = new AtomicInteger();
        var handler = RouterFunctions.toHttpHandler(RouterFunctions.route()
                .GET("/{ms}", call -> {
                    var pause = Mono.delay(Duration.ofMillis(Long.parseLong(call.pathVariable("ms"))));
                    Flux<String> answer = Flux.deferContextual(context -> Flux.using(
                            inside::incrementAndGet,
                            count -> Flux.just(context.<String>get("user") + count)
                                    .concatWith(pause.thenReturn(".")),
                            count -> inside.decrementAndGet()));
                    var body = locked(client.request("chat"), Support.DEADLINE, guard -> answer);
                    return ServerResponse.ok().body(body.contextWrite(Context.of("user", "ann")), String.class);
                })
                .build());
        var server = HttpServer.create()
                .host("127.0.0.1")
                .handle(new ReactorHttpHandlerAdapter(handler))
                .bindNow();
        try {
            var caller =
                    HttpClient.newConnection().remoteAddress(server::address).get();
            var whole = caller.uri("/20").responseContent().aggregate().asString();
            var endless = caller.uri("/3600000").responseContent().asString();
            assertEquals(
                    "ann1.".repeat(4),
                    Flux.merge(whole, whole, whole, whole)
                            .reduce(String::concat)
                            .block());
            var holder = endless.subscribe();
            waitUntil(() -> inside.get() == 1);
            var waiter = endless.subscribe();
            waitUntil(() -> client.clerk.get(client.clerk.waiters::size) == 1);
            waiter.dispose();
            waitUntil(() -> client.clerk.get(client.clerk.waiters::isEmpty));
            holder.dispose();
            assertEquals("ann1.", whole.block());
        } finally {
            server.disposeNow();
        }
    }

    @Test
    void subscribersOfReactorExcludeEachOtherAndACancelledOneLeaksNothing(Plumeria client) {
        LockRequest request = client.request("reactive");
        AtomicInteger counter = new AtomicInteger();
        Mono<Integer> work = Mono.deferContextual(context ->
                        Mono.just(context.<AtomicInteger>get("counter").get()))
                .delayElement(Duration.ofMillis(5))
                .doOnNext(seen -> counter.set(seen + 1));
        var locked = Mono.deferContextual(context -> Mono.fromFuture(
                        request.useAsync(guard -> work.contextWrite(context).toFuture())))
                .contextWrite(Context.of("counter", counter));
        Flux.range(0, 20).flatMap(i -> locked).blockLast(Support.DEADLINE);
        assertEquals(20, counter.get());
        Flux.range(1, 20)
                .flatMap(ms -> locked.timeout(Duration.ofMillis(ms), Mono.empty()))
                .blockLast(Support.DEADLINE);
        assertTrue(locked.block(Support.DEADLINE) >= 20);
    }
}
