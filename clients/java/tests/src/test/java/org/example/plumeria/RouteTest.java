package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.example.plumeria.wire.Endpoint;
import org.junit.jupiter.api.Test;

class RouteTest {
    @Test
    void oneSilentMemberInARoundGetsTheLongTimeoutAndASessionPausesBriefly() {
        try (Plumeria client = Plumeria.builder()
                .endpoints("127.0.0.1:1")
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
