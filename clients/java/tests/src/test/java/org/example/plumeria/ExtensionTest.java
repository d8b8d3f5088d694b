package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Tests the default endpoints under the JUnit extension. The tests with Spring and JUnit 5 are in spring-app. */
class ExtensionTest {
    @RegisterExtension
    static final PlumeriaCluster cluster = new PlumeriaCluster();

    private ExtensionContext context;

    @RegisterExtension
    final BeforeEachCallback contexts = current -> context = current;

    @Test
    void aNewClientWithoutEndpointsUsesTheCluster() {
        try (Plumeria client = Plumeria.builder().build()) {
            assertEquals(Builder.parse(cluster.endpoints()), client.clerk.settings.endpoints());
        }
    }

    @Test
    void anEarlierClientWithoutEndpointsFailsBeforeItDials() throws Exception {
        var other = new PlumeriaCluster();
        cluster.afterAll(context);
        other.beforeAll(context);
        try (Plumeria early = Plumeria.builder().build()) {
            other.afterAll(context);
            cluster.beforeAll(context);
            PlumeriaException refusal = assertThrows(PlumeriaException.class, () -> early.acquire("a"));
            assertTrue(refusal.getMessage().contains("give it endpoints"), refusal::toString);
            assertEquals(State.IDLE, early.state());
        }
    }

    @Nested
    class WithSecondCluster {
        @RegisterExtension
        static final PlumeriaCluster second = new PlumeriaCluster();

        @Test
        void aClientNeedsEndpoints() {
            assertThrows(IllegalStateException.class, Plumeria.builder()::build);
        }

        @Test
        void aClientWithEndpointsUsesThem() {
            try (Plumeria client =
                    Plumeria.builder().endpoints(second.endpoints()).build()) {
                assertEquals(Builder.parse(second.endpoints()), client.clerk.settings.endpoints());
            }
        }
    }
}
