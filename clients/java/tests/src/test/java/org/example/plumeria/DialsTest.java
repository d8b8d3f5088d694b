package org.example.plumeria;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static org.example.plumeria.Support.DEADLINE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.junit.jupiter.api.Test;

class DialsTest {
    private static final byte[] WELCOME = ("PLUMERIA\1\0\0" + "\1".repeat(24) + "\4\0\4\0\0\0").getBytes(US_ASCII);

    private static ServerSocket listen() throws Exception {
        ServerSocket listener = new ServerSocket(0, 8, InetAddress.getAllByName("127.0.0.1")[0]);
        listener.setSoTimeout((int) DEADLINE.toMillis());
        return listener;
    }

    private static String address(ServerSocket listener) {
        return "127.0.0.1:" + listener.getLocalPort();
    }

    @Test
    void oneSilentMemberInARoundGetsTheLongTimeoutAndASessionPausesBriefly() throws Exception {
        try (ServerSocket silent = listen();
                Plumeria client = Plumeria.builder()
                        .endpoints(address(silent))
                        .lease(Duration.ofSeconds(5))
                        .build()) {
            Route route = client.clerk.keeper.route;
            for (int silences = 0; silences < 9; silences++) {
                long expected = silences == 3 || silences == 7 ? 5 * Clerk.SECOND / 3 : Clerk.SECOND;
                assertEquals(expected, route.dialTimeout(3, silences));
            }
            assertEquals(Clerk.SECOND / 2, route.roundPause(100, true));
            assertEquals(Clerk.SECOND, route.roundPause(100, false));
        }
    }

    @Test
    void aClientKeepsItsPlaceAtASlowMemberWhileItTriesOthers() throws Exception {
        try (ServerSocket slow = listen();
                ServerSocket hanging = listen();
                Plumeria client = Plumeria.builder()
                        .endpoints(address(slow), address(hanging))
                        .lease(Duration.ofHours(1))
                        .build()) {
            Dials dials = client.clerk.keeper.route.dials;
            Endpoint first = Endpoint.parse(address(slow));
            Endpoint second = Endpoint.parse(address(hanging));
            assertThrows(SocketTimeoutException.class, () -> dials.take(first, 2 * Clerk.SECOND, () -> true));
            assertThrows(SocketTimeoutException.class, () -> dials.take(first, 100 * Clerk.MS, () -> true));
            try (Socket oldest = slow.accept()) {
                oldest.getOutputStream().write(WELCOME);
                assertEquals(
                        first,
                        assertThrows(Dials.Overtaken.class, () -> dials.take(second, DEADLINE.toNanos(), () -> true))
                                .by);
                Connection connection = dials.take(first, 0, () -> true);
                dials.keep(connection, () -> true);
                assertSame(connection, dials.take(first, 0, () -> true));
                dials.keep(connection, () -> true);
                dials.clear();
                assertFalse(connection.isOpen());
            }
        }
    }

    @Test
    void theSuccessorIsTriedFirstAndTheFailedMemberLast() {
        try (Plumeria client = Plumeria.builder().endpoints("c:1", "b:1", "a:1").build()) {
            Route route = client.clerk.keeper.route;
            route.onMembers(List.of(Map.entry(4L, "b:1"), Map.entry(1L, "a:1"), Map.entry(7L, "c:1")));
            assertEquals(
                    "[b:1, c:1, a:1]",
                    route.endpointsAfter(Endpoint.parse("a:1")).toString());
            assertEquals(
                    "[a:1, b:1, c:1]",
                    route.endpointsAfter(Endpoint.parse("c:1")).toString());
        }
    }
}
