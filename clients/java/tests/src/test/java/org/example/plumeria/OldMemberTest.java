package org.example.plumeria;

import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.inThread;
import static org.example.plumeria.Support.waitUntil;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** These tests act as a member with wire revision 10. */
class OldMemberTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster(1);

    private FakeMember old;
    private String address;

    @BeforeEach
    @SuppressWarnings("FutureReturnValueIgnored") // The thread ends with the listener.
    void listen() throws IOException {
        old = new FakeMember();
        address = old.address;
        inThread(() -> {
            while (true) {
                old.welcome(1, 10).close();
            }
        });
    }

    @AfterEach
    void close() throws IOException {
        old.close();
    }

    @Test
    void theErrorSaysHowToUpgrade() throws Exception {
        Builder builder = Plumeria.builder().endpoints(address).connectTimeout(Duration.ofSeconds(3));
        try (Plumeria client = builder.build()) {
            // On a stalled host, a call can time out before its first dial has any result.
            waitUntil(() -> assertThrows(UnavailableException.class, () -> client.acquire("a"))
                    .getMessage()
                    .contains(address + ": the member runs a version older than 0.2.0; upgrade"));
        }
    }

    @Test
    void theClientGoesOnToANewMember() throws Exception {
        try (Plumeria client = Plumeria.builder()
                        .endpoints(address, cluster.endpoints())
                        .build();
                Guard guard = client.acquire("a", DEADLINE)) {
            assertTrue(guard.isValid());
        }
    }
}
