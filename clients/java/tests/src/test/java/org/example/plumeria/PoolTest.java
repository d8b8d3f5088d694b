package org.example.plumeria;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.run;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.net.SocketException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HexFormat;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Future;
import javax.net.ssl.SSLContext;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests dials and spare connections against fake members. */
class PoolTest {
    private static final MemberSet SECOND_AND_THIRD = MemberSet.of(List.of(2L, 67L));

    private final FakeMember first = new FakeMember();
    private final FakeMember second = new FakeMember();
    private final Builder builder =
            Plumeria.builder().endpoints(first.address, second.address).lease(Duration.ofHours(1));

    PoolTest() throws IOException {}

    @AfterEach
    void close() throws IOException {
        first.close();
        second.close();
    }

    private static void beginSearch(Plumeria client) {
        client.clerk.step(() -> client.clerk.start(""));
    }

    private void dialSpare(Plumeria client) {
        Pool pool = client.clerk.keeper.pool;
        client.clerk.step(() -> pool.dial(Endpoint.parse(first.address), SECOND_AND_THIRD, DEADLINE.toNanos()));
    }

    @Test
    void aSlowMemberCanStillAnswerWhileTheClientTriesAnother() throws Exception {
        try (Plumeria client = builder.build()) {
            beginSearch(client);
            second.accept();
            assertEquals(0, first.welcome(1, 11).getInputStream().read(), "a frame begins");
        }
    }

    @Test
    void aDialThatGetsNoWelcomeTimesOut() throws Exception {
        try (Plumeria client = builder.lease(Duration.ofSeconds(2)).build()) {
            beginSearch(client);
            DataInputStream sent = new DataInputStream(first.accept().getInputStream());
            sent.readNBytes(FakeMember.HELLO_BYTES);
            sent.readNBytes(sent.readInt());
            assertEquals(-1, sent.read());
        }
    }

    /** Connects in a separate JVM, which can resolve host names from a different source. */
    static final class Connect {
        public static void main(String[] endpoints) throws InterruptedException {
            Plumeria.builder().endpoints(endpoints).connectTimeout(DEADLINE).connect();
        }
    }

    @Test
    void aHintWhoseLookupHangsDoesNotStopTheSearch(@TempDir Path dir) throws Exception {
        // Each lookup blocks until this pipe has a writer.
        Path hosts = dir.resolve("hosts");
        run("mkfifo", hosts.toString());
        Process client = new ProcessBuilder(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "-Djdk.net.hosts.file=" + hosts,
                        "--class-path=" + System.getProperty("java.class.path"),
                        Connect.class.getName(),
                        first.address,
                        second.address)
                .start();
        try {
            // Answer the first call with NotPrimary and the hint "a:1".
            first.welcome(1, 11).getOutputStream().write(HexFormat.of().parseHex("0000000a01000901000103613a31"));
            second.accept();
        } finally {
            client.destroyForcibly().waitFor();
        }
    }

    @Test
    void aMemberOfAnotherClusterGetsNoCall() throws Exception {
        try (Plumeria client = builder.build()) {
            Route route = client.clerk.keeper.route;
            route.cluster = new UUID(2, 2);
            beginSearch(client);
            assertEquals(-1, first.welcome(1, 11).getInputStream().read());
            waitUntil(() -> route.failures().contains("the member belongs to cluster "));
        }
    }

    @Test
    void closingTheClientEndsItsDialsAndConnections() throws Exception {
        Socket dialling;
        Socket asked;
        try (Plumeria client = builder.build()) {
            beginSearch(client);
            dialling = first.accept();
            DataInputStream sent = new DataInputStream(dialling.getInputStream());
            sent.readNBytes(FakeMember.HELLO_BYTES);
            sent.readNBytes(sent.readInt());
            asked = second.welcome(2, 11);
            DataInputStream calls = new DataInputStream(asked.getInputStream());
            calls.readNBytes(calls.readInt());
        }
        assertEquals(-1, dialling.getInputStream().read());
        try {
            assertEquals(-1, asked.getInputStream().read());
        } catch (SocketException e) {
            // If the client had not read the welcome yet, TCP ends the connection with a reset.
            assertEquals("Connection reset", e.getMessage());
        }
    }

    @Test
    void onlyTheByteOneAfterTheRevisionAllowsSpares() throws Exception {
        assertFalse(allowsSpares(""));
        assertFalse(allowsSpares("00"));
        assertFalse(allowsSpares("0201"));
        assertTrue(allowsSpares("01"));
        assertTrue(allowsSpares("01ff"));
    }

    private boolean allowsSpares(String afterRevision) throws Exception {
        Connection connection = first.connection(
                1, Endpoint.parse(first.address), HexFormat.of().parseHex(afterRevision));
        connection.close(Route.unused());
        return connection.allowsSpares();
    }

    @Test
    void aConnectionThatHasRejectedIsClosedBeforeItsAddressIsDialledAgain() throws Exception {
        try (Plumeria client = builder.endpoints(first.address).build()) {
            beginSearch(client);
            Socket rejecting = first.welcome(1, 11);
            // Answer the first call with NotPrimary and the second address as the hint.
            byte[] hint = second.address.getBytes(ISO_8859_1);
            String start = "%08x010009010001%02x".formatted(7 + hint.length, hint.length);
            rejecting.getOutputStream().write(HexFormat.of().parseHex(start));
            rejecting.getOutputStream().write(hint);
            second.accept().close();

            first.accept();
            // This returns only at the end of the stream.
            rejecting.getInputStream().readAllBytes();
        }
    }

    @Test
    void theHelloOfASpareNamesTheWantedMembers() throws Exception {
        try (Plumeria client = builder.build()) {
            dialSpare(client);
            byte[] hello = first.accept().getInputStream().readNBytes(FakeMember.HELLO_BYTES);
            assertEquals(
                    "00".repeat(24) + "0c" + "00".repeat(15), HexFormat.of().formatHex(hello, 11, hello.length));
        }
    }

    @Test
    void aTlsHelloListsTheWantedMembersAndACancelledDialSendsNoAlert() throws Exception {
        try (Plumeria client = builder.tls(SSLContext.getDefault()).build()) {
            dialSpare(client);
            DataInputStream received = new DataInputStream(first.accept().getInputStream());
            // The type and version of the first record precede its length.
            received.readNBytes(3);
            String hello = new String(received.readNBytes(received.readUnsignedShort()), ISO_8859_1);
            assertTrue(hello.contains("plumeria-wants-000000000000000c"));
            client.clerk.step(client.clerk.keeper.pool::clear);
            assertEquals(-1, received.read());
        }
    }

    @Test
    void aCallGetsItsAnswerPastTheReaderAndTheResponsesOfAFormerLink() throws Exception {
        Connection connection = first.connection(1, Endpoint.parse(first.address));
        long cancelled = connection.nextId();
        Future<Boolean> formerReader = inThread(() -> {
            connection.awaitResponse();
            return true;
        });
        Future<Boolean> answer = inThread(() -> connection.ask(Call.close(7)));
        // A rejection for the cancelled call, a success for the new one, and a frame that unblocks a late reader.
        String frames = "00000005%02x00030101".formatted(cancelled) + "00000004%02x000300".formatted(cancelled + 1);
        first.latest().getOutputStream().write(HexFormat.of().parseHex(frames + "0000000100"));
        assertTrue(get(answer));
        assertTrue(get(formerReader));
        connection.close(Route.unused());
    }
}
