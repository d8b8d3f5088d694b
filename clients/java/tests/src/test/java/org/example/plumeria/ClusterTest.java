package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.lockctl;
import static org.example.plumeria.Support.run;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

class ClusterTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster(3);

    /** The primary's row in the status output, which starts with its id and ends with its process id. */
    private static List<String> primary() throws Exception {
        waitUntil(() -> lockctl(cluster.endpoints(), "locks") != null
                && lockctl(cluster.endpoints(), "status").contains("3 of 3"));
        String row = lockctl(cluster.endpoints(), "status")
                .lines()
                .filter(line -> line.contains(" primary "))
                .findFirst()
                .orElseThrow();
        return List.of(row.strip().split(" +", -1));
    }

    @Test
    void locksWaitersAndWatchesSurviveAKilledAndAHungPrimary(Plumeria holder, Plumeria client) throws Exception {
        Guard held = holder.acquire("a");
        CompletableFuture<Guard> waiter = client.request("a").acquireAsync();
        waitUntil(() -> holder.inspect("a").waiters().size() == 1);
        try (Watch watch = client.watch("a")) {
            watch.next();
            int killed = Integer.parseInt(primary().get(0));
            cluster.stopMember(killed);
            holder.acquire("b", DEADLINE).close();
            cluster.startMember(killed);

            List<String> hanging = primary();
            run("sh", "-c", "kill -STOP " + hanging.getLast());
            try {
                held.publish("still here");
                waitUntil(() -> watch.next().lock().orElseThrow().value().isPresent());
                assertFalse(waiter.isDone());
                held.close();
                get(waiter).close();
            } finally {
                run("sh", "-c", "kill -CONT " + hanging.getLast());
            }
        }
    }

    @Test
    void aFailoverMovesTheSessionToASpareConnection() throws Exception {
        int primary = Integer.parseInt(primary().get(0));
        try (Plumeria client = cluster.builder().connect();
                Guard held = client.acquire("spare/held")) {
            List<Connection> before = awaitAllConnections(client);
            cluster.stopMember(primary);
            try {
                client.acquire("spare", DEADLINE).close();
                assertTrue(before.contains(client.clerk.link.connection));
                assertTrue(held.isValid());
            } finally {
                cluster.startMember(primary);
            }
        }
    }

    @Test
    void theConnectionToAPrimaryThatHangsBecomesASpareOne() throws Exception {
        List<String> hanging = primary();
        try (Plumeria client = cluster.builder().connect()) {
            List<Connection> before = awaitAllConnections(client);
            Connection former = client.clerk.link.connection;
            run("sh", "-c", "kill -STOP " + hanging.getLast());
            try {
                client.acquire("former", DEADLINE).close();
            } finally {
                run("sh", "-c", "kill -CONT " + hanging.getLast());
            }
            assertEquals(Set.copyOf(before), Set.copyOf(awaitAllConnections(client)));

            Clerk clerk = client.clerk;
            CompletableFuture<Status> status = new CompletableFuture<>();
            waitUntil(() -> clerk.get(() -> {
                Spare spare = clerk.keeper.pool.of(former.member()).orElseThrow();
                boolean isIdle = spare.isIdle();
                if (isIdle) {
                    clerk.keeper.pool.call(spare, () -> former.ask(Call.status()), status::complete);
                }
                return isIdle;
            }));
            assertEquals(3, get(status).members().size());
        }
    }

    /** Waits until the client has a connection to each member. */
    private static List<Connection> awaitAllConnections(Plumeria client) throws Exception {
        Clerk clerk = client.clerk;
        List<Connection> found = new ArrayList<>();
        waitUntil(() -> clerk.get(() -> {
            found.clear();
            clerk.keeper.pool.spares.forEach(spare -> found.add(spare.connection));
            if (clerk.link != null) {
                found.add(clerk.link.connection);
            }
            return found.size() == 3;
        }));
        return found;
    }

    @Test
    void aWatchReportsAnOutageAndItsEnd() throws Exception {
        try (Plumeria client = cluster.builder().lease(Duration.ofSeconds(4)).connect();
                Watch watch = client.watch("quiet");
                Watch other = client.watch("quiet")) {
            watch.next();
            other.next();
            Future<Watch.Event> event = other.nextAsync();
            List.of(1, 2, 3).forEach(cluster::stopMember);
            assertEquals(Watch.Kind.SILENT, watch.next().kind());
            assertEquals(Watch.Kind.SILENT, get(event).kind());
            List.of(1, 2, 3).forEach(cluster::startMember);
            waitUntil(() -> watch.next().kind() == Watch.Kind.RESUMED);
            client.awaitSession();
        }
    }

    @Test
    void theServersTlsFilesWorkAndWrongOnesAreReported(@TempDir Path dir) throws Exception {
        Path tls = dir.resolve("tls");
        Path foreign = dir.resolve("foreign");
        for (Path directory : List.of(tls, foreign)) {
            run(Checkout.LOCK_SERVER, "certs", directory.toString(), "--member=1", "--client=me");
        }
        Files.writeString(dir.resolve("rules"), "[[rule]]\nclient = 'me'\nprefix = 'mine/'\nmay = ['acquire']\n");
        String address = anyAddress();
        Process member = startWithRules(dir, address, "plumeria");
        try {
            Builder builder = Plumeria.builder().endpoints(address).connectTimeout(DEADLINE);
            assertTrue(assertThrows(RefusedException.class, builder::connect)
                    .getMessage()
                    .contains("only TLS"));

            // Indented, and saved the way a Windows editor would save it.
            Files.writeString(
                    tls.resolve("me.key"),
                    "\ufeff" + Files.readString(tls.resolve("me.key")).replace("\n", "\r\n  "));
            try (Plumeria client = builder.tls(tls.resolve("me.crt"), tls.resolve("me.key"), tls.resolve("ca.crt"))
                    .connect()) {
                client.acquire("mine/a").close();
                assertThrows(RefusedException.class, () -> client.acquire("theirs"));
                assertThrows(
                        RefusedException.class,
                        () -> client.semaphore("theirs", 1).acquire());
                assertThrows(RefusedException.class, () -> client.inspect("mine/a"));
            }
            assertThrows(RefusedException.class, builder.tlsCluster("other")::connect);
            builder.tlsCluster("plumeria")
                    .tls(foreign.resolve("me.crt"), foreign.resolve("me.key"), foreign.resolve("ca.crt"));
            assertThrows(RefusedException.class, builder::connect);
            assertTrue(assertThrows(
                            IllegalArgumentException.class,
                            () -> builder.tls(tls.resolve("me.crt"), foreign.resolve("me.key"), tls.resolve("ca.crt")))
                    .getMessage()
                    .contains("does not match the certificate"));
            Path wrong = tls.resolve("me.crt");
            assertTrue(assertThrows(IllegalArgumentException.class, () -> builder.tls(wrong, wrong, wrong))
                    .getMessage()
                    .contains("no private key"));
        } finally {
            member.destroyForcibly().waitFor();
        }
    }

    @Test
    void aLockLostAfterACaChangeReportsTheRejection(@TempDir Path dir) throws Exception {
        Path tls = dir.resolve("tls");
        Path foreign = dir.resolve("foreign");
        for (Path directory : List.of(tls, foreign)) {
            run(Checkout.LOCK_SERVER, "certs", directory.toString(), "--member=1", "--client=me");
        }
        Files.writeString(dir.resolve("rules"), "[[rule]]\nclient = 'me'\nmay = ['acquire']\n");
        Path oldCa = Files.copy(tls.resolve("ca.crt"), dir.resolve("old-ca.crt"));
        String address = anyAddress();
        Process member = startWithRules(dir, address, "plumeria");
        Builder builder = Plumeria.builder().endpoints(address).connectTimeout(DEADLINE);
        builder.lease(Duration.ofSeconds(8)).tls(tls.resolve("me.crt"), tls.resolve("me.key"), oldCa);
        Plumeria client = builder.connect();
        try {
            Guard guard = client.acquire("a");
            member.destroyForcibly().waitFor();
            for (String name : List.of("member-1.crt", "member-1.key", "ca.crt")) {
                Files.write(tls.resolve(name), Files.readAllBytes(foreign.resolve(name)));
            }
            member = startWithRules(dir, address, "plumeria");
            waitUntil(() -> !guard.isValid());
            String text = assertThrows(LockLostException.class, guard::close).getMessage();
            assertTrue(text.contains("last rejection: " + address) && text.contains("outageGrace"), text);
        } finally {
            member.destroyForcibly().waitFor();
            try {
                client.close();
            } catch (UnavailableException expected) {
                // No member is left to end the session.
            }
        }
    }

    @Test
    void aClusterNameMayHaveAnUnderscore(@TempDir Path dir) throws Exception {
        Path tls = dir.resolve("tls");
        run(Checkout.LOCK_SERVER, "certs", tls.toString(), "--member=1", "--client=me", "--name=my_cluster");
        Files.writeString(dir.resolve("rules"), "[[rule]]\nclient = 'me'\nmay = ['acquire']\n");
        String address = anyAddress();
        Builder builder = Plumeria.builder()
                .endpoints(address)
                .connectTimeout(DEADLINE)
                .tls(tls.resolve("me.crt"), tls.resolve("me.key"), tls.resolve("ca.crt"));
        Process member = startWithRules(dir, address, "my_cluster");
        try {
            builder.tlsCluster("my_cluster").connect().close();
            assertThrows(RefusedException.class, builder.tlsCluster("your_cluster")::connect);
            assertThrows(IllegalArgumentException.class, builder.tlsCluster("two words")::build);
        } finally {
            member.destroyForcibly().waitFor();
        }
    }

    @Test
    void aClusterWithoutRoomForASessionGivesTheLimitAsTheCause() {
        try (Plumeria client = cluster.builder().build()) {
            Endpoint member = client.clerk.settings.endpoints().get(0);
            client.clerk.keeper.route.onFailure(member, new Refusal(Refusal.Kind.BUSY, "at most 9 sessions"));
            PlumeriaException full = client.clerk.unavailable("a", false);
            assertInstanceOf(UnavailableException.class, full);
            assertInstanceOf(LimitException.class, full.getCause());
            client.clerk.keeper.route.onFailure(member, new Refusal(Refusal.Kind.BUSY, "this member is overloaded"));
            PlumeriaException busy = client.clerk.unavailable("a", false);
            assertEquals(null, busy.getCause());
        }
    }

    private static String anyAddress() {
        return "127.0." + new Random().nextInt(1, 255) + "." + new Random().nextInt(2, 255) + ":9102";
    }

    private static Process startWithRules(Path dir, String address, String name) throws Exception {
        return new ProcessBuilder(
                        Checkout.LOCK_SERVER,
                        "--id=1",
                        "--cluster=1=" + address,
                        "--name=" + name,
                        "--data-dir=data",
                        "--auto-init",
                        "--allow-volatile",
                        "--log-mib=4",
                        "--tls-cert=tls/member-1.crt",
                        "--tls-key=tls/member-1.key",
                        "--tls-ca=tls/ca.crt",
                        "--access-rules=rules")
                .directory(dir.toFile())
                .redirectError(dir.resolve("log").toFile())
                .start();
    }

    private static void assertRefused(String text, Future<?> call) {
        Throwable failure =
                assertThrows(ExecutionException.class, () -> get(call)).getCause();
        assertTrue(failure instanceof RefusedException && failure.getMessage().contains(text), failure::toString);
        assertEquals(text.equals("quota"), failure instanceof LimitException);
    }

    @Test
    void aQuotaIsReportedImmediatelyAndRemovingARuleFailsItsWaits(@TempDir Path dir) throws Exception {
        Path tls = dir.resolve("tls");
        run(Checkout.LOCK_SERVER, "certs", tls.toString(), "--member=1", "--client=me");
        String rule = """
                [[rule]]
                client = 'me'
                may = ['acquire', 'list']
                quota = { sessions = 2, lock-entries = 16, watches = 0, marks = 0 }
                """;
        Files.writeString(dir.resolve("rules"), rule);
        String address = anyAddress();
        Builder builder = Plumeria.builder()
                .endpoints(address)
                .connectTimeout(DEADLINE)
                .tls(tls.resolve("me.crt"), tls.resolve("me.key"), tls.resolve("ca.crt"));
        Process member = startWithRules(dir, address, "plumeria");
        try (Plumeria holder = builder.connect();
                Plumeria client = builder.connect();
                Plumeria third = builder.build();
                Guard guard = holder.acquire("a");
                Permit permit = holder.semaphore("a", 1).acquire()) {
            assertRefused("quota", inThread(() -> third.acquire("b")));
            assertRefused("quota", third.watch("a").nextAsync());
            assertRefused("quota", client.watch("a").nextAsync());
            assertRefused("quota", client.job("job", DEADLINE, Duration.ZERO).runOnceAsync(held -> {}));

            List<Future<?>> waits = List.of(
                    inThread(() -> client.acquire("a")),
                    inThread(() -> client.semaphore("a", 1).acquire()));
            waitUntil(() -> client.clerk.get(() -> client.clerk.waiters.stream()
                            .filter(waiter -> waiter.isKnownInUse)
                            .count()
                    == 2));
            assertRefused("quota", inThread(() -> holder.semaphore("a", 1).acquire()));
            assertRefused("quota", inThread(() -> holder.semaphore("another", 1).tryAcquire()));
            Files.writeString(dir.resolve("rules"), rule + "prefix = 'b'\n");
            waits.forEach(wait -> assertRefused("no access rule", wait));
            assertTrue(guard.isValid() && permit.isValid());
        } finally {
            member.destroyForcibly().waitFor();
        }
    }
}
