package org.example.plumeria.junit;

import java.io.IOException;
import java.lang.annotation.Annotation;
import java.lang.reflect.AnnotatedElement;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.example.plumeria.Builder;
import org.example.plumeria.Plumeria;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.TestInstance.Lifecycle;
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.jupiter.api.extension.TestInstanceFactoryContext;
import org.junit.jupiter.api.extension.TestInstancePreConstructCallback;
import org.junit.platform.commons.support.AnnotationSupport;

/**
 * A JUnit extension that runs real members on free local ports for one test class, and removes their data afterwards.
 *
 * <p>Register it as a static field with {@code RegisterExtension}, or list it in {@code ExtendWith}. Each parameter of
 * type {@link Plumeria} receives its own client, which is closed after the test. New clients without explicit endpoints
 * also use this cluster, while calls on such a client created earlier fail.
 *
 * <p>In a Spring test, a class's first cluster overrides the application's {@code plumeria.endpoints} property. Classes
 * that share a cached context also share that cluster, and a cached context with different endpoints is reloaded.
 *
 * <p>If an enclosing class has {@code @TestInstance(PER_CLASS)}, register the extension on that class.
 *
 * <p>The extension looks for the {@code lock-server} binary in the {@code plumeria.server} system property, then in the
 * {@code plumeria-server} artifact, and then on the {@code PATH}.
 */
public final class PlumeriaCluster
        implements TestInstancePreConstructCallback,
                BeforeAllCallback,
                AfterEachCallback,
                AfterAllCallback,
                ParameterResolver {
    private final int members;
    /** The open clients that were injected as parameters, each with the id of its test or class. */
    private final Map<Plumeria, String> clients = new ConcurrentHashMap<>();

    private volatile boolean isStrict;
    private @Nullable Members running;
    /** Number of test classes that use the cluster. A nested class adds one. */
    private int depth;
    /** Null unless Spring's contexts use this cluster. */
    private @Nullable SpringContexts spring;

    /** Creates a single-member cluster. */
    public PlumeriaCluster() {
        this(1);
    }

    /**
     * Creates a cluster, which starts on first use.
     *
     * @param members from 1 to 9
     */
    public PlumeriaCluster(int members) {
        this.members = members;
    }

    /** {@return the members' addresses, separated by commas} */
    public String endpoints() {
        return running().endpoints;
    }

    /** {@return a builder for a client of this cluster} */
    public Builder builder() {
        return Plumeria.builder().endpoints(endpoints());
    }

    /**
     * Makes the clients injected as test parameters {@linkplain Builder#strict strict}.
     *
     * @return this extension
     */
    public PlumeriaCluster strict() {
        isStrict = true;
        return this;
    }

    /**
     * Kills a member.
     *
     * @param member the member's number, starting from 1
     */
    public void stopMember(int member) {
        running().stop(member);
    }

    /**
     * Restarts a stopped member with its existing data.
     *
     * @param member the member's number, starting from 1
     */
    public void startMember(int member) {
        running().start(member);
    }

    /**
     * Makes a client lose its locks, as if its lease had expired. See {@link Plumeria#loseLocks}.
     *
     * @param client a client of this cluster
     */
    public void loseLocks(Plumeria client) {
        client.loseLocks();
    }

    /** When all tests share one instance, Spring loads its context before {@link #beforeAll}. */
    @Override
    public void preConstructTestInstance(TestInstanceFactoryContext factory, ExtensionContext context) {
        if (context.getTestInstanceLifecycle().orElse(null) == Lifecycle.PER_CLASS) {
            offerToSpring(context);
        }
    }

    @Override
    public synchronized void beforeAll(ExtensionContext context) {
        offerToSpring(context);
        String endpoints = endpoints();
        if (depth++ == 0) {
            FakeGuards.HOOKS.activate(endpoints);
        }
    }

    private synchronized void offerToSpring(ExtensionContext context) {
        var store = context.getStore(ExtensionContext.Namespace.create(PlumeriaCluster.class));
        if (spring == null && isSpring(context) && store.get(SpringContexts.class) == null) {
            spring = new SpringContexts(context.getRequiredTestClass(), running, members);
            running = spring.cluster;
        }
        if (spring != null) {
            store.put(SpringContexts.class, spring);
            spring.prepare(context.getRequiredTestClass());
        }
    }

    /** A nested class inherits the extensions of its enclosing classes. */
    private static boolean isSpring(ExtensionContext context) {
        return AnnotationSupport.findRepeatableAnnotations(context.getTestClass(), ExtendWith.class).stream()
                        .flatMap(extensions -> Arrays.stream(extensions.value()))
                        .anyMatch(type ->
                                type.getName().equals("org.springframework.test.context.junit.jupiter.SpringExtension"))
                || context.getParent().filter(PlumeriaCluster::isSpring).isPresent();
    }

    /** Closes the test's clients, because JUnit closes the values in its store only from version 5.13 onwards. */
    @Override
    public void afterEach(ExtensionContext context) {
        for (Plumeria client : List.copyOf(clients.keySet())) {
            if (clients.getOrDefault(client, "").startsWith(context.getUniqueId())) {
                clients.remove(client);
                // A test may leave guards open or the cluster stopped.
                client.loseLocks();
                client.close();
            }
        }
    }

    @Override
    public synchronized void afterAll(ExtensionContext context) throws IOException, InterruptedException {
        afterEach(context);
        depth = Math.max(depth - 1, 0);
        if (depth > 0 || running == null) {
            return;
        }
        FakeGuards.HOOKS.deactivate(running.endpoints);
        if (spring != null && spring.finish()) {
            running.startStopped();
        } else {
            running.end();
        }
        spring = null;
        running = null;
    }

    /** Leaves parameters annotated with {@code Autowired} to Spring. */
    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Plumeria.class
                && !isAutowired(parameter.getParameter())
                && !isAutowired(parameter.getDeclaringExecutable());
    }

    private static boolean isAutowired(AnnotatedElement element) {
        return Arrays.stream(element.getAnnotations())
                .map(Annotation::annotationType)
                .anyMatch(type -> type.getName().equals("org.springframework.beans.factory.annotation.Autowired"));
    }

    @Override
    public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
        Plumeria client = builder().strict(isStrict).build();
        clients.put(client, context.getUniqueId());
        return client;
    }

    private synchronized Members running() {
        if (running == null) {
            running = Members.launch(members);
        }
        return running;
    }
}
