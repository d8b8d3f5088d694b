package checks;

import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import org.example.plumeria.Guard;
import org.example.plumeria.Plumeria;
import org.example.plumeria.junit.PlumeriaCluster;
import org.example.plumeria.spring.PlumeriaAutoConfiguration;
import org.junit.jupiter.api.ClassOrderer;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestClassOrder;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;

/** Test classes share a cluster if and only if they share a context. */
@TestClassOrder(ClassOrderer.OrderAnnotation.class)
class ContextCacheTest {
    private static Plumeria earlierBean;
    private static String earlierEndpoints;

    @SpringBootTest(classes = PlumeriaAutoConfiguration.class, properties = "plumeria.fail-fast=false")
    abstract static class WithClient {
        @Autowired
        Plumeria bean;

        void assertSameCluster(Plumeria client) throws InterruptedException {
            try (Guard guard = bean.acquire("a", Duration.ofSeconds(30))) {
                assertTrue(client.tryAcquire("a").isEmpty());
            }
        }
    }

    @Nested
    @Order(1)
    class WithoutExtension extends WithClient {
        @Test
        void cachesAContextWithTheEndpointsOfTheApplication() {
            earlierBean = bean;
        }
    }

    @Nested
    @Order(2)
    @ExtendWith(PlumeriaCluster.class)
    class WithExtension extends WithClient {
        @Test
        void replacesThatContext(Plumeria client) throws Exception {
            assertNotSame(earlierBean, bean);
            assertSameCluster(client);
            earlierBean = bean;
        }
    }

    @Nested
    @Order(3)
    class WithSameContext extends WithClient {
        @RegisterExtension
        static final PlumeriaCluster cluster = new PlumeriaCluster();

        @Test
        void sharesTheContextAndItsCluster(Plumeria client) throws Exception {
            assertSame(earlierBean, bean);
            assertSameCluster(client);
            earlierEndpoints = cluster.endpoints();
        }
    }

    @Nested
    @Order(4)
    class WithOwnContext extends WithClient {
        @RegisterExtension
        static final PlumeriaCluster first = new PlumeriaCluster();

        @RegisterExtension
        static final PlumeriaCluster second = new PlumeriaCluster();

        @DynamicPropertySource
        static void properties(DynamicPropertyRegistry registry) {
            registry.add("plumeria.endpoints", second::endpoints);
        }

        @Test
        void getsAFreshClusterForEachField() throws Exception {
            assertNotEquals(first.endpoints(), second.endpoints());
            assertNotEquals(earlierEndpoints, first.endpoints());
            assertNotEquals(earlierEndpoints, second.endpoints());
            try (Plumeria client = second.builder().build()) {
                assertSameCluster(client);
            }
        }
    }

    @Nested
    @Order(5)
    class WithNestedCluster extends WithClient {
        @Nested
        @ExtendWith(PlumeriaCluster.class)
        class Inner {
            @Test
            void replacesTheEndpoints(Plumeria client, @Autowired Plumeria own) throws Exception {
                try (Guard guard = own.acquire("a", Duration.ofSeconds(30))) {
                    assertTrue(client.tryAcquire("a").isEmpty());
                }
            }
        }
    }
}
