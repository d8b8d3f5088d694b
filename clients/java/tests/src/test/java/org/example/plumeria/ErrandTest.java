package org.example.plumeria;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.DataInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Future;
import javax.net.ssl.SSLContext;
import org.example.plumeria.Errand.Result;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The pool and its errands, with members that the tests play. A call is one byte, and its answer is a number. */
class ErrandTest {
    private static final byte[] WELCOME = ("PLUMERIA\1\0\0" + "\1".repeat(24) + "\4\0\12\0\0\0").getBytes(US_ASCII);
    private static final int HELLO_BYTES = 51;
    private static final long LONG = DEADLINE.toNanos();

    private final List<AutoCloseable> resources = new ArrayList<>();
    private Member first;
    private Member second;
    private Pool pool;

    private final class Member {
        final ServerSocket listener = new ServerSocket(0, 8, InetAddress.getAllByName("127.0.0.1")[0]);
        final Endpoint endpoint = Endpoint.parse("127.0.0.1:" + listener.getLocalPort());

        Member() throws IOException {
            listener.setSoTimeout((int) DEADLINE.toMillis());
            resources.add(listener);
        }

        Socket accept() throws IOException {
            Socket socket = listener.accept();
            socket.setSoTimeout((int) DEADLINE.toMillis());
            resources.add(socket);
            return socket;
        }

        Socket welcome() throws Exception {
            Socket socket = accept();
            socket.getInputStream().readNBytes(HELLO_BYTES);
            socket.getOutputStream().write(WELCOME);
            waitUntil(() -> !isDialled());
            return socket;
        }

        boolean isDialled() {
            return pool.peer(endpoint).dial != null;
        }
    }

    @BeforeEach
    void listen() throws IOException {
        first = new Member();
        second = new Member();
        usePoolOf(Plumeria.builder().lease(Duration.ofHours(1)));
    }

    @AfterEach
    void close() throws Exception {
        for (AutoCloseable resource : resources) {
            resource.close();
        }
    }

    private void usePoolOf(Builder builder) {
        Plumeria client = builder.endpoints(first.endpoint.toString(), second.endpoint.toString())
                .build();
        resources.add(client);
        pool = client.clerk.keeper.pool;
    }

    private Errand<Long> errand(long silenceTimeout) {
        return new Errand<>(pool, silenceTimeout, () -> true, connection -> {
            connection.write(new byte[] {'?'});
            return connection.read().number();
        });
    }

    /** Visits a member that has no result yet, and moves on at once. */
    private static void visit(Errand<Long> errand, Member member) {
        errand.visit(member.endpoint, LONG, 0);
        assertNull(errand.await(() -> 0));
    }

    /** Returns the member's end of a new connection, on which the errand's call has arrived. */
    private static Socket call(Errand<Long> errand, Member member) throws Exception {
        visit(errand, member);
        Socket socket = member.welcome();
        assertNull(errand.await(() -> 0));
        assertEquals('?', socket.getInputStream().read());
        return socket;
    }

    private static void answer(Socket socket, int number) throws IOException {
        socket.getOutputStream().write(new byte[] {0, 0, 0, 1, (byte) number});
    }

    private static Result<Long> result(Errand<Long> errand) {
        long deadline = Clerk.mono() + LONG;
        Result<Long> result = errand.await(() -> deadline);
        assertNotNull(result);
        return result;
    }

    @Test
    void aSlowMemberCanStillAnswerWhileTheClientTriesAnother() throws Exception {
        Errand<Long> errand = errand(LONG);
        visit(errand, first);
        visit(errand, second);
        visit(errand, first);
        answer(first.welcome(), 7);
        Result<Long> result = result(errand);
        assertEquals(first.endpoint, result.endpoint());
        assertEquals(7, result.answer());
        assertTrue(second.isDialled());
    }

