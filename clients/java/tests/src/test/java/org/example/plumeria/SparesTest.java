package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.lockctl;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.stream.Collectors;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests when a client keeps spare connections, using three members that each have a forwarding port. */
class SparesTest {
    private static final List<Integer> IDS = List.of(1, 2, 3);
    private static final int OWN_PORTS = 9110;
    private static final int FORWARDING_PORTS = 9120;

    private final String host = "127.0." + new Random().nextInt(1, 255) + "." + new Random().nextInt(2, 255);
    private final List<Process> members = new ArrayList<>();

    @TempDir
    Path dir;

    @AfterEach
    void stopMembers() throws InterruptedException {
        for (Process member : members) {
            member.destroyForcibly().waitFor();
        }
    }

    private String address(int ports, int id) {
        return host + ":" + (ports + id);
    }

    private void startMembers(String... flags) throws Exception {
        String cluster =
                IDS.stream().map(id -> id + "=" + address(OWN_PORTS, id)).collect(Collectors.joining(","));
        for (int id : IDS) {
            List<String> command = new ArrayList<>(List.of(
                    Checkout.LOCK_SERVER,
                    "--id=" + id,
                    "--cluster=" + cluster,
                    "--forward-listen=" + address(FORWARDING_PORTS, id),
                    "--data-dir=data-" + id,
                    "--auto-init",
                    "--allow-volatile",
                    "--log-mib=4"));
            command.addAll(List.of(flags));
            members.add(new ProcessBuilder(command)
                    .directory(dir.toFile())
                    .redirectError(dir.resolve("log-" + id).toFile())
                    .start());
        }
        String endpoint = address(OWN_PORTS, 1);
        lockctl(endpoint, "locks");
        waitUntil(() -> lockctl(endpoint, "status").contains("3 of 3"));
    }

    private Plumeria connect(int ports) throws InterruptedException {
        String[] endpoints = IDS.stream().map(id -> address(ports, id)).toArray(String[]::new);
        return Plumeria.builder().endpoints(endpoints).connectTimeout(DEADLINE).connect();
    }

    private static void awaitSpares(Plumeria client, int count) throws Exception {
        Clerk clerk = client.clerk;
        Pool pool = clerk.keeper.pool;
        waitUntil(() -> clerk.get(() -> clerk.link != null && pool.spares.size() == count && pool.dials.isEmpty()));
    }

    @Test
    void aClientOfTheForwardingPortKeepsSparesIfTheMembersAllowThem() throws Exception {
        startMembers("--forward-spares");
        try (Plumeria client = connect(FORWARDING_PORTS)) {
            awaitSpares(client, 2);
        }
    }

    @Test
    void withoutPermissionAClientClosesSparesAndDialsLeftByASearch() throws Exception {
        startMembers();
        try (Plumeria client = connect(FORWARDING_PORTS);
                FakeMember fake = new FakeMember()) {
            Clerk clerk = client.clerk;
            Pool pool = clerk.keeper.pool;
            waitUntil(() -> clerk.get(() -> !clerk.keeper.route.members.isEmpty()));

            // The upkeep would keep a connection to a backup, and this dial would never finish.
            long backup = clerk.get(() -> clerk.link == null ? 1 : clerk.link.connection.member() % IDS.size() + 1);
            Connection spare = fake.connection(backup, Endpoint.parse(fake.address));
            clerk.step(() -> {
                pool.add(spare);
                pool.dials.add(new Dial(spare.endpoint, MemberSet.ANY));
                clerk.keeper.wake();
            });

            awaitSpares(client, 0);
            assertFalse(spare.isOpen());
        }
    }

    @Test
    void aProcessThatIsShortOfDescriptorsClosesItsSparesAndKeepsItsLocks() throws Exception {
        startMembers();
        try (Plumeria client = connect(OWN_PORTS);
                Guard held = client.acquire("held")) {
            awaitSpares(client, 2);
            Descriptors exhausted = DescriptorsTest.withOpenFiles(dir, 8);
            client.clerk.step(() -> client.clerk.keeper.pool.descriptors = exhausted);
            awaitSpares(client, 0);
            assertTrue(held.isValid());
        }
    }
}
