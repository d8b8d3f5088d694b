package org.example.plumeria;

import static org.example.plumeria.Outage.GRACE;
import static org.example.plumeria.Outage.LEASE;
import static org.example.plumeria.Outage.assertLost;
import static org.example.plumeria.Outage.assertWaits;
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
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

@ExtendWith(LongTimeouts.class)
class OutageTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private static final String INCOMPLETE = "may be incomplete";
    private static final Duration YEAR = Duration.ofDays(366);

    private static Future<Boolean> startConfirm(Hold hold) {
        return inThread(() -> {
            hold.confirm();
            return true;
        });
    }

    private static Throwable failureOf(Future<?> call) {
        return assertThrows(ExecutionException.class, () -> get(call)).getCause();
    }

    private static String outcomeOf(String job) throws Exception {
        return lockctl(cluster.endpoints(), "marks", "--jobs", "--json", job);
    }

    @Test
    void aCheckOfASuspendedGuardFailsAndAPublicationWaits(Plumeria other) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            Guard checked = outage.request("checked").acquire();
            Guard published = outage.request("published").acquire();
            Permit permit = outage.client
                    .semaphore("pool", 1)
                    .outageGrace(GRACE)
                    .weight(1)
                    .acquire();
            outage.begin();
            assertLost("suspended", checked::check);
            assertTrue(assertThrows(UnavailableException.class, () -> permit.confirm(Duration.ZERO))
                    .isTimeout());
            assertEquals(Optional.empty(), outage.client.tryAcquire("checked"));
            // Logging a guard does not count as the application reading it, so publishing still succeeds.
            assertEquals("'published' (suspended)", published.toString());
            Future<Boolean> publication = inThread(() -> {
                published.publish("here");
                return true;
            });
            assertWaits(publication);
            outage.end();
            get(publication);
            assertEquals(Optional.of("here"), other.inspect("published").value());
        }
    }

    @Test
    void theGracePeriodIncludesSleepRestartsAndExpiresByItself(Plumeria other) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            Duration most = GRACE.multipliedBy(2).dividedBy(3);
            Guard guard = outage.request("long").acquire();
            outage.cutOffDuring(() -> outage.step(most));
            guard.confirm();
            Guard brief = outage.client
                    .request("brief")
                    .outageGrace(Duration.ofSeconds(1))
                    .acquire();
            CompletableFuture<Loss> signal = brief.lost().toCompletableFuture();
            outage.stopMember();
            outage.step(brief.validFor());
            assertEquals(Loss.LEASE_ENDED, get(signal));
            assertLost("within its outage grace", brief::confirm);

            outage.step(most);
            assertThrows(UnavailableException.class, () -> guard.confirm(Duration.ZERO));
            Future<Boolean> waiting = startConfirm(guard);
            outage.step(most);
            outage.client.clerk.step(outage.client.clerk.ticker::scheduleSoon); // The next tick can be 5 s away.
            assertInstanceOf(LockLostException.class, failureOf(waiting));
            outage.end();
            assertFalse(guard.isValid() || brief.isValid());
            assertLost("within its outage grace", brief::close);
            other.acquire("brief", DEADLINE).close();
        }
    }

    @Test
    void aRenewalAfterTheGracePeriodRevivesNothing() throws Exception {
        try (Outage outage = new Outage(cluster)) {
            Guard guard = outage.request("slept").acquire();
            outage.step(GRACE.plus(LEASE));
            outage.client.awaitSession();
            assertLost("within its outage grace", guard::close);
            assertThrows(
                    IllegalArgumentException.class, () -> outage.request("a").outageGrace(Duration.ofNanos(-1)));
            assertThrows(
                    IllegalArgumentException.class, () -> outage.request("a").outageGrace(Duration.ofHours(25)));
        }
    }

    @Test
    void anIncompleteJobIsNotASuccess() throws Exception {
        try (Outage outage = new Outage(cluster)) {
            Guard manual = outage.request("half/bare").acquire();
            Guard confirmed = outage.request("half/confirmed").acquire();
            Job job = outage.client
                    .job("half/job", YEAR, Duration.ZERO)
                    .outageGrace(GRACE)
                    .retryAfterFailure();
            Job.Work<Exception> half = guard -> outage.request("half/block").use(inner -> {
                outage.begin();
                assertFalse(guard.isValid() || inner.isValid() || manual.isValid() || confirmed.isValid());
                assertLost(INCOMPLETE, () -> manual.publish("done"));
                outage.end();
                assertTrue(inner.isValid());
            });
            assertLost(INCOMPLETE, () -> job.runOnce(guard -> assertLost(INCOMPLETE, () -> half.run(guard))));
            waitUntil(() -> outcomeOf("half/job").contains("\"lost\""));
            assertEquals(Turn.Status.RUNS, job.runOnce(guard -> {}).status());

            assertLost(INCOMPLETE, () -> manual.transfer(GRACE));
            assertLost(INCOMPLETE, manual::close);
            confirmed.confirm();
            confirmed.close();
        }
    }

    @Test
    void onlyWorkThatHasSucceededWaitsForTheEndOfTheOutage() throws Exception {
        try (Outage outage = new Outage(cluster)) {
            CountDownLatch begun = new CountDownLatch(5);
            CompletableFuture<Boolean> end = new CompletableFuture<>();
            Request.Work<Guard, Exception> work = guard -> {
                begun.countDown();
                get(end);
            };
            Callable<Boolean> section = () -> {
                outage.request("ends/block").use(work);
                return true;
            };
            List<Future<?>> successes = List.of(
                    inThread(section),
                    outage.request("ends/async").useAsync(guard -> {
                        begun.countDown();
                        return end;
                    }),
                    outage.client
                            .job("ends/job", YEAR, Duration.ZERO)
                            .outageGrace(GRACE)
                            .runOnceAsync(work::run));
            Future<?> cancelled = outage.request("ends/cancelled").useAsync(guard -> {
                begun.countDown();
                return end;
            });
            Future<?> failed = inThread(() -> {
                outage.request("ends/failed").use(guard -> {
                    work.run(guard);
                    throw new IllegalStateException("the work fails");
                });
                return true;
            });
            Guard manual = outage.request("ends/bare").acquire();
            begun.await();
            outage.begin();
            end.complete(true);

            assertInstanceOf(IllegalStateException.class, failureOf(failed));
            assertLost("released while it was suspended", manual::close);
            assertWaits(successes.toArray(Future<?>[]::new));
            cancelled.cancel(false);
            waitUntil(() -> outage.client.clerk.get(outage.client.clerk::holds).size() == successes.size());
            outage.end();
            for (Future<?> success : successes) {
                get(success);
            }
            assertTrue(outcomeOf("ends/job").contains("\"succeeded\""));
        }
    }

    @ParameterizedTest
    @ValueSource(ints = {0, 1000})
    void aSuccessIsReportedUntilTheLossAndStaysASuccess(int graceMs) throws Exception {
        try (Outage outage = new Outage(cluster)) {
            CompletableFuture<Guard> running = new CompletableFuture<>();
            Future<Turn> run = outage.client
                    .job("reported/" + graceMs, YEAR, Duration.ZERO)
                    .outageGrace(Duration.ofMillis(graceMs))
                    .runOnceAsync(guard -> {
                        outage.stopMember();
                        outage.step(guard.validFor().minusSeconds(2));
                        running.complete(guard);
                    });
            Guard guard = get(running);
            assertEquals(Turn.Status.RUNS, get(run).status());
            assertEquals(Loss.LEASE_ENDED, lossOf(guard));
        }
    }

    @Test
    void aSessionThatOpensLateRenewsItsLeaseBeforeItsFirstAcquisition() throws Exception {
        AtomicReference<Clerk> clerk = new AtomicReference<>();
        AtomicLong leadMs = new AtomicLong();
        Builder builder = cluster.builder().lease(Duration.ofHours(1));
        // Until the session exists, each clock read takes a quarter of the lease. Exactly a fifth would not be late.
        builder.wallClockMs =
                () -> System.currentTimeMillis() + leadMs.addAndGet(clerk.get().session == null ? 900_000 : 0);
        try (Plumeria client = builder.build()) {
            clerk.set(client.clerk);
            try (Guard guard = client.acquire("late", DEADLINE)) {
                assertTrue(guard.validFor().toMinutes() > 50);
            }
        }
    }

    @Test
    void aClockStepCountsAsElapsedTime() throws Exception {
        try (Outage outage = new Outage(cluster, Duration.ofHours(1))) {
            Guard guard = outage.client.acquire("stepped");
            outage.stopMember();
            outage.step(Duration.ofMinutes(30));
            outage.step(Duration.ofHours(-1));
            long left = guard.validFor().toMinutes();
            assertTrue(left > 20 && left < 25, left + " minutes");
            outage.end();
            waitUntil(() -> guard.validFor().toMinutes() > 50);

            // The clock jump triggers a renewal that would otherwise come after 12 minutes.
            outage.step(Duration.ofMinutes(30));
            waitUntil(() -> guard.validFor().toMinutes() > 50);
            guard.close();
        }
    }
}