    @Test
    void aLaterErrandWaitsForTheUnansweredCallAndUsesTheSameConnection() throws Exception {
        Socket socket = call(errand(LONG), first);
        Errand<Long> later = errand(LONG);
        visit(later, first);
        assertFalse(first.isDialled());
        answer(socket, 1);
        Future<Result<Long>> result = inThread(() -> result(later));
        assertEquals('?', socket.getInputStream().read());
        answer(socket, 2);
        assertEquals(2, get(result).answer());
    }

    @Test
    void aSecondConnectionThatWinsTheRaceRepeatsTheCall() throws Exception {
        Socket dropped = call(errand(LONG), first);
        Errand<Long> errand = errand(0);
        Socket winner = call(errand, first);
        assertEquals(-1, dropped.getInputStream().read());
        answer(winner, 3);
        assertEquals(3, result(errand).answer());
    }

    @Test
    void aSilentConnectionThatAnswersEndsTheRace() throws Exception {
        Socket slow = call(errand(LONG), first);
        Connection kept = pool.connection(first.endpoint).orElseThrow();
        visit(errand(0), first);
        Socket loser = first.accept();
        loser.getInputStream().readNBytes(HELLO_BYTES);
        answer(slow, 1);
        assertEquals(-1, loser.getInputStream().read());
        assertSame(kept, pool.connection(first.endpoint).orElseThrow());
        assertTrue(kept.isOpen());
    }

    @Test
    void noFurtherRaceStartsWhileOneIsUndecided() throws Exception {
        call(errand(LONG), second);
        pool.peer(second.endpoint).callSent -= LONG;
        Errand<Long> errand = errand(LONG);
        errand.raceLink(first.endpoint, LONG);
        visit(errand, second);
        assertFalse(second.isDialled());
        first.welcome();
        visit(errand, second);
        assertTrue(second.isDialled());
    }

    @Test
    void aFailedDialOrCallIsAResultAndTheNextVisitDialsAgain() throws Exception {
        Errand<Long> errand = errand(LONG);
        second.listener.close();
        errand.visit(second.endpoint, LONG, 0);
        assertInstanceOf(ConnectException.class, result(errand).failure());
        call(errand, first).close();
        assertInstanceOf(EOFException.class, result(errand).failure());
        answer(call(errand, first), 4);
        assertEquals(4, result(errand).answer());
    }

    @Test
    void aDialWithoutAWelcomeEndsAfterHalfOfTheLease() throws Exception {
        usePoolOf(Plumeria.builder().lease(Duration.ofSeconds(1)));
        Errand<Long> errand = errand(LONG);
        errand.visit(first.endpoint, 200 * Clerk.MS, 0);
        assertInstanceOf(SocketTimeoutException.class, result(errand).failure());
        assertFalse(pool.has(first.endpoint));
    }

    @Test
    void aMemberOfAnotherClusterGetsNoCall() throws Exception {
        pool.route.cluster = new UUID(2, 2);
        Errand<Long> errand = errand(LONG);
        visit(errand, first);
        Socket socket = first.welcome();
        assertTrue(result(errand).failure().getMessage().startsWith("it belongs to cluster "));
        assertEquals(-1, socket.getInputStream().read());
    }

    @Test
    void anAbandonedDialSendsNoTlsAlert() throws Exception {
        usePoolOf(Plumeria.builder().lease(Duration.ofHours(1)).tls(SSLContext.getDefault()));
        visit(errand(LONG), first);
        DataInputStream received = new DataInputStream(first.accept().getInputStream());
        // The type and version of the first record precede its length.
        received.readNBytes(3);
        received.readNBytes(received.readUnsignedShort());
        pool.abandonDials();
        assertEquals(-1, received.read());
    }

    @Test
    void stoppingThePoolEndsItsErrandsAndConnections() throws Exception {
        Errand<Long> errand = errand(LONG);
        Socket socket = call(errand, first);
        Future<Result<Long>> waiting = inThread(() -> errand.await(() -> Long.MAX_VALUE));
        pool.stop();
        assertNull(get(waiting));
        assertEquals(-1, socket.getInputStream().read());
        visit(errand, second);
        assertFalse(second.isDialled());
    }
}
