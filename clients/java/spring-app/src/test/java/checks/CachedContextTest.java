package checks;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import org.example.plumeria.Guard;
import org.example.plumeria.Plumeria;
import org.example.plumeria.State;
import org.example.plumeria.junit.PlumeriaCluster;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;

/** Two test classes that share one cached context. */
@SpringBootTest(classes = Bank.class)
@ExtendWith(PlumeriaCluster.class)
class CachedContextTest {
    private static Plumeria injected;

    @Test
    void theBeanAndTheParameterUseOneRunningCluster(@Autowired Plumeria bean, Plumeria client) throws Exception {
        injected = client;
        try (Guard guard = bean.acquire("a", Duration.ofSeconds(30))) {
            assertTrue(client.tryAcquire("a").isEmpty());
        }
    }

    @AfterAll
    static void theParameterIsClosed() {
        assertEquals(State.CLOSED, injected.state());
    }
}

@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class SecondClassTest extends CachedContextTest {}
